"""Figures that tests measure: what is expected, what was measured, for which case.

Noted here, printed by the test that noted them (`-rP` shows it) and, as a table, at the
end of a run of the laboratory. Several notes of one thing, from several rounds, are one
row that shows the worst. The numbers that end a test's name label its rows.
"""

import os
import re
import time
from contextlib import contextmanager

SLACK_S = 1.5  # of a busy machine with two cores; what was measured is noted
NOTES = {}  # (case, what) -> what is expected, and all that was measured


def note(what, expected, measured):
    """Note a figure."""
    test = os.environ.get("PYTEST_CURRENT_TEST", "")
    found = re.search(r"((?:_\d+)+)(?:\[| \()", test)
    case = found.group(1).replace("_", " ").strip() if found else ""
    NOTES.setdefault((case, what), (expected, []))[1].append(measured)
    print("FIGURE", case, what, expected, measured, sep=" | ")


def took(what, seconds, most_s, slack_s=SLACK_S):
    """Note how long something took; fail if that was longer than promised.

    With other test files running beside this one (--jobs), the time would measure them,
    so it is only noted.
    """
    note(what, "%g s" % most_s, "%.2f s" % seconds)
    if "PYTEST_XDIST_WORKER" in os.environ:
        return
    assert seconds < most_s + slack_s, "%s: %.2f s, not %g" % (what, seconds, most_s)


@contextmanager
def within(most_s, what, slack_s=SLACK_S):
    """Measure how long a block takes, as `took`."""
    began = time.monotonic()
    yield
    took(what, time.monotonic() - began, most_s, slack_s)


def lines():
    """Lay out the worst figure of each thing, in order of cases."""
    size = lambda text: max(map(float, re.findall(r"\d+(?:\.\d+)?", text)), default=0)  # noqa: E731
    rows = [("CASE", "WHAT", "EXPECTED", "MEASURED")]
    for (case, what), (expected, found) in sorted(NOTES.items()):
        times = " (worst of %d)" % len(found) if len(found) > 1 else ""
        rows.append((case, what, expected, max(found, key=size) + times))
    widths = [max(map(len, column)) for column in zip(*rows)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
