"""The server of a view: a process of its own, which exists while a node needs it.

It has namespaces of its own, in which it mounts the files of one caller. Its mounts end
with it, however it ends. Standard input is a socket to the node (view_process.py).
server_messages.py describes the messages on it.

Each job has a mirror of its directory. The mirror of the rest of the machine, and with
it all that the kernel has cached, serves a later job too, as far as the caller confirms
it (confirming.py).

There are two file systems. In that for trees with programs, the kernel reads little
ahead, so that it asks only for pages that a pack has, and shows which ones are needed.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
from contextlib import suppress
from functools import lru_cache, partial
from itertools import count
from typing import TYPE_CHECKING, Callable, Iterable, Mapping, cast

from node.contents.filesystem import remove_tree
from node.kernel import namespaces
from node.version import VERSION
from node.view import abilities, entries, places
from node.view.caller import privileged
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import DirectoryIndex, Scope, read_index
from node.view.entries import AWAY, CHANGED, CHUNK_BYTES, Denied
from node.view.packs.footprint import PAGE_BYTES, WINDOW_PAGES, Footprint
from node.view.packs.pack_file import PackedPages
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, OnAnswer
from node.view.server.mount_plan import MountPlan, MountPlanner, NodeFolders
from node.view.server.mounted_trees import MountedTrees, OnVerdict, ShownTree
from node.view.server.open_files import OpenFiles
from node.view.server.tracing import Coverage, TraceGaps, Tracing
from node.view.trace_file import TraceFile
from node.view.view_frames import Head, framed, take_messages
from records.checks import sequence
from records.compat import NamedTuple

if TYPE_CHECKING:
    from node.view.server_messages import (
        BeginAnswer,
        BeginRequest,
        EndAnswer,
        EndRequest,
        Hint,
        NodeMessage,
        ReadyAnnouncement,
        ServerAnswer,
        ServerEvent,
        TraceRequest,
    )

PR_SET_PDEATHSIG = 1
LOOK_S = 0.02
RECEIVE_BYTES = 1 << 18
IDLE_JOBS_MAX = 4  # whose mirrors are kept
SYSTEM_PATH = "/usr/bin", "/usr/sbin", "/bin", "/sbin"
# A file is worth a copy if one run reads so much of it, or if all runs together do.
ONE_RUN_SHARE = 0.7
ALL_RUNS_SHARE = 1.5
CHECKED_MAX = 20_000  # paths; a new mirror is quicker than a check of more

_index_at = lru_cache(maxsize=1)(read_index)  # The calls of a loop have the same one.


class MachineTree(NamedTuple):
    """The mirror of the caller's machine, apart from the job's directory."""

    mirror: Mirror
    path: str  # where it is mounted
    usages: set[str]  # whose folders it has asked for


class ViewJob:
    """The mirrors of one job, and the plan for mounting them."""

    def __init__(
        self, index: DirectoryIndex, plan: MountPlan, source: MirrorSource
    ) -> None:
        self.index = index
        self.plan = plan
        self.source = source
        self.mirrors: list[Mirror] = []
        self.set_id_stubs: Mirror | None = None  # see privileged.py
        self.directory = ""  # where it is mounted
        self.machine: MachineTree | None = None
        self.coverage = Coverage(index.scope)
        self.tracing: Tracing | None = None
        self.runs = 0  # the number of `begin` requests that no `leave` has undone
        self.successes = 0
        self.series = ""  # the usage of a call without a label
        # By input: how many of its bytes had been served when the last run ended, or
        # None once the node has been told that it is worth a copy.
        self._served: dict[str, int | None] = {}
        self.is_cold = True  # The kernel has cached nothing for an earlier job.
        self.is_stale = False  # A file has changed, so a next run starts anew.
        self.outdated: set[Mirror] = set()  # in which a program has changed
        # These answer the `begin` requests so far. It is None once the job is ready.
        self.waiting: list[Callable[[], None]] | None = []

    @property
    def trees(self) -> list[Mirror]:
        """All mirrors that are mounted for the job."""
        return [*self.mirrors, *filter(None, [self.set_id_stubs])]

    def lend(self, stored: Mapping[str, tuple[str, int]]) -> None:
        """Read some paths of the directory from these files, each at an offset."""
        for path, (file, offset) in stored.items():
            full = places.child_of(self.index.scope.directory, path)
            if offset == entries.AT_CALLER:
                self.mirrors[0].reads.inputs[full] = file
            else:
                self.mirrors[0].reads.lent[full] = file, entries.whole(offset)

    def mostly_read(self, paths: Iterable[str]) -> dict[str, str]:
        """Return those of some inputs that are worth a copy, with their versions."""
        mirror = self.mirrors[0]
        top = self.index.scope.directory
        found = {}
        for path in paths:
            full = places.child_of(top, path)
            row = mirror.reads.files.get(full)
            before = self._served.get(path, 0)
            if row is None or before is None:
                continue
            size = self._served[path] = mirror.reads.served_bytes(full)
            if (
                size - before > ONE_RUN_SHARE * row.size
                or size > ALL_RUNS_SHARE * row.size
            ):
                found[path] = entries.version_key(full, row)
                self._served[path] = None
        return found

    def expect(self, usage: str, folders: set[str]) -> None:
        """Ask for the listings that its programs will probably need."""
        inside = {f for f in folders if places.is_within(f, self.index.scope.directory)}
        self.mirrors[0].names.expect(inside)
        if self.machine is not None and usage not in self.machine.usages:
            self.machine.usages.add(usage)
            self.machine.mirror.names.expect(folders - inside)

    def report_use(self, usage: object) -> None:
        """After a success, tell the caller which further pages the job has used.

        This is done after the first success, the second, the fourth, and so on.
        """
        self.successes += 1
        if self.successes & self.successes - 1:  # not a power of two
            return
        is_first = self.is_cold and self.successes == 1
        used = Footprint(is_exact=is_first and not self.source.is_foreseen)
        for mirror in self.mirrors:
            mirror.reads.add_use_to(used)
        if used.files:
            request = {"ask": "used", "usage": usage, "used": used.encode()}
            self.source.ask({**request, "series": self.series}, lambda head, body: None)

    def use_trace(self, path: str) -> None:
        """Change to another trace. Raises OSError or ValueError."""
        if self.source.trace is None or self.source.trace.path != path:
            self.source.trace = TraceFile(path)


class ViewServer:
    """The event loop that answers the kernel's FUSE requests and the node."""

    def __init__(self, node: socket.socket, own: NodeFolders) -> None:
        self._node = node
        self._received = bytearray()
        self._buffer = memoryview(bytearray(RECEIVE_BYTES))
        self._cache = ChunkCache(own.state)
        stage = f"{own.state}/views/stage"
        namespaces.call("mount", "leoronic", stage, "tmpfs", 0, "mode=755")
        # This file grows with each denial, which undoing.py can see.
        self._denials = open(f"{stage}/denials", "ab", 0)
        self.planner = MountPlanner(own, stage)
        handlers = self._on_denied, self._on_used
        self._data = MountedTrees(f"{stage}/trees", CHUNK_BYTES, *handlers)
        window = WINDOW_PAGES * PAGE_BYTES
        self._programs = MountedTrees(f"{stage}/programs", window, *handlers)
        self._mounts = (self._data, self._programs)
        self._packs = PackedPages()
        self._files = OpenFiles()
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
            ready = self._await_input()
            for trees in self._mounts:
                if trees.fd in ready:
                    trees.serve()
            if self._node.fileno() in ready:
                size = self._node.recv_into(self._buffer)
                if not size:
                    return
                self._received += self._buffer[:size]
                for head, body in take_messages(self._received):
                    self._handle(head, body)
            for trees in self._mounts:
                if trees.needs_looks:
                    trees.look()
            self._report_waits()
            if self._unsent:
                self._node.sendall(self._unsent)
                self._unsent.clear()

    def _await_input(self) -> list[int]:
        """Return the descriptors that are readable; none if a look is due."""
        fds = self._data.fd, self._programs.fd, self._node.fileno()
        needs_looks = self._data.needs_looks or self._programs.needs_looks
        timeout = LOOK_S if needs_looks or self._files.has_any else None
        ready = select.select(fds, (), (), timeout)[0]
        if not ready or self._node.fileno() in ready:  # A run may have ended.
            self._files.close()
        return ready

    def _send(self, event: ServerEvent) -> None:
        self._unsent += framed(event)

    def _answer(self, request_id: object, answer: ServerAnswer) -> None:
        self._unsent += framed({"id": request_id, **answer})

    def _report_waits(self) -> None:
        awaited = self._data.awaited() | self._programs.awaited()
        if awaited != self._awaited:
            self._awaited = awaited
            jobs = self._jobs.items()
            self._send({"waiting": [k for k, job in jobs if awaited & {*job.mirrors}]})

    @property
    def _waited_s(self) -> float:
        return self._data.waited_s + self._programs.waited_s

    def _handle(self, head: Head, body: bytes) -> None:
        message = cast("NodeMessage", head)
        request_id = head.get("id")
        if message["do"] == "answer":
            self._on_answer(message["id"], head, body)
        elif message["do"] == "begin" or message["do"] == "trace":
            try:
                if message["do"] == "begin":
                    self._begin(request_id, message)
                else:
                    self._trace(request_id, message)
            except (OSError, ValueError) as error:
                self._answer(request_id, {"error": str(error)})
        elif message["do"] == "lend":
            self._jobs[message["job"]].lend(message["at"])
            self._answer(request_id, {})
        elif message["do"] == "end":
            self._answer(request_id, self._end(message))
        elif message["do"] == "leave":
            with suppress(KeyError):  # Its `begin` has failed.
                self._jobs[message["job"]].runs -= 1
        elif message["do"] == "ping":
            self._answer(request_id, {})
        else:
            with suppress(KeyError, ValueError):  # The job is gone, or a table damaged.
                self._take_hint(message, body)
        for tracing in [each for each in self._tracings if not each.is_fetching]:
            self._answer(self._tracings.pop(tracing), {"is_written": False})

    def _on_answer(self, number: int, answer: Head, body: bytes) -> None:
        """Handle the caller's answer to a request, and retry what has waited for it."""
        self._requests.pop(number)(answer, body)
        for trees in self._mounts:
            trees.retry()
        for job in self._jobs.values():
            for mirror in job.mirrors:
                mirror.forget_denials()

    def _take_hint(self, hint: Hint, body: bytes) -> None:
        if hint["do"] == "pack":
            self._packs.add_pack(hint["path"])
        elif hint["do"] == "table":
            self._packs.add_table(body)
        elif hint["do"] == "expect":
            folders = set(map(entries.parse_absolute, hint["folders"]))
            job = self._jobs[hint["job"]]
            job.expect(hint["usage"], folders)
            job.source.is_foreseen = hint["exact"]
        elif hint["do"] == "untrace":
            self._jobs[hint["job"]].tracing = None

    def _ask(self, job: str, request: Head, on_answer: OnAnswer) -> None:
        number = next(self._numbers)
        self._requests[number] = on_answer
        self._send({"request": request, "number": number, "job": job})

    def _on_used(self, mirror: Mirror, path: str, thread: int) -> None:
        if mirror.reads.note_use(path):
            self._send({"used": path, "pids": _ancestry(thread)})

    def _on_denied(
        self, mirror: Mirror, denial: Denied, thread: int, then: OnVerdict
    ) -> bool:
        """Report a denial to the node, and return whether it has anything to decide."""
        is_node = os.path.exists(f"/proc/{os.getppid()}/task/{thread}")
        key = next((k for k, job in self._jobs.items() if mirror in job.trees), None)
        if key is None or (is_node and denial.why != AWAY):
            return False
        self._denials.write(b".")
        job = self._jobs[key]
        job.is_stale |= denial.why == CHANGED
        if denial.why == CHANGED and not job.index.scope.is_data(denial.path):
            job.outdated.add(mirror)
        number = next(self._numbers)
        self._requests[number] = lambda head, _: then(bool(head["waits"]), is_node)
        self._send(
            {
                "denied": denial.why,
                "path": denial.path,
                "job": key,
                "pids": None if is_node else _ancestry(thread),
                "number": number,
            }
        )
        return True

    # --- jobs -------------------------------------------------------------------------

    def _begin(self, request_id: object, request: BeginRequest) -> None:
        key = request["job"]
        job = self._jobs.pop(key, None)
        if job is not None and job.is_stale and not job.runs:
            self._drop(*job.trees)
            job = None
        job = self._jobs[key] = job or self._new_job(key, request)
        if job.machine is not None and job.machine.mirror in job.outdated:
            # The runs in progress keep their mirror.
            self._make_ready(job, None, is_full=True)
        job.runs += 1
        if request["trace"]:
            with suppress(OSError, ValueError):
                job.use_trace(request["trace"])
        if job.waiting is None:
            self._answer_begin(job, request_id)
        else:
            job.waiting.append(partial(self._answer_begin, job, request_id))
        idle = [name for name, each in self._jobs.items() if not each.runs]
        for name in idle[:-IDLE_JOBS_MAX]:
            self._drop(*self._jobs.pop(name).trees)

    def _answer_begin(self, job: ViewJob, request_id: object) -> None:
        answer: BeginAnswer = {
            "waited": self._waited_s,
            "steps": job.plan.steps,
            "directory": job.directory,
            "machine": job.machine.path if job.machine else "",
            "denials": self._denials.name,
            "watched": [f for mirror in job.mirrors for f in mirror.reads.watched],
        }
        self._answer(request_id, answer)

    def _end(self, request: EndRequest) -> EndAnswer:
        job = self._jobs.get(request["job"])
        for trees in self._mounts:
            trees.stop_pack_fetches()
        gaps = TraceGaps()
        trace = None
        whole = {}
        if job is not None:
            for mirror in job.mirrors:
                mirror.report_reads()
            if request["usage"]:
                job.report_use(request["usage"])
            trace = job.source.trace
            gaps = job.coverage.gaps(job.mirrors, trace)
            whole = job.mostly_read(request["in parts"])
        return {
            "waited": self._waited_s,
            "whole": whole,
            "gaps": gaps,
            "in": trace.path if trace else None,
            "has_read_data": job is not None and job.coverage.has_read_data,
        }

    def _trace(self, request_id: object, request: TraceRequest) -> None:
        job = self._jobs.get(request["job"])
        if job is None or job.is_stale or job.directory != request["directory"]:
            raise OSError("the job's mirrors are gone")
        if request["trace"]:
            job.use_trace(request["trace"])
        elif job.source.trace and not os.path.exists(job.source.trace.path):
            job.source.trace = None
        gaps = job.coverage.gaps(job.mirrors, job.source.trace)
        if not request["path"] or (request["trace"] and not gaps.has_programs):
            return self._answer(request_id, {"gaps": gaps})
        tracing = job.tracing or Tracing(job.mirrors, job.source)
        cost = 0 if job.tracing else tracing.cost_bytes()
        if cost > request["budget"]:
            return self._answer(request_id, {"needs": cost})
        job.tracing = tracing
        if tracing.fetch_more():
            self._tracings[tracing] = request_id
        else:
            tracing.write(request["path"])
            self._answer(request_id, {"is_written": True})

    def _drop(self, *mirrors: Mirror) -> None:
        for mirror in mirrors:
            for trees in self._mounts:
                trees.drop(mirror)

    def _new_job(self, key: str, request: BeginRequest) -> ViewJob:
        listed = _index_at(request["index"]).as_mounted()
        changes = {
            path: entries.parse_row(row) if row else None
            for path, row in request["changes"].items()
        }
        index = listed.amended(changes)
        scope = index.scope
        is_full = request["is_full"]
        is_local = request["is_local"]
        planner = self.planner
        top = scope.directory
        if is_local and not os.path.isdir(top):  # A mount point would pass for it.
            raise OSError("the directory has been moved or removed")
        plan = (
            planner.whole_tree(scope, is_local)
            if is_full
            else planner.directory_view(scope, is_local)
        )
        job = ViewJob(
            index, plan, MirrorSource(partial(self._ask, key), scope, is_local)
        )
        job.source.shares = plan.shares
        job.series = request["series"]
        job.source.since_ns = entries.whole(request["since"])
        job.source.is_at_home = request["is_at_home"]
        job.source.salt = request["salt"]
        job.source.has_label = request["has_label"]
        folders = {f"{top}/{p}".rstrip("/"): each for p, each in index.folders.items()}
        mirror = Mirror(job.source, self._cache, plan.points, folders)
        copied = {f"{top}/{path}" for path in index.followed}

        def follows(path: str) -> bool:  # Where it is possible, a link stays a link.
            return path in copied or not (is_full or is_local)

        job.mirrors.append(mirror)
        job.source.packs = self._packs
        job.source.files = self._files
        has_programs = any(each.startswith(top + "/") for each in scope.prefixes)
        trees = (
            self._programs if has_programs and is_full and not is_local else self._data
        )
        shown = ShownTree(mirror, top, follows, False)
        job.directory = trees.show(shown)
        if request["may_gain_rights"] and os.geteuid() and (is_local or not is_full):
            self._add_set_id_stubs(job)
        earlier = self._earlier_like(job) if is_full else None
        if earlier is None or earlier.machine is None:
            self._make_ready(job, None, is_full)
        else:
            self._inherit(job, earlier, earlier.machine)
        return job

    def _inherit(self, job: ViewJob, earlier: ViewJob, machine: MachineTree) -> None:
        """Give a job the mirror of an idle one, without what has changed."""
        self._jobs = {k: each for k, each in self._jobs.items() if each is not earlier}
        mirror = machine.mirror
        self._drop(*(each for each in earlier.trees if each is not mirror))
        if job.series and job.series == earlier.series:
            job.successes = earlier.successes
        else:
            mirror.reads.add_use_to(Footprint())  # Discard the other job's use.

        def on_answer(answer: Head, body: bytes) -> None:
            with suppress(KeyError, OSError):
                if "/" not in sequence(answer["changed"]):
                    trees = self._data if job.source.is_local else self._programs
                    trees.withdraw(mirror, mirror.forget(answer, job.plan.points))
                    return self._make_ready(job, machine, is_full=True)
            self._drop(mirror)
            self._make_ready(job, None, is_full=True)

        job.source.ask(mirror.hand_over(job.source), on_answer)

    def _add_set_id_stubs(self, job: ViewJob) -> None:
        """Let a directory view notice the machine's set-id programs."""
        prefixes = job.index.scope.prefixes if job.source.is_local else ()
        folders = [each + end for each in prefixes for end in ("", "/bin", "/sbin")]
        programs = privileged.programs_in([*os.get_exec_path(), *SYSTEM_PATH, *folders])
        job.set_id_stubs = Mirror(
            job.source, self._cache, (), privileged.as_tree(programs)
        )
        top = self._data.show(
            ShownTree(job.set_id_stubs, "/", lambda path: False, True)
        )
        steps = [["bind if there", top + path, path] for path in programs]
        job.plan = job.plan._replace(steps=[*steps, *job.plan.steps])

    def _earlier_like(self, job: ViewJob) -> ViewJob | None:
        """Return an idle job whose mirror of the machine this job can take over."""
        scope = job.index.scope
        awaited = self._programs.awaited() | self._data.awaited()
        for each in reversed(list(self._jobs.values())):
            if each.machine is None or each.runs or each.is_stale or each.tracing:
                continue
            other = each.index.scope
            mirror = each.machine.mirror
            if job.series and job.series == each.series:  # Each call names other files.
                is_alike = _setting_of(scope) == _setting_of(other)
            else:
                is_alike = (scope, job.plan.points) == (other, each.plan.points)
            is_alike &= job.plan.file_points == each.plan.file_points
            is_idle = not (mirror.is_fetching or mirror in awaited)
            if is_alike and is_idle and len(mirror.names.seen) <= CHECKED_MAX:
                return each
        return None

    def _make_ready(
        self, job: ViewJob, machine: MachineTree | None, is_full: bool
    ) -> None:
        """Give a job the mirror of its machine, and let its runs begin."""
        if machine is not None:
            job.is_cold = False
        elif is_full:
            mirror = Mirror(job.source, self._cache, job.plan.points, {})
            for path in () if job.source.is_local else places.NODES_FILES:
                with suppress(OSError), open(path, "rb") as file:
                    mirror.own_files[path] = file.read()
            tree = ShownTree(mirror, "/", lambda path: False, True)
            mirror.own_files.update(dict.fromkeys(job.plan.file_points, b""))
            trees = self._data if job.source.is_local else self._programs
            machine = MachineTree(mirror, trees.show(tree), set())
        if machine is not None:
            job.machine = machine
            job.mirrors.append(machine.mirror)
            if not (machine.mirror.names.seen or job.source.is_local):
                first = map(places.descent, _first_folders(job.index.scope))
                machine.mirror.names.expect({"/"}.union(*first))
        waiting = job.waiting or []
        job.waiting = None
        for answer in waiting:
            answer()


def _setting_of(scope: Scope) -> object:
    """Return what decides how a machine's files are shown, and which are private."""
    return scope.home, scope.prefixes, scope.consent, scope.own, scope.caseless


def _first_folders(scope: Scope) -> list[str]:
    """Return the folders into which almost any task looks at its start."""
    libraries = "/usr/lib/" + getattr(sys.implementation, "_multiarch", "locale")
    return [
        *("/etc", "/usr/bin", "/usr/sbin", "/usr/lib64", "/usr/share/locale", "/var"),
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
    """Mount an overlay like a run's, and replace a folder in it. Raises OSError."""
    lower = f"{own.state}/views/stage/trial"
    upper, work, point = (f"{scratch}/{name}" for name in ("upper", "work", "point"))
    os.mkdir(scratch)
    try:
        for path in (lower, f"{lower}/folder", upper, work, point):
            os.mkdir(path)
        namespaces.overlay(lower, upper, work, point)
        os.rmdir(f"{point}/folder")
        os.mkdir(f"{point}/folder")
        os.getxattr(f"{upper}/folder", "user.overlay.opaque")
    finally:
        with suppress(OSError):
            namespaces.call("umount2", point, namespaces.MNT_DETACH)
        remove_tree(scratch)


def _try_listening() -> None:
    """Check that renames can be intercepted. Raises OSError.

    Without a listener, nobody would notice the renames that a view refuses.
    """
    # At the top, this import would slow the start of every view.
    from node.kernel.rename_filter import listen

    os.close(listen())


def _ready_notice(obstacle: str) -> bytes:
    message: ReadyAnnouncement = {"ready": obstacle}
    return framed(message)


def main(arguments: list[str]) -> int:
    """Serve the node, or with a TRIAL folder only test whether views can be mounted.

    The arguments are VERSION STATE PROGRAM UID GID TRIAL.
    """
    version, state, program, uid, gid, trial = arguments
    node = socket.socket(fileno=0)
    own = NodeFolders(state, program)
    ids = int(uid), int(gid)
    os.chdir("/")
    os.umask(0o077)
    # If it has been stopped, it could not notice that its node is gone.
    namespaces.call("prctl", PR_SET_PDEATHSIG, int(signal.SIGCONT), 0, 0, 0)
    obstacle = "its program has been replaced; restart it"
    try:
        if version != VERSION:
            raise OSError
        obstacle = abilities.namespace_obstacle()
        is_root = os.geteuid() == 0 and ids[0] == 0
        namespaces.make_namespaces(None if is_root else ids)
        server = ViewServer(node, own)
        if trial:
            obstacle = abilities.NO_OVERLAY
            _try_overlay(own, trial)
            obstacle = abilities.NO_LISTENER
            _try_listening()
    except OSError:
        node.sendall(_ready_notice(obstacle))
        return 0
    try:
        with suppress(ConnectionError):
            node.sendall(_ready_notice(""))
            if not trial:
                server.run()
    finally:
        server.planner.close()
    return 0
