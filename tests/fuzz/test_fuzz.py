"""The fuzzer: seeded inputs for a reader, each timed; what shouldn't happen is a find.

    bash tests/run --fuzz 100000     so many for each reader (slow ones: fewer)

A reader is given a `random.Random` that one number seeds, makes its input of it and
reads that. It may raise the errors that its product's docstring names, and no other;
it may take its limit of the processor and of memory. The reader's name and a number
give an input again: `read_one(reader, number)`.

Memory is the process' own high-water mark (Linux): tracing each allocation would make
it five times slower. It is looked at after each BATCH.
"""

import gc
import json
import os
import random
import time
from contextlib import suppress

import pytest

from tests.fuzz.readers import READERS, uncounted_s, user_s
from tests.support.helpers import memory_of

INPUTS = int(os.environ.get("LEORONIC_FUZZ_INPUTS", "1000"))
BATCH = 5
FINDS_MAX = 5  # of one reader; more tell nothing new
WORK_S = 0.0065  # of the processor for `work`: Python 3.11 at 3 GHz


def read_one(reader, number):
    """Read one input; give the seconds of the processor that it took."""
    dice = random.Random("%s %d" % (reader.name, number))
    uncounted_s[0] = 0.0
    began = user_s()
    with suppress(*reader.errors):
        reader.read(dice)
    return user_s() - began - uncounted_s[0]


def work():
    """Do a fixed piece of what readers do; give the seconds of the processor."""
    text = json.dumps({"tasks": [{"id": "a%d" % n, "runs": [n]} for n in range(100)]})
    began = time.process_time()
    for _ in range(100):
        json.dumps(json.loads(text), sort_keys=True)
    return time.process_time() - began


def is_slow(reader, number):
    """Say whether an input takes too long again and again.

    The limit is meant for a machine that does `work` in WORK_S. Where that takes longer
    beside a slow input, the input may take longer by as much.
    """
    tries = [(read_one(reader, number), work()) for _ in range(3)]
    took, busy = map(min, zip(*tries))
    return took > reader.limit_s * max(1.0, busy / WORK_S)


def fuzz(reader, count):
    """Read so many inputs; give the finds, the longest time and the most memory."""
    finds, slowest, peak = [], 0.0, 0.0
    for number in range(count):
        if number % BATCH == 0:
            with suppress(OSError), open("/proc/self/clear_refs", "w") as file:
                file.write("5")  # begins the high-water mark anew
            before = memory_of("self", "VmRSS")
        try:
            took = read_one(reader, number)
            slowest = max(slowest, took)
            if took > reader.limit_s and is_slow(reader, number):
                finds.append("input %d takes %.0f ms" % (number, took * 1000))
        except Exception as problem:
            finds.append("input %d raises %.300r" % (number, problem))
        if number % BATCH == BATCH - 1:
            grown = memory_of("self") - before
            peak = max(peak, grown)
            if grown > reader.limit_mb:
                finds.append("one of the 5 to %d takes %.1f MiB" % (number, grown))
        if len(finds) >= FINDS_MAX:
            break
    return finds, slowest, peak


@pytest.mark.filterwarnings("ignore::FutureWarning")  # of regexes; comrades ignore it
@pytest.mark.timeout(max(180, INPUTS // 20))
@pytest.mark.parametrize("reader", READERS, ids=lambda reader: reader.name)
def test_no_input_raises_or_costs_what_it_must_not(reader, capsys):
    read_one(reader, 0)  # what it loads or remembers once is no matter
    gc.collect()
    gc.freeze()  # what tests hold costs no time
    count = max(1, int(INPUTS * reader.share))
    finds, slowest, peak = fuzz(reader, count)
    gc.unfreeze()
    if "LEORONIC_FUZZ_INPUTS" in os.environ:
        told = (reader.name, count, slowest * 1000, peak, len(finds))
        with capsys.disabled():
            print("\n%-16s %8d inputs, %6.1f ms, %5.1f MiB, %d finds" % told)
    assert not finds, "\n".join(finds)
