"""The pytest plugin behind `tests/run --times`: the processor time of each file.

Nodes detach themselves or are killed, so their time never reaches the process that
started them. Each process that runs tests therefore enters a cgroup of its own, in
which the kernel counts all of its descendants. A test is charged with what that count
grows by, which includes the shared fixtures that it is the first to use.
"""

import os
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

TESTS_SHOWN = 25  # without -v


def own_cgroup():
    """Return the directory of this process's cgroup of version 2."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    tops = [place for _, place, kind, *_ in mounts if kind == "cgroup2"]
    if not tops:
        raise OSError("no cgroup2 is mounted")
    name = Path("/proc/self/cgroup").read_text().splitlines()[-1].partition("::")[2]
    return Path(tops[0] + name)


class Meter:
    """Adds `processor_s` to each report, in the process that runs the test."""

    def __init__(self):
        self._group = own_cgroup() / f"leoronic-tests-{os.getpid()}"
        self._group.mkdir()
        (self._group / "cgroup.procs").write_text("0")
        self._charged_s = 0

    def _take_s(self):
        used_s = int((self._group / "cpu.stat").read_text().split()[1]) / 1e6
        new_s = used_s - self._charged_s
        self._charged_s = used_s
        return new_s

    def pytest_collection_finish(self):
        self._take_s()

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(self):
        report = (yield).get_result()
        report.processor_s = self._take_s()

    def pytest_unconfigure(self):
        (self._group.parent / "cgroup.procs").write_text("0")
        with suppress(OSError):  # A failed test has left a process in it.
            self._group.rmdir()


class Table:
    """Sums the reports, and prints the costliest tests, the files and the folders."""

    def __init__(self):
        self._processor_s = Counter()
        self._elapsed_s = Counter()

    def pytest_runtest_logreport(self, report):
        self._processor_s[report.nodeid] += getattr(report, "processor_s", 0)
        self._elapsed_s[report.nodeid] += report.duration

    def _lines(self, heading, name_of, most=None):
        processor_s, elapsed_s, cases = Counter(), Counter(), Counter()
        for test, seconds in self._processor_s.items():
            name = name_of(test)
            processor_s[name] += seconds
            elapsed_s[name] += self._elapsed_s[test]
            cases[name] += 1
        yield f"\nPROCESSOR  ELAPSED  CASES  {heading}"
        for name, seconds in processor_s.most_common(most):
            yield f"{seconds:9.1f}{elapsed_s[name]:9.1f}{cases[name]:7}  {name}"

    def pytest_terminal_summary(self, terminalreporter, config):
        most = None if config.option.verbose > 0 else TESTS_SHOWN
        lines = [
            *self._lines("TEST", lambda test: test.partition("[")[0], most),
            *self._lines("FILE", lambda test: test.partition("::")[0]),
            *self._lines("FOLDER", lambda test: test.split("/")[1]),
            *self._lines("TOTAL", lambda test: ""),
        ]
        terminalreporter.section("times in seconds")
        terminalreporter.write_line("\n".join(lines))


def pytest_addoption(parser):
    add = parser.getgroup("leoronic").addoption
    add("--times", action="store_true", help="show the processor time of each file")


def pytest_configure(config):
    if not config.option.times:
        return
    try:
        config.pluginmanager.register(Meter())
    except OSError as error:
        problem = f"--times cannot create a cgroup ({error}); run it as root"
        raise pytest.UsageError(problem) from None
    config.pluginmanager.register(Table())
