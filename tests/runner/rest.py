"""`tests/run --rest`: every test that CI leaves out and that needs no virtual machine.

    python -m tests.runner.rest [PART]... [ARGUMENT OF tests/run]...

Each part is a run of its own. A failure ends no part, and all are listed at the end.
"""

import os
import subprocess
import sys
import time
from itertools import takewhile
from tempfile import NamedTemporaryFile

from pytest import ExitCode

from tests.runner.selection import PART_NAMES, TIMED_PARTS


def run_part(name, arguments):
    """Return its failed and skipped tests, or None if the arguments select none."""
    with NamedTemporaryFile("r") as failed, NamedTemporaryFile("r") as skipped:
        options = [f"--part={name}", f"--list-failed={failed.name}"]
        options.append(f"--list-skipped={skipped.name}")
        options += ["--serial"] if name in TIMED_PARTS.values() else []
        code = subprocess.call(["bash", "tests/run", "-q", *arguments, *options])
        failures, skips = failed.read().splitlines(), skipped.readlines()
    if code == ExitCode.NO_TESTS_COLLECTED:
        return None
    if code and not (code == ExitCode.TESTS_FAILED and failures):
        failures.append(f"the part {name} did not finish (exit {code})")
    return failures, skips


def main(words):
    names = list(takewhile(lambda word: not word.startswith("-"), words))
    for name in set(names) - set(PART_NAMES):
        return f"tests/run: {name} is no part; the parts are: {' '.join(PART_NAMES)}"
    if os.geteuid() != 0:
        return "tests/run: --rest needs root, for namespaces and test accounts"
    rows, failures = [], []
    try:
        for name in names or PART_NAMES:
            print(f"\n== {name}", flush=True)
            began = time.monotonic()
            found = run_part(name, words[len(names) :])
            if found is not None:
                minutes = (time.monotonic() - began) / 60
                failed, skipped = found
                rows.append(f"{name:<12}{minutes:8.1f}{len(failed):10}{len(skipped):9}")
                failures += failed
    except KeyboardInterrupt:
        failures.append(f"the part {name} was interrupted")
    if not rows and not failures:
        return "tests/run: the arguments select no test of these parts"
    print("\nPART         MINUTES  FAILURES  SKIPPED", *rows, "", sep="\n")
    print("\n".join("FAILED " + each for each in failures) or "No test failed.")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
