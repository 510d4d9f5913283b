"""The server of a view: a process of its own, which exists while a node needs it.

It has namespaces of its own, in which it mounts the files of one caller. Its mounts end
with it, however it ends. Standard input is a socket to the node (view_process.py):

    begin   a run of a job; the answer says how to mount its view
    lend    the stored contents from which some of its files are read; see lending.py
    end     of a run, and perhaps make the job's trace. All denials precede the answer.
    leave   undo a `begin`, which may have served several runs in a row; no answer
    ping
    answer  from the caller, to a request that the server has sent with `ask`

Each job has a mirror of its directory. The mirror of the rest of the machine, and with
it all that the kernel has cached, serves a later job too if the caller confirms that
nothing in it has changed.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Callable, Mapping

from node.contents.filesystem import remove_tree
from node.version import VERSION
from node.view import abilities, entering, entries, places
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import DirectoryIndex, Scope, read_index
from node.view.entries import CHANGED, Denied
from node.view.mirror import Mirror, OnAnswer, Supply
from node.view.mount_plan import MountPlan, MountPlanner, NodeFolders
from node.view.mounted_trees import MountedTrees, ShownTree
from node.view.trace_file import TraceFile
from node.view.tracing import Coverage, TraceGaps, Tracing
from node.view.view_frames import Head, framed, take_messages
from records.checks import flag, mapping, string
from records.compat import NamedTuple

PR_SET_PDEATHSIG = 1
LOOK_S = 0.02
RECEIVE_BYTES = 1 << 18
IDLE_JOBS_MAX = 4  # whose mirrors are kept
CHECKED_MAX = 5000  # paths; a new mirror is quicker than a check of more


class MachineTree(NamedTuple):
    """The mirror of all but the directory."""

    mirror: Mirror
    path: str  # where it is mounted


class ViewJob:
    """A job, as long as its mirrors are kept."""

    def __init__(self, index: DirectoryIndex, plan: MountPlan, supply: Supply) -> None:
        self.index, self.plan, self.supply = index, plan, supply
        self.mirrors: list[Mirror] = []
        self.directory = ""  # where it is mounted
        self.machine: MachineTree | None = None
        self.coverage = Coverage(index.scope)
        self.runs = 0
        self.is_stale = False  # A file has changed, so a next run starts anew.
        self.waiting: list[Callable[[], None]] | None = []  # None once it is ready

    def lend(self, stored: Mapping[str, object]) -> None:
        """Read some paths of the directory from these files."""
        for path, file in stored.items():
            full = places.child_of(self.index.scope.directory, path)
            self.mirrors[0].lent[full] = string(file)


class ViewServer:
    """Serves the kernel and the node."""

    def __init__(self, node: socket.socket, own: NodeFolders) -> None:
        self._node, self._received = node, bytearray()
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._cache, stage = ChunkCache(own.state), f"{own.state}/views/stage"
        entering.call("mount", "leoronic", stage, "tmpfs", 0, "mode=755")
        os.mkdir(f"{stage}/trees")
        self.planner = MountPlanner(own, stage)
        self._trees = MountedTrees(f"{stage}/trees", self._on_denied)
        self._jobs: dict[str, ViewJob] = {}  # the most recent last
        self._requests: dict[int, OnAnswer] = {}
        self._numbers = count()
        self._unsent = bytearray()  # One turn's requests travel together.
        self._awaited: set[Mirror] = set()  # as the node was last told
        self._tracings: dict[Tracing, object] = {}  # each with the `id` to answer

    def run(self) -> None:
        """Serve until the node closes the socket."""
        self._cache.trim()
        while True:
            wait_s = LOOK_S if self._trees.needs_looks else None
            ready = select.select(
                [self._trees.fd, self._node.fileno()], [], [], wait_s
            )[0]
            if self._trees.fd in ready:
                self._trees.serve()
            if self._node.fileno() in ready:
                size = self._node.recv_into(self._buffer)
                if not size:
                    return
                self._received += self._buffer[:size]
                for head, body in take_messages(self._received):
                    self._handle(head, body)
            self._trees.look()
            self._report_waits()
            if self._unsent:
                self._node.sendall(self._unsent)
                self._unsent.clear()

    def _send(self, head: Head) -> None:
        self._unsent += framed(head)

    def _report_waits(self) -> None:
        awaited = {m for m in self._trees.awaited() if not m.supply.is_local}
        if awaited != self._awaited:
            self._awaited, jobs = awaited, self._jobs.items()
            self._send({"waiting": [k for k, job in jobs if awaited & {*job.mirrors}]})

    def _handle(self, head: Head, body: bytes) -> None:
        if head["do"] == "answer":
            self._requests.pop(entries.whole(head["id"]))(head, body)
            self._trees.retry()
            for job in self._jobs.values():
                for mirror in job.mirrors:
                    mirror.forget_denials()
        elif head["do"] == "begin":
            try:
                self._begin(string(head["job"]), head)
            except (OSError, ValueError) as error:
                self._send({"id": head["id"], "error": str(error)})
        elif head["do"] == "lend":
            self._jobs[string(head["job"])].lend(mapping(head["at"]))
            self._send({"id": head["id"]})
        elif head["do"] == "end":
            self._end(self._jobs.get(string(head["job"])), head)
        elif head["do"] == "leave":
            with suppress(KeyError):  # Its `begin` has failed.
                self._jobs[string(head["job"])].runs -= 1
        else:
            self._send({"id": head["id"]})
        for tracing in [each for each in self._tracings if each.advance()]:
            self._send(
                {"id": self._tracings.pop(tracing), "traced": tracing.is_written}
            )

    def _ask(self, job: str, request: Head, on_answer: OnAnswer) -> None:
        number = next(self._numbers)
        self._requests[number] = on_answer
        self._send({"request": request, "number": number, "job": job})

    def _on_denied(self, mirror: Mirror, denial: Denied, thread: int) -> bool:
        """Tell the node, unless it has asked itself; return whether it was told."""
        if os.path.exists(f"/proc/{os.getppid()}/task/{thread}"):
            return False
        for key, job in self._jobs.items():
            if mirror in job.mirrors:
                job.is_stale |= denial.why == CHANGED
                event = {"denied": denial.why, "path": denial.path, "job": key}
                self._send({**event, "pids": _ancestry(thread)})
        return True

    # --- jobs -------------------------------------------------------------------------

    def _begin(self, key: str, head: Head) -> None:
        job = self._jobs.pop(key, None)
        if job is not None and job.is_stale and not job.runs:
            self._drop(job)
            job = None
        job = self._jobs[key] = job or self._new_job(key, head)
        job.runs += 1
        known = job.supply.trace
        if head["trace"] and (known is None or known.path != head["trace"]):
            with suppress(OSError, ValueError):
                job.supply.trace = TraceFile(string(head["trace"]))
        if job.waiting is None:
            self._answer_begin(job, head["id"])
        else:
            job.waiting.append(partial(self._answer_begin, job, head["id"]))
        idle = [name for name, each in self._jobs.items() if not each.runs]
        for name in idle[:-IDLE_JOBS_MAX]:
            self._drop(self._jobs.pop(name))

    def _answer_begin(self, job: ViewJob, number: object) -> None:
        machine = job.machine.path if job.machine else ""
        paths = {"directory": job.directory, "machine": machine}
        plan = {"steps": job.plan.steps, "staying": job.plan.staying}
        self._send({"id": number, "waited": self._trees.waited_s, **plan, **paths})

    def _end(self, job: ViewJob | None, head: Head) -> None:
        for mirror in job.mirrors if job else ():
            mirror.report_reads()
        if job is not None and head["trace"]:
            tracing = Tracing(job.mirrors, job.supply, string(head["trace"]))
            self._tracings[tracing] = head["id"]
        else:
            gaps = (
                job.coverage.gaps(job.mirrors, job.supply.trace) if job else TraceGaps()
            )
            trace = job and job.supply.trace and job.supply.trace.path
            waited_s = self._trees.waited_s
            self._send(
                {"id": head["id"], "waited": waited_s, "gaps": gaps, "in": trace}
            )

    def _drop(self, job: ViewJob) -> None:
        for mirror in job.mirrors:
            self._trees.drop(mirror)

    def _new_job(self, key: str, head: Head) -> ViewJob:
        changes = mapping(head["changes"]).items()
        index = (
            read_index(string(head["index"]))
            .as_mounted()
            .amended(
                {path: entries.parse_row(row) if row else None for path, row in changes}
            )
        )
        scope, is_full, is_local = (
            index.scope,
            flag(head["is_full"]),
            flag(head["is_local"]),
        )
        planner, top = self.planner, scope.directory
        if is_local and not os.path.isdir(top):  # A mount point would pass for it.
            raise OSError("the directory has been moved or removed")
        plan = planner.full_view(scope) if is_full else planner.directory_view(scope)
        job = ViewJob(index, plan, Supply(partial(self._ask, key), scope, is_local))
        folders = {f"{top}/{p}".rstrip("/"): each for p, each in index.folders.items()}
        mirror = Mirror(job.supply, self._cache, plan.points, folders)
        copied = {f"{top}/{path}" for path in index.followed}

        def follows(path: str) -> bool:  # Where it is possible, a link stays a link.
            return path in copied or not (is_full or is_local)

        job.mirrors.append(mirror)
        job.directory = self._trees.show(ShownTree(mirror, top, follows, False))
        earlier = self._earlier_like(job) if is_full else None
        if earlier is None or earlier.machine is None:
            self._equip(job, None, is_full)
            return job
        machine = earlier.machine
        self._jobs = {k: each for k, each in self._jobs.items() if each is not earlier}
        self._trees.drop(earlier.mirrors[0])
        request, expected = machine.mirror.check_request()

        def on_checked(answer: Head, body: bytes) -> None:
            if answer.get("sum") != expected:
                self._trees.drop(machine.mirror)
            self._equip(job, machine if answer.get("sum") == expected else None, True)

        job.supply.ask(request, on_checked)
        return job

    def _earlier_like(self, job: ViewJob) -> ViewJob | None:
        for each in reversed(list(self._jobs.values())):
            is_alike = (each.index.scope, each.plan.points) == (
                job.index.scope,
                job.plan.points,
            )
            if is_alike and each.machine and not (each.runs or each.is_stale):
                mirror = each.machine.mirror
                if len(mirror.seen) <= CHECKED_MAX and not mirror.is_fetching:
                    return each
        return None

    def _equip(self, job: ViewJob, machine: MachineTree | None, is_full: bool) -> None:
        """Give a job the mirror of its machine, and let its runs begin."""
        if machine is not None:
            machine.mirror.supply = job.supply
            machine.mirror.folders.clear()  # Only what the kernel has seen was checked.
        elif is_full:
            mirror = Mirror(job.supply, self._cache, job.plan.points, {})
            for path in places.NODES_FILES:
                with suppress(OSError), open(path, "rb") as file:
                    mirror.own_files[path] = file.read()
            tree = ShownTree(mirror, "/", lambda path: False, True)
            machine = MachineTree(mirror, self._trees.show(tree))
        if machine is not None:
            job.machine = machine
            job.mirrors.append(machine.mirror)
            if not machine.mirror.seen:
                machine.mirror.expect(_first_folders(job.index.scope))
        waiting, job.waiting = job.waiting or [], None
        for answer in waiting:
            answer()


def _first_folders(scope: Scope) -> list[str]:
    """Return the folders into which almost any task looks at its start."""
    libraries = "/usr/lib/" + getattr(sys.implementation, "_multiarch", "locale")
    return [
        *("/etc", "/usr/bin", "/usr/sbin", "/usr/lib64", "/usr/share/locale"),
        *("/usr/lib/locale/C.utf8/LC_MESSAGES", f"{libraries}/gconv"),
        *(f"{prefix}/bin" for prefix in scope.prefixes),
        os.path.dirname(scope.directory),
    ]


def _ancestry(pid: int) -> list[int]:
    """Return a process's ancestors and their sessions; one is its run's parent."""
    pids: list[int] = []
    with suppress(IndexError, OSError):
        while pid > 1:
            with open(f"/proc/{pid}/stat", "rb") as file:
                fields = file.read().rpartition(b")")[2].split()
            pid = int(fields[1])
            pids += pid, int(fields[3])
    return pids


def _try_overlay(own: NodeFolders, scratch: str) -> None:
    """Mount one like a run's, and remove a file from it."""
    lower = f"{own.state}/views/stage/trial"
    upper, work, point = (f"{scratch}/{name}" for name in ("upper", "work", "point"))
    os.mkdir(scratch)
    try:
        for path in (lower, f"{lower}/folder", upper, work, point):
            os.mkdir(path)
        entering.overlay(lower, upper, work, point)
        os.rmdir(f"{point}/folder")
        os.mkdir(f"{point}/folder")
        os.getxattr(f"{upper}/folder", "user.overlay.opaque")
    finally:
        with suppress(OSError):
            entering.call("umount2", point, entering.MNT_DETACH)
        remove_tree(scratch)


def main(arguments: list[str]) -> int:
    """Serve: VERSION STATE PROGRAM TEMPORARY UID GID TRIAL. With a TRIAL, only try."""
    version, state, program, temporary, uid, gid, trial = arguments
    node, own = socket.socket(fileno=0), NodeFolders(state, program, temporary)
    ids = int(uid), int(gid)
    os.chdir("/")
    os.umask(0o077)
    # If it has been stopped, it could not notice that its node is gone.
    entering.call("prctl", PR_SET_PDEATHSIG, int(signal.SIGCONT), 0, 0, 0)
    obstacle = "its program has been replaced; restart it"
    try:
        if version != VERSION:
            raise OSError
        obstacle = abilities.namespace_obstacle()
        is_root = os.geteuid() == 0 and ids[0] == 0
        entering.make_namespaces(None if is_root else ids)
        server = ViewServer(node, own)
        if trial:
            obstacle = abilities.NO_OVERLAY
            _try_overlay(own, trial)
    except OSError:
        node.sendall(framed({"ready": obstacle}))
        return 0
    try:
        with suppress(ConnectionError):
            node.sendall(framed({"ready": ""}))
            if not trial:
                server.run()
    finally:
        server.planner.close()
    return 0
