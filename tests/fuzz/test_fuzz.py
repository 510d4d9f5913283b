"""The fuzzer: no seeded input makes a reader crash, or take too much time or memory.

    bash tests/run --fuzz 100000     inputs for each reader; slow readers get fewer

A reader receives a seeded `random.Random`, builds an input from it and reads that. It
may raise only the errors that the product documents, and must stay within its limits of
processor time and memory. `read_one(reader, number)` replays an input.

Memory is the high-water mark of the process (Linux), checked after each BATCH. Tracing
every allocation would be five times slower.
"""

import gc
import json
import random
import time
from contextlib import suppress

import pytest

from tests.fuzz.inputs import INPUTS, IS_REQUESTED, NUMBERS
from tests.fuzz.readers import READERS, uncounted_s, user_s
from tests.support.helpers import memory_of

BATCH = 5
FAILURES_MAX = 5  # for one reader; more add nothing
WORK_S = 0.0065  # the processor time of `work` with Python 3.11 at 3 GHz


def read_one(reader, number):
    """Read one input, and return the processor time that it took."""
    dice = random.Random("%s %d" % (reader.name, number))
    uncounted_s[0] = 0.0
    began = user_s()
    with suppress(*reader.errors):
        reader.read(dice)
    return user_s() - began - uncounted_s[0]


def work():
    """Do a fixed amount of typical work, and return its processor time."""
    text = json.dumps({"tasks": [{"id": "a%d" % n, "runs": [n]} for n in range(100)]})
    began = time.process_time()
    for _ in range(100):
        json.dumps(json.loads(text), sort_keys=True)
    return time.process_time() - began


def is_slow(reader, number):
    """Return whether an input exceeds its time limit three times in a row.

    The limit applies to a machine that does `work` in WORK_S. It grows in proportion
    if `work` takes longer just now.
    """
    tries = [(read_one(reader, number), work()) for _ in range(3)]
    took, busy = map(min, zip(*tries))
    return took > reader.limit_s * max(1.0, busy / WORK_S)


def fuzz(reader, numbers):
    """Read these inputs; return the failures, the longest time and the peak memory."""
    failures, slowest, peak = [], 0.0, 0.0
    for index, number in enumerate(numbers):
        if index % BATCH == 0:
            with suppress(OSError), open("/proc/self/clear_refs", "w") as file:
                file.write("5")  # This resets the high-water mark.
            before = memory_of("self", "VmRSS")
        try:
            took = read_one(reader, number)
            slowest = max(slowest, took)
            if took > reader.limit_s and is_slow(reader, number):
                failures.append("input %d takes %.0f ms" % (number, took * 1000))
        except Exception as problem:
            failures.append("input %d raises %.300r" % (number, problem))
        if index % BATCH == BATCH - 1:
            grown = memory_of("self") - before
            peak = max(peak, grown)
            if grown > reader.limit_mb:
                failures.append("the batch up to %d takes %.1f MiB" % (number, grown))
        if len(failures) >= FAILURES_MAX:
            break
    return failures, slowest, peak


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::FutureWarning")  # re warns; nodes ignore it
@pytest.mark.timeout(max(180, INPUTS // 20))
@pytest.mark.parametrize("reader", READERS, ids=lambda reader: reader.name)
@pytest.mark.parametrize("numbers", NUMBERS)
def test_no_input_crashes_a_reader_or_exceeds_its_limits(reader, numbers, capsys):
    read_one(reader, 0)  # Imports and caches do not count.
    gc.collect()
    gc.freeze()  # Objects of other tests must not slow the collector.
    first, end = (int(n * reader.share) for n in (numbers.start, numbers.stop))
    numbers = range(first, max(1, end))
    failures, slowest, peak = fuzz(reader, numbers)
    if IS_REQUESTED:
        row = (reader.name, len(numbers), slowest * 1000, peak, len(failures))
        with capsys.disabled():
            print("\n%-16s %8d inputs, %6.1f ms, %5.1f MiB, %d failures" % row)
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("number", [591, 2616], ids=["too deep", "infinite"])
def test_damaged_json_in_packed_files_raises_only_the_documented_error(number):
    (reader,) = (each for each in READERS if each.name == "packed files")
    with pytest.raises(OSError, match="the files are damaged"):
        reader.read(random.Random("%s %d" % (reader.name, number)))
