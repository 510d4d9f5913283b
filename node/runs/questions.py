"""The node's answers to what a task asks through question_filter.py (D20).

A connection is judged by who would take it:

    who listens                          on the caller's machine   elsewhere
    -----------------------------------  ------------------------  -----------------
    the task itself, or this node        proceeds                  proceeds
    a program of the caller's machine    proceeds, and is noted    void, for home
    only another program of this one     -                         is refused
    another machine                      proceeds, and is noted    the same

A run whose connection has been noted is not repeated (verdicts.py), so it waits if its
caller does not answer. A task that has asked for this machine or its programs uses its
servers, as if it were at home. A view or a copy hides the socket files of its
directory, even at home, so those need a direct run.

The runs of a job on one machine share its ports and abstract names, and its files that
no view covers. A program that allows one instance would find another's socket or lock
there, which it never does in a loop. So a run is void, for a direct one, before it uses
such a name together with a neighbour, if one of the two binds it or tries to lock it.

A task uses its own copy of a file. So it is void if the original is locked for writing
when it first opens or locks that. It goes on while an opened file is checked. A caller
that does not answer is taken to be switched off, and to hold no lock.
"""

from __future__ import annotations

import errno
import os
import socket
from typing import Sequence

from leoronic.shared.file_status import is_touched_since
from node import program
from node.futures import LoopFuture, spawn
from node.kernel import listeners
from node.kernel.mounts import boot_id
from node.kernel.processes import ProcessTable
from node.loop import Loop
from node.running.interfaces import CallQuestion, LackRecorder, PreparedRun
from node.runs.lacks import RUNS_SET_ID
from node.view.places import cache_around, child_of, is_within
from node.view.view_frames import Head
from node.view.worker.known_jobs import KnownJob
from records.compat import NamedTuple
from records.ended import OUT_OF_ROOM, Lack, Void
from records.record import Record
from records.ways import Way, asks_for_nodes_programs, is_exact

PROCEED = 0
CHECKED_MAX = 1000  # files in one request
LENT_PORTS_FROM = 32768  # Linux lends these to one program after the other.
RETRY_S = 1.0  # between two requests to a caller that does not answer
FOR_A_PORT = ". To use other machines, write your machine's address"
# Each module imports only those before it.
FILTER = program.modules_of(
    "node/kernel/rename_filter.py",
    "node/kernel/process_memory.py",
    "node/kernel/write_log.py",
    "node/kernel/question_filter.py",
)
COPY_FILTER = [*FILTER, *program.modules_of("node/kernel/copy_filter.py")]
POOL_FILTER = [*COPY_FILTER, *program.modules_of("node/kernel/pool_filter.py")]


class LocalServer(NamedTuple):
    """An address that each machine has for itself."""

    request: Head  # asks the caller whether it has a server there
    shown: str
    is_taken: bool  # Another program of this machine listens there.
    refusal: int = errno.ECONNREFUSED


class Questions:
    """Judges the connections and locks of one batch's runs."""

    def __init__(
        self,
        loop: Loop,
        job: KnownJob,
        record: Record,
        way: Way,
        recorder: LackRecorder,
        is_whole: bool = False,
    ) -> None:
        self._loop = loop
        self._job = job
        self._record = record
        self._is_whole = is_whole  # Its view has the whole tree.
        self._recorder = recorder
        self._open: list[LoopFuture[None]] = []
        self.locked: Void | None = None  # It may concern any of the batch's runs.
        self._checked: LoopFuture[None] = LoopFuture()  # all files opened so far
        self._checked.resolve(None)
        self._opened: list[str] = []  # The next check takes these.
        self._workspace = ""  # of a copy
        self._way = way
        self._keeps_servers = job.is_local or way is Way.LOCAL or _asks_for_node(record)

    def in_copy(self, task: PreparedRun, is_untrusted: bool) -> PreparedRun:
        """Return a run in a copy with a filter, unless that would take its rights.

        An untrusted node cannot ask the caller.
        """
        submitter = self._record.needs.submitter
        voids = (run.evidence.void for run in self._record.runs.values())
        self._job.runs_set_id |= any(each.startswith(RUNS_SET_ID) for each in voids)
        if submitter is None:
            return task
        if submitter.is_pool and (
            self._job.is_local or not is_exact(self._record.needs)
        ):
            return task
        if submitter.calls_set_id or self._job.runs_set_id:
            return task
        self._workspace = task.directory
        self._keeps_servers |= is_untrusted
        modules = POOL_FILTER if submitter.is_pool else COPY_FILTER
        return task._replace(copy_filter=modules, observer=self)

    def take(self, question: CallQuestion) -> None:
        """Answer a question, or close it once its run is void."""
        spawn(self._answer(question, self._begin()))

    def on_opened(self, paths: Sequence[str]) -> None:
        """Check the originals of some files that a run has opened."""
        is_planned = bool(self._opened)
        self._opened += filter(self._job.index.scope.may_be_locked, paths)
        if self._opened and not is_planned:
            earlier = self._checked
            self._checked = self._begin()
            spawn(self._check_opened(earlier, self._checked))

    async def checked(self) -> None:
        """Wait until the files that have been opened so far are checked."""
        await self._checked

    async def settled(self) -> None:
        """Wait until the recorder knows all that the questions so far reveal."""
        while self._open:
            await self._open.pop()

    def _begin(self) -> LoopFuture[None]:
        done: LoopFuture[None] = LoopFuture()
        self._open = [*(each for each in self._open if not each.is_done), done]
        return done

    async def _answer(self, question: CallQuestion, done: LoopFuture[None]) -> None:
        error = None
        try:
            if self._recorder.void is None:
                error = await self._judge(question)
        except (OSError, RuntimeError):
            self._recorder.note("one of its calls could not be examined", Lack.SERVER)
        finally:
            question.answer(None if self._recorder.void else error)
            done.resolve(None)

    async def _judge(self, question: CallQuestion) -> int:
        if question.kind == "room":
            self._recorder.note(OUT_OF_ROOM, Lack.ROOM)
            return PROCEED
        if question.kind == "hidden":
            question.on_connected()
            return PROCEED
        if question.kind == "bind":
            self._share(question.words[0], question.words[1:], is_taking=True)
            return PROCEED
        subject = bytes.fromhex(question.words[0])
        if question.kind == "set-id":
            self._job.runs_set_id = True
            self._recorder.note(RUNS_SET_ID + os.fsdecode(subject), Lack.SERVER)
            return PROCEED
        if question.kind in ("lock", "try"):
            path = os.fsdecode(subject)
            if question.kind == "try" and not self._job.index.scope.is_cache(path):
                self._share("file", question.words, is_taking=True)
            if self._is_copy(path):
                own = f"{boot_id()} {question.words[1]}"
                await self._check_locks(os.path.dirname(path), [path], own)
            return PROCEED
        return await self._judge_connection(question, subject)

    async def _judge_connection(self, question: CallQuestion, subject: bytes) -> int:
        parent = self._recorder.parent_pid
        if question.kind == "unix":
            if self._share("unix", question.words):
                return PROCEED
            server = await self._loop.in_thread(
                self._at_name, question, subject, parent
            )
            return await self._use(server, question)
        host = listeners.plain_host(subject)
        if not (listeners.is_loopback(host) or listeners.is_this_machine(host)):
            question.on_connected()
            return PROCEED
        if self._share(question.kind, question.words):
            return PROCEED
        server = await self._loop.in_thread(_at_port, question, host, parent)
        if server is not None and not listeners.is_loopback(host):  # named on purpose
            question.on_connected()
            return PROCEED
        return await self._use(server, question)

    # --- neighbours -------------------------------------------------------------------

    def _share(self, kind: str, words: Sequence[str], is_taking: bool = False) -> bool:
        """Note the use of an address or a lock; return whether that voids the run."""
        record = self._record
        submitter = record.needs.submitter
        if (
            not record.label
            or _asks_for_node(record)
            or (submitter and submitter.is_pool)
        ):
            return False
        name = self._shared_name(kind, words)
        key = record.label, name
        if name and self._job.neighbours.meet(self._recorder, key, is_taking):
            self._recorder.note(f"several tasks use {name}", Lack.DIRECT)
        return self._recorder.void is not None

    def _shared_name(self, kind: str, words: Sequence[str]) -> str:
        """Return how a message calls it, or '' if no neighbour would mean the same."""
        if kind in ("tcp", "udp"):
            is_fixed = int(words[1]) < LENT_PORTS_FROM
            return f"{kind.upper()} port {words[1]}" if is_fixed else ""
        name = os.fsdecode(bytes.fromhex(words[0]))
        if name.startswith("\0"):
            return "@" + name.strip("\0").replace("\0", "@")
        scope = self._job.index.scope
        path = "/" + os.path.normpath(name).lstrip("/")
        is_covered = is_within(path, scope.directory) or (
            self._is_whole and scope.may_deliver(path)
        )
        return (
            "" if is_covered and self._way is not Way.PLAIN else scope.shown_path(path)
        )

    # --- servers ----------------------------------------------------------------------

    async def _use(self, server: LocalServer | None, question: CallQuestion) -> int:
        if server is None:
            return PROCEED
        path = str(server.request["path"])
        is_file = server.request["protocol"] == "file"
        # A copy at home finds such a file by the directory's real path.
        is_absent = is_file and not server.is_taken
        is_shown = self._is_whole or is_within(path, self._job.index.scope.directory)
        is_hidden = is_absent and is_shown
        if self._keeps_servers and not is_hidden:
            if server.is_taken:
                question.on_connected()
            return PROCEED
        request = {"ask": "server", **server.request}
        head, _ = await self._job.ask(request)
        while "is_there" not in head and self._recorder.must_wait():
            if self._recorder.parent_pid is None:  # Its processes are gone.
                return server.refusal
            await self._loop.sleep(RETRY_S)
            head, _ = await self._job.ask(request)
        if "is_there" not in head:
            silence = f"{self._record.adder} does not answer"
            self._recorder.note(f"it uses {server.shown}, and {silence}", Lack.CALLER)
        elif head["is_there"]:
            advice = "" if question.kind == "unix" else FOR_A_PORT
            self._recorder.note(
                f"it uses your server at {server.shown}{advice}", Lack.HOME
            )
        return server.refusal if server.is_taken else PROCEED

    def _at_name(
        self, question: CallQuestion, name: bytes, parent: int | None
    ) -> LocalServer | None:
        """In a thread: like `_at_port`, for a Unix socket."""
        if name.startswith(b"\0"):
            return _at_abstract_name(name, parent)
        status = listeners.socket_file_at(b"/proc/%d/root%s" % (question.pid, name))
        # The kernel's table has such a name only as it was typed, so its age must tell.
        if status is not None and is_touched_since(status, question.since_ns):
            return None
        path = "/" + os.path.normpath(os.fsdecode(name)).lstrip("/")
        copy = self._workspace and os.path.realpath(self._workspace)
        if copy and is_within(path, copy):
            path = self._job.index.scope.directory + path[len(copy) :]
        request = {"protocol": "file", "path": path}
        return LocalServer(request, path, status is not None, errno.ENOENT)

    # --- locks ------------------------------------------------------------------------

    def _is_copy(self, path: str) -> bool:
        """Return whether a file stands for one of the caller's, and is no cache."""
        scope = self._job.index.scope
        is_callers = is_within(path, scope.directory) or (
            self._is_whole and not (self._job.is_local and not scope.may_deliver(path))
        )
        return is_callers and path[0] == "/" and not cache_around(path, scope.home)

    async def _check_opened(
        self, earlier: LoopFuture[None], done: LoopFuture[None]
    ) -> None:
        """After the earlier check, ask about them all, one request at a time."""
        top = self._job.index.scope.directory
        await earlier
        opened, self._opened = self._opened, []
        try:
            while opened and self.locked is None:
                paths, opened = opened[:CHECKED_MAX], opened[CHECKED_MAX:]
                # The directory of a nested job is on another node than the rest.
                await self._check_locks(top, [p for p in paths if is_within(p, top)])
                await self._check_locks(
                    "/", [p for p in paths if not is_within(p, top)]
                )
        finally:
            done.resolve(None)

    async def _check_locks(self, top: str, paths: Sequence[str], own: str = "") -> None:
        if not paths:
            return
        names = [path[len(top) :].lstrip("/") for path in paths]
        request: Head = {"ask": "locks", "path": top, "names": names, "own": own}
        head, _ = await self._job.ask(request)
        if head.get("locked"):
            path = child_of(top, str(head["locked"]))
            shown = self._job.index.scope.shown_path(path)
            self.locked = Void(Lack.DIRECT, f"it uses {shown}, which is locked")
            self._recorder.note(self.locked.what, self.locked.kind)


def _at_port(
    question: CallQuestion, host: bytes, parent: int | None
) -> LocalServer | None:
    """In a thread: describe a port, unless the task or its node listens there."""
    port = int(question.words[1])
    found = listeners.listeners_at(question.kind, host, port)
    if _are_own(found, parent):
        return None
    request = {"protocol": question.kind, "address": host.hex(), "port": port}
    shown = socket.inet_ntoa(host) if len(host) == 4 else "[::1]"
    return LocalServer({**request, "path": "/"}, f"{shown}:{port}", bool(found))


def _at_abstract_name(name: bytes, parent: int | None) -> LocalServer | None:
    found = listeners.listeners_named(name)
    if _are_own(found, parent):
        return None
    request: Head = {"protocol": "abstract", "address": name.hex(), "path": "/"}
    shown = name.replace(b"\0", b"@").decode("utf-8", "replace")
    return LocalServer(request, shown, bool(found))


def _asks_for_node(record: Record) -> bool:
    submitter = record.needs.submitter
    if submitter is None or submitter.is_for_one_machine:
        return True
    return asks_for_nodes_programs(record.needs, submitter)


def _are_own(inodes: set[int], parent: int | None) -> bool:
    """Return whether this node, or the task below a parent, has one of some sockets."""
    if not inodes:
        return False
    task = ProcessTable([parent]).of_task(parent, -1) if parent else []
    pids = [os.getpid(), *(process.pid for process in task)]
    return not inodes.isdisjoint(listeners.sockets_of(pids))
