"""On a node: a warm worker, which runs batches of calls until its script lets it go.

The node joins the worker's socket to the script's (pool_join.py). The main
thread runs calls. A second thread keeps a slow call from holding up the rest of its
batch: it sends the results so far, and hands back the calls that have not started.
"""

from __future__ import annotations

import os
import pickle
import select
import socket
import sys
import threading
import time
from collections import OrderedDict, deque
from typing import Callable, NoReturn

from .. import restore
from ..messages import (
    LENGTH,
    LINK_LOST,
    ON_BORROWED,
    Batch,
    BlobAt,
    Broken,
    Hello,
    Need,
    NewFile,
    Outdated,
    Plan,
    Ready,
    Request,
    Result,
    Unfit,
    WantBlob,
    digest_of,
    encode,
)
from ..shared import control
from .observers import open_scratch
from .own_reading import unobserved
from .runner import InitializerError, Runner, UnfitError
from .surroundings import DIRECT, Surroundings

REPORT_MS = 150  # how often a batch that is still running is reported on
HAND_BACK_S = 0.25  # a batch is meant to take less; then others may be idle
UNSENT_BYTES = 1 << 20  # of results, before they are sent without waiting
CACHED_BLOBS, CACHED_BYTES = 200, 1 << 30  # each is an open file without a name


class ScriptConnection:
    """Messages to and from the script. The process ends if the script is lost."""

    def __init__(self, sock: socket.socket, last_words: bytes = b"") -> None:
        self._last_words = last_words  # for its output, if the script is lost
        self.socket = sock
        self._file = sock.makefile("rb")
        self._task_output = os.dup(1)
        self._lock = threading.Lock()

    def send(self, message: object) -> None:
        """Send a message, from any thread."""
        try:
            with self._lock:
                self.socket.sendall(encode(message))
        except OSError:
            self.give_up()

    def receive(self) -> object:
        """Wait for the next message."""
        try:
            (size,) = LENGTH.unpack(self._read(LENGTH.size))
            return pickle.loads(self._read(size))
        except OSError:
            self.give_up()

    def _read(self, size: int) -> bytes:
        data = self._file.read(size)
        if len(data) < size:
            raise ConnectionError
        return data

    def give_up(self) -> NoReturn:
        """End at once, even in the middle of a call whose result nobody can receive."""
        os.write(self._task_output, self._last_words)
        os._exit(0)


class Blobs:
    """A worker's blobs. It shares large ones with the pool's workers on its node."""

    def __init__(self, connection: ScriptConnection) -> None:
        self.small: dict[str, bytes] = {}  # of the current batch
        self.folder = ""
        self._connection = connection
        self._files: OrderedDict[str, int] = OrderedDict()  # least recently used first

    def read(self, digest: str) -> bytes:
        """Return a blob, fetching it if necessary."""
        if digest in self.small:
            return self.small[digest]
        if digest not in self._files:
            return self._fetch(digest)
        self._files.move_to_end(digest)
        with open(self._files[digest], "rb", closefd=False) as file:
            file.seek(0)
            return file.read()

    def _fetch(self, digest: str) -> bytes:
        self._connection.send(WantBlob(digest, may_share=True))
        answer = self._connection.receive()
        if isinstance(answer, BlobAt):
            data = self._open_neighbours(answer)
            if data is not None:
                return data
            self._connection.send(WantBlob(digest, may_share=False))
            answer = self._connection.receive()
        assert isinstance(answer, bytes)
        path = ""
        try:
            with unobserved():
                descriptor = open_scratch(self.folder)
            with open(descriptor, "wb") as file:
                file.write(answer)
                file.flush()
                path = self._keep(digest, os.dup(descriptor))
        except OSError:
            pass  # The disk is full, so the blob is fetched again when it is needed.
        self._connection.send(BlobAt(digest, path))
        return answer

    def _open_neighbours(self, place: BlobAt) -> bytes | None:
        try:
            with open(place.path, "rb", opener=_open_without_waiting) as file:
                data = file.read() if os.path.isfile(place.path) else b""
                # The neighbour may have dropped it, and reused the descriptor.
                if digest_of(data) != place.digest:
                    return None
                self._keep(place.digest, os.dup(file.fileno()))
                return data
        except OSError:
            return None

    def _keep(self, digest: str, descriptor: int) -> str:
        self._files[digest] = descriptor
        size = sum(os.fstat(one).st_size for one in self._files.values())
        while len(self._files) > (CACHED_BLOBS if size <= CACHED_BYTES else 1):
            _, oldest = self._files.popitem(last=False)
            size -= os.fstat(oldest).st_size
            os.close(oldest)
        return f"/proc/{os.getpid()}/fd/{descriptor}"


def _open_without_waiting(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK)


class WarmWorker:
    """Runs the batches that arrive on a connection."""

    def __init__(
        self,
        connection: ScriptConnection,
        plan: Plan,
        here: Surroundings,
        problem: str = "",
        start: Callable[[], object] | None = None,
    ) -> None:
        self._connection = connection
        self._plan = plan
        self._has_copies = here.has_copies
        self._blobs = Blobs(connection)
        self._runner = Runner(plan, here, self._blobs.read, problem, start)
        restore.context.give_up = self._give_up
        self._blobs.folder = here.scratch
        self._lock = threading.Lock()  # for the next three, and the order of reports
        self._waiting: deque[Request] = deque()
        self._results: list[Result] = []
        self._began: float | None = None  # when the current batch did

    def serve(self) -> int:
        """Run batches until an empty one arrives."""
        threading.Thread(target=self._supervise, daemon=True).start()
        while True:
            batch = self._connection.receive()
            assert isinstance(batch, Batch)
            if not batch.requests:
                return 0
            self._blobs.small = {**self._plan.blobs, **batch.blobs}
            if batch.updates is not None and self._has_copies:
                self._update(batch.updates)
            with self._lock:
                self._waiting.extend(batch.requests[1:])
                self._began = time.monotonic()
            last: object = None
            try:
                last = self._run_batch(batch)
            except UnfitError as problem:
                last = Unfit("", os.environ.get("LEORONIC_NODE", ""), str(problem))
            except InitializerError as problem:
                last = Broken(str(problem))
            with self._lock:
                self._began = None
                self._report(hands_back=True)
            if last is not None:
                self._connection.send(last)

    def _update(self, updates: list[NewFile]) -> None:
        try:
            self._runner.watch.start_anew(updates)
        except (OSError, ValueError):
            self._connection.send(Outdated())
            self._connection.receive()  # until the script ends this process

    def _give_up(self, need: Need, why: str) -> None:
        """Send the finished results, then the need, and wait to be ended."""
        with self._lock:
            if self._began is None:  # No call is concerned.
                return
            self._report(hands_back=True)
            self._runner.watch.note_need(need, why)
            self._report(hands_back=True)
        threading.Event().wait()

    def _run_batch(self, batch: Batch) -> Ready | None:
        request = batch.requests[0]
        unsent_bytes = 0
        if batch.is_rehearsal:
            self._runner.rehearse(request)
            spaces = (
                getattr(each, "__dict__", {}) for each in list(sys.modules.values())
            )
            files = [space["__cached__"] for space in spaces if space.get("__cached__")]
            return Ready(self._runner.setup_seconds, os.getsid(0), files)
        while True:
            result = self._runner.run(request)
            with self._lock:
                self._results.append(result)
                unsent_bytes += len(result.data)
                if not self._waiting:
                    self._began = None
                    return None
                if unsent_bytes > UNSENT_BYTES:
                    self._report(hands_back=False)
                    unsent_bytes = 0
                request = self._waiting.popleft()

    def _report(self, hands_back: bool) -> None:
        results = self._results
        self._results = []
        returned = tuple(request.id for request in self._waiting) if hands_back else ()
        if hands_back:
            self._waiting.clear()
        report = self._runner.report(results, self._began is None)
        has_printed = report.stdout or report.stderr or report.logged
        if results or returned or has_printed or report.seen:
            self._connection.send(report._replace(returned=returned))

    def _supervise(self) -> None:
        hangups = select.poll()
        hangups.register(self._connection.socket, select.POLLRDHUP)
        while True:
            is_lost = bool(hangups.poll(REPORT_MS))
            with self._lock:
                if self._began is not None and is_lost:
                    self._connection.give_up()
                if self._began is not None:
                    self._report(time.monotonic() > self._began + HAND_BACK_S)
            if is_lost:  # The main thread will notice, unless it is ending anyway.
                time.sleep(REPORT_MS / 1000)


def serve_from_node(plan: Plan, here: Surroundings, problem: str) -> int:
    """Reach the script through this node, and work for it."""
    if "LEORONIC_BORROWED" in os.environ:  # It has joined since this task was added.
        os.write(1, ON_BORROWED)
        return 0
    task = os.environ["LEORONIC_TASK_ID"]
    run = os.environ["LEORONIC_RUN"]
    sock = control.connect("pool_join", plan.script_node, task, *[run] * bool(here.way))
    control.await_joined(sock)
    connection = ScriptConnection(sock, LINK_LOST)
    connection.send(Hello(run, os.environ["LEORONIC_NODE"]))
    return WarmWorker(connection, plan, here, problem).serve()


def serve_locally(descriptor: int, start: Callable[[], object] | None = None) -> int:
    """Work for a script whose child this is. It sends the plan first."""
    os.set_inheritable(descriptor, False)
    sock = socket.socket(fileno=descriptor)
    sock.setblocking(True)
    connection = ScriptConnection(sock)
    plan = connection.receive()
    assert isinstance(plan, Plan)
    import tempfile

    here = Surroundings(plan.origin, DIRECT)
    here.scratch = tempfile.gettempdir()
    os.environ.setdefault("LEORONIC_NODE", plan.script_node)
    return WarmWorker(connection, plan, here, start=start).serve()
