"""The node's end of a parent process (parent.py), which runs one task at a time."""

from __future__ import annotations

import marshal
import os
import re
import socket
import struct
import sys
from contextlib import suppress
from typing import Callable, Container, Mapping, Sequence

from node import program
from node.futures import LoopFuture
from node.kernel import processes
from node.loop import NO_NEWS, Loop
from node.running.interfaces import UNBOUND, PreparedRun, SlotBinding
from node.running.sigill_detector import SigillDetector
from records.compat import NamedTuple

LENGTH, DESCRIPTORS = struct.Struct("I"), struct.Struct("2i")  # as in parent.py
MARSHAL_VERSION = 4  # every Python since 3.4 reads it
READ_BYTES = 1 << 16
REPLIES = "refused unmounted unrenamed unlinked interrupted breach disturbed".split()
REPLIES += "asks sign opened wrote read watch signal exited gone".split()
PLAIN_WORDS = re.compile(r"[-+,./0-9:=@A-Z_a-z ]+")  # Bash gives these no meaning.
CODEC = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()  # as in fsencode

# The source arrives over the socket, so that a running node does not depend on its
# folder, which may be replaced by another version or lie on a server that hangs.
BOOTSTRAP = "import os; exec(os.read(0, 1 << 16))"
SOURCE = program.source_of("node/kernel/parent.py").encode()
WATCHING = program.modules_of("node/kernel/inotify.py")


class InheritedState(NamedTuple):
    """What every task of this node starts with."""

    environ: Mapping[str, str]
    bash: str  # paths; ionice is "" if there is none
    ionice: str
    nice: int
    umask: int


class QuickEnd(NamedTuple):
    """A task of a batch that has ended without incident."""

    exit: int
    cpu_s: float
    peak_bytes: int
    at: float  # its start, by the wall clock
    took_s: float
    folder: str  # see FinishedRun
    out: bytes
    err: bytes


class Slot:
    """One parent process. Its replies go to `on_reply`, split into kind and rest."""

    def __init__(self, loop: Loop, inherited: InheritedState, mark: int) -> None:
        """Start the process; raise OSError if that is impossible."""
        self.mark = mark
        self.ready: LoopFuture[None] = LoopFuture()
        self.is_reaper = False  # it reports when a task's last process is gone
        self.binding = UNBOUND
        # Once set, this stays for the life of the process.
        self.sigill_detector: SigillDetector | None = None
        self.is_open = True
        self.is_killed = False  # It may die at any moment, so it gets no more tasks.
        self.on_reply: Callable[[str, str], None] | None = None
        self.quick_ends: list[QuickEnd] = []  # of the latest batch
        self._leash = -1  # the pipe whose closing ends that batch; see parent.py
        self._pipes: list[int] = []  # descriptors that came with the latest reply
        self._loop = loop
        self._received = self._unsent = b""
        self._socket, theirs = socket.socketpair()
        argv = [sys.executable, "-ISX", "utf8", "-c", BOOTSTRAP, "leoronic-parent"]
        argv += [inherited.bash, inherited.ionice]
        argv += map(str, (mark, inherited.nice, inherited.umask))
        try:
            with theirs:
                self._socket.sendall(SOURCE)
                fds = [theirs.fileno()] * 3  # A traceback reaches the node's log.
                self.pid = processes.spawn(argv[0], argv, inherited.environ, fds)
        except OSError:
            self._socket.close()
            raise
        self._socket.setblocking(False)
        loop.watch(self._socket.fileno(), self.receive)

    def suits(self, binding: SlotBinding, is_traced: bool) -> bool:
        """Return whether it can start a task in such a view, or in none."""
        return self.binding in (UNBOUND, binding) and (
            is_traced or self.sigill_detector is None
        )

    def launch(
        self,
        task: PreparedRun,
        own: Sequence[Mapping[str, str]],
        outputs: Sequence[int],
        is_merged: bool = False,
    ) -> None:
        """Ask for a task to be started, with these descriptors as stdout and stderr.

        `own` has further variables: for the task, and for each of its followers.
        """
        commands = (task.command, *task.followers)
        tools = task.tools if len(own) > 1 else ()
        inputs = task.inputs or [[]] * len(own)
        tasks = [
            (os.fsencode(line), _encoded(variables), _is_plain(line, tools), paths)
            for line, variables, paths in zip(commands, own, inputs)
        ]
        fields = tasks, task.directory, task.stdin, _encoded(task.variables), task.umask
        view = batch = None
        if task.view is not None:
            sealing = task.view.sealing
            seal = None if sealing is None else (sealing.modules, sealing.plan)
            view = *task.view[:6], seal  # marshal accepts only plain tuples.
            if task.followers:
                batch = is_merged, *task.view.undoing
        self.quick_ends = []
        self.binding = self.binding if task.binding == UNBOUND else task.binding
        watching = WATCHING if any(inputs) or (task.view and task.view.watched) else []
        request = marshal.dumps(
            (*fields, watching, list(task.copy_filter), view, batch), MARSHAL_VERSION
        )
        request = LENGTH.pack(len(request)) + request
        fds = [task.stdin, *outputs] if isinstance(task.stdin, int) else outputs
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack(f"{len(fds)}i", *fds)
        self._unsent = request[self._socket.sendmsg([request], [rights]) :]
        if self._unsent:
            self._loop.watch(self._socket.fileno(), self.receive, self._send_rest)

    def launch_batch(
        self, task: PreparedRun, own: Sequence[Mapping[str, str]], is_merged: bool
    ) -> None:
        """Ask for a task and its followers to be run, until `cut`."""
        theirs, self._leash = os.pipe()
        try:
            self.launch(task, own, [theirs, theirs], is_merged)
        finally:
            os.close(theirs)

    def cut(self) -> None:
        """Let no further task of the batch start, except one that is just starting."""
        if self._leash >= 0:
            os.close(self._leash)
        self._leash = -1

    def take_pipes(self) -> list[int]:
        """Return the descriptors of the reply `watch` or `asks`, to be closed."""
        pipes = self._pipes
        self._pipes = []
        return pipes

    def _send_rest(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            return
        except OSError:
            return self.close()
        if not self._unsent:
            self._loop.watch(self._socket.fileno(), self.receive)

    def receive(self) -> object:
        """Handle the replies that have arrived."""
        space = socket.CMSG_SPACE(DESCRIPTORS.size)
        try:
            data, rights, _, _ = self._socket.recvmsg(
                READ_BYTES, space, socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return NO_NEWS
        except OSError:
            data = b""
            rights = []
        for _, _, numbers in rights:
            self._pipes += memoryview(numbers).cast("i")
        if not data:  # SIGCHLD tells how it ended.
            self.close()
        *lines, self._received = (self._received + data).split(b"\n")
        has_news = not data
        for line in lines:
            if line.startswith(b"quick "):
                self.quick_ends.append(_quick_end(line.decode()))
            else:
                self._dispatch(line.decode("utf-8", "replace"))
                has_news |= not line.startswith((b"wrote", b"read "))
        return None if has_news else NO_NEWS

    def drain(self) -> None:
        """Handle the last replies of a process that has ended."""
        with suppress(OSError):
            while self.is_open and self._socket.recv(1, socket.MSG_PEEK):
                self.receive()

    def _dispatch(self, line: str) -> None:
        kind, _, rest = line.partition(" ")
        if kind == "ready":
            self.is_reaper = rest == "1"
            self.ready.resolve(None)
        elif kind not in REPLIES:
            self._loop.log("the parent process of tasks said: " + line)
        elif self.on_reply is not None:
            self.on_reply(kind, rest)

    def close(self) -> None:
        """Make the process kill whatever is below it, and exit."""
        if self.is_open:
            self.is_open = False
            self._loop.unwatch(self._socket.fileno())
            self._socket.close()
            self.cut()
            for fd in self.take_pipes():
                os.close(fd)


def _encoded(variables: Mapping[str, str | None]) -> dict[bytes, bytes | None]:
    return {
        name.encode(*CODEC): None if text is None else text.encode(*CODEC)
        for name, text in variables.items()
    }


def _is_plain(command: str, tools: Container[str]) -> bool:
    """Return whether bash would do nothing but execute a well-known tool.

    Starting that directly, as make does, saves a third of a short task's time. None of
    those tools reads the variables that bash would add.
    """
    is_tool = command.partition(" ")[0] in tools
    return is_tool and PLAIN_WORDS.fullmatch(command) is not None


def _quick_end(line: str) -> QuickEnd:
    _, status, cpu_s, peak, at, took_s, folder, out, err = line.split(" ")
    return QuickEnd(
        exit=os.WEXITSTATUS(int(status)),
        cpu_s=float(cpu_s),
        peak_bytes=int(peak),
        at=float(at),
        took_s=float(took_s),
        folder=folder,
        out=bytes.fromhex(out),
        err=bytes.fromhex(err),
    )
