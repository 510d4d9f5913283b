"""Figures that tests measure, each beside the value that is expected.

The test that notes a figure prints it (`-rP` shows that), and a run of the laboratory
ends with a table of all figures under the names of their tests. If a test notes the
same figure several times, as in several rounds, the table shows the worst.
"""

import os
import re
import time
from contextlib import contextmanager

SLACK_S = 1.5  # allowed for a busy machine with two cores
NOTES = {}  # test name -> description -> the expected value and the measured ones


def note(what, expected, measured):
    """Note a figure of the current test."""
    found = re.search(r"::(\w+)", os.environ.get("PYTEST_CURRENT_TEST", ""))
    figures = NOTES.setdefault(found.group(1) if found else "", {})
    figures.setdefault(what, (expected, []))[1].append(measured)
    print("FIGURE", what, expected, measured, sep=" | ")


def took(what, seconds, most_s, slack_s=SLACK_S):
    """Note how long something took; fail if that was longer than promised.

    While other test files run in parallel, the time depends on them, so it is only
    noted. CI checks it if the test is marked `timed`.
    """
    note(what, "%g s" % most_s, "%.2f s" % seconds)
    if "PYTEST_XDIST_WORKER" in os.environ:
        return
    assert seconds < most_s + slack_s, "%s: %.2f s, not %g" % (what, seconds, most_s)


@contextmanager
def within(most_s, what, slack_s=SLACK_S):
    """Pass the duration of a block to `took`."""
    began = time.monotonic()
    yield
    took(what, time.monotonic() - began, most_s, slack_s)


def lines():
    """Return the table: each test's name, and below it the worst of each figure."""
    text = "    {:<72}  {:<8}  {}".format
    table = [text("FIGURE", "EXPECTED", "MEASURED")]
    for test, figures in NOTES.items():
        table.append(test)
        for what, (expected, measured) in figures.items():
            times = " (worst of %d)" % len(measured) if len(measured) > 1 else ""
            table.append(text(what, expected, max(measured, key=_size) + times))
    return table


def _size(text):
    return max(map(float, re.findall(r"\d+(?:\.\d+)?", text)), default=0)
