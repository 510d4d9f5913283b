"""The pytest plugin that decides which tests run. tests/README.md has the tiers.

Each test is in exactly one tier, and each test outside CI in exactly one part of
`tests/run --rest`, so no mark can put a test where nothing runs it.
"""

import inspect
import re
from collections import Counter, defaultdict
from pathlib import Path

import pytest

TIERS = "quick", "medium", "slow", "extra", "long"
# A test of the last two tiers is in the first part that has its tier and a prefix of
# its id. `tests/run --rest --times` shows when a part has to be divided.
PARTS = {
    "ranges": ("extra", "tests/system/ways/test_as_local.py::test_a_line_has_that"),
    "lines": ("extra", "tests/system/ways/test_as_local.py"),
    "bare": ("extra", "tests/lab/bare_machines/test_views.py"),
    "lab": ("extra", "tests/lab/"),
    "variants": ("extra", ""),
    "limits": ("long", "tests/lab/load/test_large", "tests/lab/load/test_kept"),
    "updates": ("long", "tests/lab/faults/test_failing_updates.py"),
    "long": ("long", ""),
}
# By tier: the parts that have the tests marked `timed`, and run them one at a time.
TIMED_PARTS = {"extra": "timed", "long": "long-timed"}
PART_NAMES = [*TIMED_PARTS.values(), *PARTS]


def tier_of(item):
    """Return the slowest tier that a test is marked with."""
    marks = {"quick", *(mark.name for mark in item.iter_markers())}
    if item.nodeid.startswith("tests/lab/"):
        marks.add("slow" if "ci" in marks else "extra")
    return [tier for tier in TIERS if tier in marks][-1]


def part_of(item):
    """Return a test's part, or None if CI runs it."""
    for name, (tier, *prefixes) in PARTS.items():
        if tier_of(item) == tier and item.nodeid.startswith(tuple(prefixes)):
            return TIMED_PARTS[tier] if item.get_closest_marker("timed") else name
    return None


def _rotate(items):
    """Move most of the combinations of a test's cases and ways to the extra tier.

    CI keeps each case in some way, and each way with some case. The mark `rotates`
    names another parameter than `way`.
    """
    tests = defaultdict(lambda: defaultdict(dict))
    for item in items:
        mark = item.get_closest_marker("rotates")
        name = mark.args[0] if mark else "way"
        others = dict(item.callspec.params) if hasattr(item, "callspec") else {}
        if name in others and part_of(item) is None:
            way = others.pop(name)
            tests[item.parent, item.originalname][repr(others)][way] = item
    for cases in tests.values():
        turns, others = Counter(), []
        for by_way in cases.values():
            way = min(by_way, key=turns.__getitem__)
            turns[way] += 1
            others += [pair for pair in by_way.items() if pair[0] != way]
        for way, item in others:
            if turns[way]:
                item.add_marker("extra")
            turns[way] += 1


def _thin_directory_views(items):
    """Move to the extra tier what a directory view only repeats of a full one.

    The two share their code, and the first is used only on request. CI keeps one such
    test of each file, and those that expect something else of that way.
    """
    cases = [each for each in items if _way_of(each) and part_of(each) is None]
    in_full_view = {_case_of(each) for each in cases if _way_of(each) == "full"}
    files = set()
    for item in cases:
        if _way_of(item) == "directory" and _case_of(item) in in_full_view:
            if item.path in files and not _names_a_way(item):
                item.add_marker("extra")
            files.add(item.path)


def _way_of(item):
    way = item.callspec.params.get("way") if hasattr(item, "callspec") else None
    return getattr(way, "value", None)


def _names_a_way(item):
    return re.search(r"\b[Ww]ay\b", inspect.getsource(item.function))


def _case_of(item):
    return item.parent, item.originalname, repr({**item.callspec.params, "way": None})


def pytest_addoption(parser):
    add = parser.getgroup("leoronic").addoption
    add("--tiers", type=lambda text: text.split(","), help="run only these tiers")
    add("--part", choices=PART_NAMES, help="run only this part of --rest")
    add("--reverse", action="store_true", help="run the tests in the opposite order")
    add("--list-failed", type=Path, help="append the failed tests to a file")
    add("--list-passed", type=Path, help="append the passed tests to a file")
    add("--list-skipped", type=Path, help="append the skipped tests to a file")
    add("--omit-passed", type=Path, help="omit those, unless they are marked `varies`")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    option = config.option
    _rotate(items)
    _thin_directory_views(items)
    if option.tiers:
        items[:] = [item for item in items if tier_of(item) in option.tiers]
    if option.part:
        items[:] = [item for item in items if part_of(item) == option.part]
    if option.omit_passed:
        passed = set(option.omit_passed.read_text().split("\n"))
        items[:] = [
            item
            for item in items
            if item.nodeid not in passed or item.get_closest_marker("varies")
        ]
    if option.reverse:
        items.reverse()


def pytest_terminal_summary(config, terminalreporter):
    if hasattr(config, "workerinput"):
        return
    option, stats = config.option, terminalreporter.stats
    _list(option.list_passed, stats.get("passed", []))
    _list(option.list_skipped, stats.get("skipped", []))
    _list(option.list_failed, stats.get("failed", []) + stats.get("error", []))
    if option.tiers == ["quick"]:
        count = len(stats.get("skipped", []))
        others = f", and {count} that cannot run here (-rs)" if count else ""
        line = f"Skipped: the slower tests (--ci, --rest){others}."
        terminalreporter.write_line(line)


def _list(path, reports):
    if path:
        with path.open("a") as file:
            file.writelines(dict.fromkeys(report.nodeid + "\n" for report in reports))
