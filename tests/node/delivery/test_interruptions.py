"""A delivery that moves, removes and appends loses no byte, and appends none twice.

It is cut off at each of its calls that change a disk, and then repeated. Between the
two attempts, another task of the job appends the same line to the same file.
"""

import errno
import os
from contextlib import closing, suppress
from itertools import count

import pytest

from node.contents.manifest import Writing
from node.delivery.journal import Journal
from node.delivery.syncing import sync_all
from tests.support import requires
from tests.support.fakes.round_trips import RoundTrips, tree, write
from tests.support.faults.removable_disks import removable_disk

CALLS = "open write rename link unlink mkdir rmdir fsync".split()
LINE = "mkdir done; mv a done/; tr b B <b >b.up; rm b; echo x >>log; echo x >>new"
BEFORE = {"a": "a", "b": "b", "log": "old\n"}
AFTER = {"done/a": "a", "b.up": "B", "log": "old\nx\nx\n", "new": "x\nx\n"}
KILLED = 9


def appending(machine, line, *paths):
    """Run a task of one job, as if its appends had been observed."""
    ended = machine.run(machine.add(*paths, job="j", mirror=True, is_exact=True), line)
    entries = dict(ended.manifest.entries)
    for path, size in ("log", len(BEFORE["log"])), ("new", 0):
        entries[path] = entries[path]._replace(writing=Writing.APPEND, added_from=size)
    return ended._replace(manifest=ended.manifest._replace(entries=entries))


def deliver_until(machine, ended, step, fault):
    """Deliver in a process that calls `fault` at a step; return whether it did."""
    machine.home.journal.close()
    pid = os.fork()
    if pid:
        return os.WEXITSTATUS(os.waitpid(pid, 0)[1]) == KILLED
    steps, real_write, reached = count(), os.write, []

    def wrapped(name, call):
        def at_step(*words, **more):
            if next(steps) == step:
                reached.append(name)
                if name == "write":
                    real_write(words[0], words[1][: len(words[1]) // 2])
                fault()
            return call(*words, **more)

        return at_step

    try:
        for name in CALLS:
            setattr(os, name, wrapped(name, getattr(os, name)))
        with suppress(OSError):
            machine.deliver(ended)
    finally:
        os._exit(KILLED if reached else 0)


def kill():
    os._exit(KILLED)


def fill():
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def visible(machine):
    files = tree(machine.directory).items()
    return {path: text for path, text in files if ".leoronic_part_" not in path}


def check_step(machine, step, fault, recover=lambda: None):
    """Return whether the delivery has had so many steps."""
    write(machine.directory, **BEFORE)
    sync_all([str(machine.directory / name) for name in (*BEFORE, ".", "..")])
    first = appending(machine, LINE, *BEFORE)
    second = appending(machine, "echo x >>log; echo x >>new", "log")
    was_cut = deliver_until(machine, first, step, fault)
    recover()
    files = visible(machine)
    assert "a" in (files.get("a"), files.get("done/a")), step
    assert files.get("b") == "b" or files.get("b.up") == "B", step
    machine.home.journal = Journal(str(machine.state / "delivered.db"))
    with closing(machine.home.journal):
        again = first._replace(origin=first.origin._replace(is_repeat=True))
        for ended in second, again, again:
            assert not machine.deliver(ended).problems, step
    assert visible(machine) == AFTER, step
    return was_cut


@pytest.mark.medium
@pytest.mark.parametrize("fault", [kill, fill])
def test_after_a_kill_or_a_full_disk_at_any_step(tmp_path, fault):
    for step in count():
        if not check_step(RoundTrips(tmp_path / str(step)), step, fault):
            break
    assert step > 30


@pytest.mark.slow
def test_after_a_disk_is_unplugged_at_any_step(tmp_path):
    requires.own_mounts()
    with removable_disk(tmp_path / "disk", 0, 16) as disk:

        def unplug():
            disk.pull()
            kill()

        def plug_in():
            disk.unmount()
            disk.mount()

        for step in count():
            machine = RoundTrips(tmp_path / str(step))
            machine.directory = disk.point / str(step)
            if not check_step(machine, step, unplug, plug_in):
                break
    assert step > 30
