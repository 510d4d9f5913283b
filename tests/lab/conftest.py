"""The laboratory's fixture, timeout and rounds, and the table of figures at its end."""

import os

import pytest

from tests.support import figures
from tests.support.machines.netlab import lab  # noqa: F401


def pytest_collection_modifyitems(items):
    """Give the laboratory's tests more time than other tests."""
    for item in items:
        if "/lab/" in str(item.fspath) and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(240))


def pytest_generate_tests(metafunc):
    """Repeat each test for --rounds; the table shows the worst round."""
    rounds = int(os.environ.get("LEORONIC_LAB_ROUNDS", "1"))
    if rounds > 1:
        metafunc.fixturenames.append("round_")
        metafunc.parametrize("round_", range(rounds))


def pytest_terminal_summary(terminalreporter):
    """Print the figures, and how busy the machine was."""
    if figures.NOTES:
        terminalreporter.section("measured figures")
        for line in [*figures.lines(), "load: %.1f %.1f %.1f" % os.getloadavg()]:
            terminalreporter.write_line(line)
