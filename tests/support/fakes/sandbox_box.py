"""A real sandbox, on an event loop that the test drives."""

import contextlib
import hashlib
import os
import signal
import time
import zlib
from types import SimpleNamespace

import pytest

import sandbox
from conditions import Condition
from node import futures
from node.contents.hashing import pieces_of
from node.loop import Loop, clock
from node.running import disks
from node.runs.plain_way import PlainWay
from node.runs.shared_way import SharedWay
from node.workspace.earlier_results import EarlierResults
from node.workspace.reusable_workspaces import ReusableWorkspaces
from node.workspace.run_files import RunFiles
from records.needs import File, Needs
from records.record import Phase, Record, Run
from tests.support.helpers import CHECKOUT, Told, is_alive

PATIENCE_S = 30.0  # for what takes milliseconds on an idle machine
MIB = 1 << 20


class Box(Told):
    """A Sandbox with stand-ins for the rest of a node. It records calls to the core."""

    def __init__(self, base, **more):
        super().__init__()
        self.base = base
        self.work, self.home, self.store = base / "work", base / "home", base / "store"
        for directory in (self.work, self.home, self.store):
            directory.mkdir(exist_ok=True)
        self.offer = {"name": "me", "address": "127.0.0.1", "tags": ["gpu"]}
        self.offer.update(lasting_id="me", diskless=False)
        self.ends, self.logged, self.count, self.killed = {}, [], 0, {}
        self.small, self.user_umask = {"": b""}, 0o022
        self.on_disk = lambda why, disk: self.logged.append(why)
        self.shown_name = lambda: "me@here"
        self.loop = Loop(lambda: None, self.logged.append)
        facts = dict(home=str(self.home), directory=str(self.work), nice=0, memory=None)
        facts.update(workspaces=str(self.work))
        facts.update(program=str(CHECKOUT))
        facts = SimpleNamespace(**{**facts, **more})
        files = SimpleNamespace(path=lambda digest: str(self.store / digest))
        files.adopt, self.contents = self.adopt, files
        files.opened = lambda digest: open(files.path(digest), "rb", 0)
        files.pieces = lambda digest: pieces_of(files.path(digest))
        files.eviction = SimpleNamespace(
            removed_bytes=0,
            make_room=lambda size, age_s: None,
            reclaimable_bytes=lambda directory: 0,
        )
        runs = facts.home + "/runs"

        def open_way(runs, recorder):
            if runs[0].record.needs.has_workspace:
                return PlainWay(slots, runs[0], recorder)
            return SharedWay(workspaces, runs[0])

        workspaces = RunFiles(self.loop, facts.directory, runs, files, open_way)
        slots = ReusableWorkspaces(workspaces, EarlierResults(None, None))
        self.sandbox = sandbox.Sandbox(self.loop, facts, self, files, workspaces, self)

    def close(self):
        """Stop all tasks, and await the orphan killer, which would kill later ones."""
        orphan_killer = self.sandbox.supervisor.orphan_killer
        self.sandbox.close()
        os.chdir(str(CHECKOUT))
        with contextlib.suppress(ChildProcessError):
            os.waitpid(orphan_killer, 0)
        signal.set_wakeup_fd(-1)  # Otherwise signals write to a later test's file.

    def adopt(self, path):
        with open(path, "rb") as file:
            self.small[path] = file.read()
        return path

    def on_run_ended(self, event, small):
        self.ends[event.run] = event
        self.small.update(small)

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE_S
        while not condition():
            assert time.monotonic() < deadline, (self, self.ends, self.logged)
            self.loop.turn(clock() + 0.02)

    def start(self, command, **needs):
        self.count += 1
        record = Record("1-00000000000000aa")
        needs["conditions"] = tuple(map(Condition, needs.get("conditions", ())))
        record.command, record.needs = command, Needs(**needs)
        run = "1.1.%016x.%d" % (zlib.crc32(bytes(self.base)), self.count)
        record.runs = {run: Run("me", 0, Phase.GRANTED, {})}
        self.sandbox.start(run, record, 1, {})
        return run

    def refusal(self, run):
        return "".join(why for key, why in self.of("on_refused") if key == run)

    def refused(self, command, **needs):
        """Run a command; return the reason for its refusal, or '' once it finishes."""
        run = self.start(command, **needs)
        self.until(lambda: run in self.ends or self.refusal(run))
        return self.refusal(run)

    def run(self, command, **needs):
        assert self.refused(command, **needs) == ""
        return list(self.ends.values())[-1]

    def out(self, command, **needs):
        end = self.run(command, **needs)
        assert end.err == (0, ""), end
        return self.small[end.out[1]].decode()

    def holds(self, *conditions):
        self.clear()
        futures.spawn(self.sandbox.check(list(map(Condition, conditions))))
        self.until(lambda: self.of("on_found"))
        return sorted(self.of("on_found")[0][0])

    def wait_for(self, name):
        """Wait until a task has written that file; return its text."""
        path = self.work / name
        self.until(lambda: path.exists() and path.read_text().endswith("\n"))
        return path.read_text().strip()

    def file(self, name, content, mode=0o644):
        digest = hashlib.sha256(content).hexdigest()
        (self.store / digest).write_bytes(content)
        return File(name, digest, len(content), mode)

    def files(self):
        return sorted(os.listdir(self.work))


@pytest.fixture
def box(tmp_path, monkeypatch):
    monkeypatch.setattr(disks, "ANSWER_S", PATIENCE_S)  # A busy disk is not hanging.
    box = Box(tmp_path)
    yield box
    box.close()
    assert are_gone(processes_in(tmp_path), 5.0), "processes remain"


def processes_in(base):
    """Return the other live processes that work in a folder or print to it."""
    found = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        for link in ("cwd", "fd/1", "fd/2"):
            try:
                target = os.readlink("/proc/%s/%s" % (pid, link))
            except OSError:
                continue
            if target.startswith(str(base)) and int(pid) != os.getpid():
                found.add(int(pid))
    return sorted(filter(is_alive, found))


def are_gone(pids, timeout_s):
    deadline = time.monotonic() + timeout_s
    while any(map(is_alive, pids)) and time.monotonic() < deadline:
        time.sleep(0.01)
    return not any(map(is_alive, pids))


LEAVE_A_PROCESS = [
    "sleep 1000 & echo $! >pid; exit 3",
    "nohup setsid sleep 1000 & echo $! >pid; exit 3",
    "env -i setsid sh -c 'sleep 1000 & echo $! >pid' >/dev/null 2>&1; exit 3",
    "(env -i setsid sh -c '(sleep 1000 & echo $! >pid) &' &) & sleep 0.3; exit 3",
    "sleep 1000 & echo $! >pid; kill -STOP $!; exit 3",
    "for i in {1..150}; do /bin/true; done; setsid sleep 1000 & echo $! >pid; exit 3",
]
