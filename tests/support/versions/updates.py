"""Versions, kill points and a small disk for the tests of `leoronic update`."""

import json
import os
import re
import shutil
import subprocess
import threading
from contextlib import contextmanager
from pathlib import Path

import pytest

from node import program
from tests.support.clusters.nodes import Member
from tests.support.helpers import copy_program, processes_of, until
from tests.support.versions.releases import checkout

# Appended to a module. The process kills itself before a chosen call that changes the
# disk or starts a process; `kill point` beside the program's folder says which.
KILLER = """
def _arm():
    import os, subprocess
    top = os.path.dirname(os.path.abspath(__file__)).partition("/program/")[0]
    if not os.path.exists(top + "/kill point"):
        return
    with open(top + "/kill point") as file:
        word, left = file.readline()[:-1], [int(file.readline())]

    def wrap(owner, name):
        call = getattr(owner, name)

        def wrapped(*args, **more):
            if word in "%s %s" % (name, args):
                left[0] -= 1
                if left[0] == 0:
                    os.kill(os.getpid(), 9)
            return call(*args, **more)

        setattr(owner, name, wrapped)

    for name in "replace rename link unlink rmdir execv".split():
        wrap(os, name)
    wrap(subprocess, "run")
    wrap(subprocess.Popen, "terminate")


_arm()
"""


class Ghost(Member):
    """A ghost that is started by the launcher, so that it can be updated."""

    def command(self):
        return [*super().command(), "--ghost"]

    def is_ready(self):
        return " is ready" in self.printed()


def edit(path, pattern, replacement):
    text, count = re.subn(pattern, replacement, path.read_text(), flags=re.MULTILINE)
    assert count == 1, pattern
    path.write_text(text)


def append(path, text):
    path.write_text(path.read_text() + text)


def newer_version(folder):
    """Make version 9.9. It has a new top-level package, and no mixture of it starts."""
    copy_program(folder)
    edit(folder / "node/version.py", r'^VERSION = ".*?"', 'VERSION = "9.9"')
    edit(folder / "node/program.py", r'"roles"\),', '"roles", "zoo"),')
    (folder / "zoo").mkdir()
    (folder / "zoo/__init__.py").write_text('"""New."""\n')
    append(folder / "node/version.py", "import zoo\nIS_NEW = True\n")
    for name in ("cluster/owner.py", "comrade.py", "ghost.py"):
        append(folder / name, "from node.version import IS_NEW\n")
    return folder


def give_release(node, release):
    """Give a node its own copy of a release."""
    node.program = node.top / "program"
    shutil.copytree(str(checkout(release.commit)), str(node.program))


def files_of(folder):
    """Return all files in a folder by relative path, without bytecode."""
    paths = (path for path in Path(folder).rglob("*") if path.is_file())
    kept = (path for path in paths if "__pycache__" not in path.parts)
    return {str(path.relative_to(folder)): path.read_bytes() for path in kept}


def version_of(node):
    return node.members()[node.address]["version"]


def archive_of(folder, path):
    """Write the archive that `update` sends for `newer_version`."""
    extra = {"zoo/__init__.py": program.read(f"{folder}/zoo/__init__.py")}
    path.write_bytes(program.archive(str(folder), extra))
    return path


def order_update(node, archive):
    """Send a version without the sender's own trial; return the node's refusal."""
    code, out, err = node.ask("_ask", "update_start", str(archive))
    assert code == 0, err
    return json.loads(out)[0]["problem"]


@contextmanager
def adding(node):
    """Add tasks in the background. Yield the acknowledged ids and the errors."""
    ids, errors, is_over = [], [], threading.Event()

    def loop():
        while not is_over.wait(0.1):
            fields = ["1K", "1", "1K", "true", "worker:tag never", "", "true"]
            code, out, err = node.ask("add_task", *fields, timeout=200)
            ids.extend(out.decode().split() if code == 0 else [])
            errors.extend([err] if code else [])

    thread = threading.Thread(target=loop)
    thread.start()
    try:
        yield ids, errors
    finally:
        is_over.set()
        thread.join()


def kill_an_update(new, archive, word, times):
    """Kill a node during an update, restart it, and return its version.

    Return None if the update finishes without reaching the kill point.
    """
    node = Member()
    node.program = copy_program(node.top / "program")
    append(node.program / "node/update/restart.py", KILLER)
    old = files_of(node.program)
    with node:
        task = node.add("echo kept", "worker:tag later")
        (node.top / "kill point").write_text(f"{word}\n{times}\n")
        assert order_update(node, archive) == ""
        until("killed or back", lambda: not node.is_up() or " is ready" in _back(node))
        if node.is_up():
            return None
        copy = node.home / "update/trial"
        until("the trial node has ended", lambda: not processes_of(copy))
        (node.top / "kill point").unlink()
        node.start()
        version = version_of(node)
        expected = files_of(new) if version == "9.9" else old
        until("one version is complete", lambda: files_of(node.program) == expected)
        kept = {"outcome", "outcome.part", "previous"}
        until("no leftovers", lambda: {*os.listdir(f"{node.home}/update")} <= kept)
        node.call("leoronic_add_tag", "later")
        assert node.wait(task) == 0 and node.output(task) == b"kept\n"
        return version


def _back(node):
    return node.printed().partition("restarting")[2]


@contextmanager
def on_small_disk(*names):
    """Yield a node with these of its folders on a tmpfs, and that disk's path here."""
    node = Member()
    disk = node.top / "disk"
    disk.mkdir()
    script = 'mount -t tmpfs -o size=96m none "$0" && echo mounted && exec cat'
    holder = subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", script, str(disk)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    with holder:
        if not holder.stdout.readline():
            shutil.rmtree(str(node.top))
            pytest.skip("mounting a tmpfs needs root and permission")
        seen = Path(f"/proc/{holder.pid}/root{disk}")
        enter = ["nsenter", "--mount", "--target", str(holder.pid)]
        node.prefix = [*enter, "env", "--chdir", str(node.directory)]
        node.program = (disk if "program" in names else node.top) / "program"
        if "home" in names:
            node.home = disk / "state"
            node.env["LEORONIC_HOME"] = str(node.home)
        copy_program(f"/proc/{holder.pid}/root{node.program}")
        with node:
            yield node, seen


def leave_free(disk, size):
    """Fill a disk with a file, until this many bytes are free."""
    with open(str(disk / "hog"), "wb", 0) as hog:
        # If the node takes some of the room meanwhile, this write is merely short.
        hog.write(bytes(shutil.disk_usage(str(disk)).free - size))


def update_with_little_room(new, archive, names, sizes):
    """Update with more and more free bytes; return each problem, '' for a success."""
    problems = []
    with on_small_disk(*names) as (node, disk):
        folder = f"/proc/{node.pid}/root{node.program}"
        old, task = files_of(folder), node.add("echo kept", "worker:tag later")
        for size in sizes:
            leave_free(disk, size)
            problem = order_update(node, archive)
            if not problem:
                code, out, err = node.ask("_ask", "update_status", timeout=200)
                assert code == 0, (size, err, node.printed())
                problem = json.loads(out)[0]["problem"]
            problems.append(problem)
            assert node.is_up() and (version_of(node) == "9.9") == (not problem)
            assert files_of(folder) == (old if problem else files_of(new)), size
            if not problem:
                break
        (disk / "hog").unlink()
        node.call("leoronic_add_tag", "later")
        assert node.wait(task) == 0 and node.output(task) == b"kept\n"
    return problems
