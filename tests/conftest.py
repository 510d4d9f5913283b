"""The known environment in which every test starts.

The user's LEORONIC_* variables are cleared, because they would lead nodes to a real
cluster, and a test that leaves one behind fails. .pytest.ini has the time limit.
"""

import fcntl
import gc
import os
import signal
import sys

import pytest

pytest.register_assert_rewrite("tests.support.samples.as_local")
pytest_plugins = (
    "tests.runner.own_mounts",
    "tests.runner.processor_time",
    "tests.runner.selection",
    "tests.support.clusters.every_way",
)

# What tests/run tells the tests; everything else is the user's own.
TOLD = (
    "PYTHON SIM_SEEDS SIM_FIRST SEED LAB_ROUNDS FUZZ_INPUTS DIFFERENTIAL_SEEDS".split()
)


def clear():
    """Remove the LEORONIC_* variables except TOLD, and return their names."""
    names = [n for n in os.environ if n.startswith("LEORONIC_") and n[9:] not in TOLD]
    return [name for name in names if os.environ.pop(name) is not None]


clear()
os.environ.update(LC_ALL="C.UTF-8", TZ="UTC")
os.environ.setdefault("LEORONIC_PYTHON", sys.executable)
os.umask(0o022)
# Background jobs and nohup ignore these signals; what tests start would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)  # Handlers are not inherited.


def pytest_configure(config):
    """Make the collection fast: each worker imports all tests."""
    gc.disable()
    if sys.version_info >= (3, 8) and hasattr(config, "cache"):
        sys.pycache_prefix = str(config.cache.mkdir("bytecode"))
        sys.dont_write_bytecode = False


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector):
    """Let one worker compile a file, and the others read its bytecode."""
    if not isinstance(collector, pytest.Module):
        yield
        return
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def pytest_collection_finish():
    """Hide the collected tests from the garbage collector, which is slow on them."""
    gc.freeze()
    gc.set_threshold(20_000)  # The simulator makes many objects, and few cycles.
    gc.enable()


@pytest.fixture(autouse=True)
def _no_leak():
    yield
    assert not clear(), "a test left these in the environment"


@pytest.fixture
def gates():
    """A folder through which a test and its running tasks see each other's files."""
    from tests.support.helpers import nodes_folder  # after the asserts are rewritten

    with nodes_folder() as folder:
        yield folder
