"""Helpers for all tests: waiting, copying the program, free ports, reading /proc."""

import gc
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
COOKIE = "00112233445566778899aabbccddeeff" * 2 + "\n"
PATIENCE_S = 60.0  # until a test concludes that something hangs; not a promise
# The tests make hundreds of copies, and shutil takes much longer for each.
COPY = """set -o pipefail
tar -C "$0" -chf - --format=posix --no-recursion --null -T - |
tar -C "$1" -xpf - --no-same-owner"""


def until(what, holds, seconds=PATIENCE_S):
    """Poll `holds` until it returns a true value, and return that; fail with `what`.

    A poll often starts a shell. The pauses grow, so that a long wait leaves the
    processor to the nodes that it waits for.
    """
    began = time.monotonic()
    while True:
        found = holds()
        if found:
            return found
        waited = time.monotonic() - began
        assert waited < seconds, "not within %g s: %s" % (seconds, what)
        time.sleep(min(0.02 + waited / 10, 0.25))


class Told(list):
    """A stand-in for a core: a list of the calls to it, as (method, arguments)."""

    def __getattr__(self, name):
        return lambda *args: self.append((name, args))

    def of(self, name):
        """Return the arguments of each call of one method."""
        return [args for method, args in self if method == name]


def cache_folder():
    """Return the folder in which tests/run keeps its environments between runs."""
    script = 'source "$0"; cache_folder', str(CHECKOUT / "tests/environments.bash")
    return Path(subprocess.check_output(["bash", "-c", *script], text=True).strip())


def copy_program(to, source=CHECKOUT):
    """Copy the program to a folder that does not exist yet; return that folder.

    Cached bytecode is copied too, because compiling takes most of a first start.
    """
    names = []
    for folder, folders, files in os.walk(str(source)):
        omitted = set(_not_copied(folder, folders + files))
        folders[:] = [name for name in folders if name not in omitted]
        inner = os.path.relpath(folder, str(source))
        names += [f"{inner}/{name}" for name in files if name not in omitted]
        # tar would fail on a folder to which another Python is adding its bytecode.
        copy = os.path.normpath(os.path.join(str(to), inner))
        os.makedirs(copy)
        os.chmod(copy, os.stat(folder).st_mode)
    listed = os.fsencode("\0".join(names))
    subprocess.run(["bash", "-c", COPY, str(source), str(to)], input=listed, check=True)
    return to


def _not_copied(folder, names):
    if os.path.basename(folder) == "__pycache__":
        # Other names belong to other interpreters, or are still being written.
        ending = ".%s.pyc" % sys.implementation.cache_tag
        return [name for name in names if not name.endswith(ending)]
    return [name for name in names if name.startswith(".") or name == "tests"]


def free_port(addresses=("127.0.0.1",)):
    """Return a port that is free, for TCP and UDP, at all of these addresses.

    It is below the range that the kernel uses for outgoing connections, one of which
    could take it, or the web page's port after it, while a node restarts. Another test
    could do the same, so each of the processes that run tests has ports of its own.
    """
    number = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0")[2:])
    count = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    for _ in range(100):
        port = random.SystemRandom().randrange(10000 + 3 * number, 32000, 3 * count)
        if all(is_free(address, port) for address in addresses):
            return port
    raise AssertionError("no port is free at all of %s" % (addresses,))


def is_free(address, port):
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            try:
                probe.bind((address, port))
            except OSError:
                return False
    return True


# --- processes ------------------------------------------------------------------------


def cpu_s(work):
    """Call a function three times; return the least processor time, in seconds.

    Existing objects are frozen, because collecting garbage among them takes 0.1 s.
    """
    gc.collect()
    gc.freeze()
    taken = []
    for _ in range(3):
        began = time.process_time()
        work()
        taken.append(time.process_time() - began)
    return min(taken)


def environ_of(pid):
    """Return a process's environment as bytes; {} if it is gone or another user's."""
    try:
        items = Path("/proc", str(pid), "environ").read_bytes().split(b"\0")
    except OSError:
        return {}
    return dict(item.partition(b"=")[::2] for item in items)


def processes_of(home, name=b"LEORONIC_HOME"):
    """Return the processes whose environment has this value of LEORONIC_HOME."""
    pids, home = map(int, filter(str.isdigit, os.listdir("/proc"))), os.fsencode(home)
    return sorted(pid for pid in pids if environ_of(pid).get(name) == home)


def stat_of(pid):
    """Return the fields of /proc/PID/stat from the state on; ["Z"] if it is gone."""
    try:
        text = Path("/proc", str(pid), "stat").read_text()
    except OSError:
        return ["Z"]
    return text.rpartition(")")[2].split()


def is_alive(pid):
    return stat_of(pid)[0] not in "ZX"


def children_of(parent, word=b""):
    """Return the children of a process whose command line contains a word."""
    children = []
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        with suppress(OSError):  # It has ended.
            is_child = stat_of(pid)[1:2] == [str(parent)]
            if is_child and word in Path("/proc", str(pid), "cmdline").read_bytes():
                children.append(pid)
    return sorted(children)


def cpu_of(*pids):
    """Return the processor time that these processes have used, in seconds."""
    ticks = sum(int(field) for pid in pids for field in stat_of(pid)[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def memory_of(pid, what="VmHWM"):
    """Return a process's peak memory in MiB, or with VmRSS its current memory."""
    rows = Path("/proc", str(pid), "status").read_text().splitlines()
    return next(int(r.split()[1]) / 1024 for r in rows if r.startswith(what + ":"))


def calls_of(work):
    """Return how many functions some work calls, including built-in ones."""
    events = []
    gc.collect()  # The finalizers of other tests' garbage would count too.
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        work()
    finally:
        sys.setprofile(None)
    return events.count("call") + events.count("c_call")


@contextmanager
def nodes_folder():
    """Yield a folder that tasks use as it is, even in a view: for gates and ledgers."""
    places = (p for p in ("/run", "/run/lock", "/dev/shm") if os.access(p, os.W_OK))
    with tempfile.TemporaryDirectory(dir=next(places)) as folder:
        os.chmod(folder, 0o777)
        yield Path(folder)
