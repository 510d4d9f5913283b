"""The standard library's own tests of process pools, run on a Cluster.

Tests that inspect a pool's own processes or share semaphores with them are left out.
Nodes must have the same Python, because the functions are those of its tests.
"""

import os
import sys
import time
import unittest

from leoronic import Cluster

try:
    from test.test_concurrent_futures.test_as_completed import AsCompletedTests
    from test.test_concurrent_futures.test_process_pool import ProcessPoolExecutorTest
    from test.test_concurrent_futures.test_shutdown import ExecutorShutdownTest
    from test.test_concurrent_futures.test_wait import WaitTests
    from test.test_concurrent_futures.util import BaseTestCase
except ImportError:  # before 3.12
    from test.test_concurrent_futures import (  # type: ignore[no-redef]
        AsCompletedTests,
        BaseTestCase,
        ExecutorShutdownTest,
        ProcessPoolExecutorTest,
        WaitTests,
    )

LEFT_OUT = (
    "max_workers killed_child ressources saturation idle max_tasks python_final "
    "interpreter submit_after hang_gh83386"
).split()
if sys.version_info < (3, 9):
    LEFT_OUT.append("submit_keyword")  # submit(fn=...) was removed in 3.9
# These give their calls a time limit, or expect them to end in a certain order. A busy
# machine needs longer than that to start a worker, so theirs are started beforehand.
TIMED = (
    "test_first_completed",
    "test_first_exception",
    "test_first_exception_some_already_complete",
    "test_map_timeout",
)
TIMED_CALLS = 3  # the most that one of them submits


def worker_pid(pause_s):
    time.sleep(pause_s)
    return os.getpid()


def start_workers(pool):
    """Return once each of the timed calls would find a worker."""
    pids = set()
    while len(pids) < TIMED_CALLS:
        pids = set(pool.map(worker_pid, [0.5] * TIMED_CALLS))


class Mixin:
    worker_count = 5
    executor_type = staticmethod(lambda max_workers: Cluster())

    def setUp(self):
        super().setUp()
        self.executor = Cluster()
        if self._testMethodName in TIMED:
            start_workers(self.executor)

    def tearDown(self):
        self.executor.shutdown()
        super().tearDown()


CASES = []
for _base in WaitTests, AsCompletedTests, ProcessPoolExecutorTest, ExecutorShutdownTest:
    _case = type("On" + _base.__name__, (Mixin, _base, BaseTestCase), {})
    globals()[_case.__name__] = _case  # Nodes find it by its name.
    CASES.append(_case)


def tests():
    left_out = tuple("test_" + name for name in LEFT_OUT)
    for case in CASES:
        for test in unittest.defaultTestLoader.loadTestsFromTestCase(case):
            if not test._testMethodName.startswith(left_out):
                yield test


if __name__ == "__main__":
    done = unittest.TextTestRunner(verbosity=2).run(unittest.TestSuite(tests()))
    sys.exit(not done.wasSuccessful() or done.testsRun < 20)
