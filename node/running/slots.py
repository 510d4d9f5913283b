"""The node's end of a parent process (parent.py), which runs one task at a time."""

from __future__ import annotations

import marshal
import os
import socket
import struct
import sys
from typing import Callable, Mapping, Sequence

from node.futures import LoopFuture
from node.loop import Loop
from node.running import processes
from node.running.interfaces import Prepared
from records.compat import NamedTuple

LENGTH, DESCRIPTORS = struct.Struct("I"), struct.Struct("2i")  # as in parent.py
MARSHAL_VERSION = 4  # every Python since 3.4 reads it
READ_BYTES = 4096
CODEC = sys.getfilesystemencoding(), sys.getfilesystemencodeerrors()  # as in fsencode

# The source arrives over the socket, so that a running node does not depend on its
# folder, which may be replaced by another version or lie on a server that hangs.
BOOTSTRAP = "import os; exec(os.read(0, 1 << 16))"
with open(os.path.join(os.path.dirname(__file__), "parent.py"), "rb") as _file:
    SOURCE = _file.read()


class Inherited(NamedTuple):
    """What every task of this node starts with."""

    environ: Mapping[str, str]
    bash: str  # paths; ionice is "" if there is none
    ionice: str
    nice: int
    umask: int


class Slot:
    """One parent process. Its replies go to `on_reply`, split into kind and rest."""

    def __init__(self, loop: Loop, inherited: Inherited, mark: int) -> None:
        """Start the process; raise OSError if that is impossible."""
        self.mark = mark
        self.ready: LoopFuture[None] = LoopFuture()
        self.is_reaper = False  # it reports when a task's last process is gone
        self.server = 0  # the pid of the view's server that it is bound to, if any
        self.is_open = True
        self.is_killed = False  # It may die at any moment, so it gets no more tasks.
        self.on_reply: Callable[[str, str], None] | None = None
        self._loop = loop
        self._received = self._unsent = b""
        self._socket, theirs = socket.socketpair()
        settings = (inherited.bash, inherited.ionice, mark, inherited.nice)
        argv = [sys.executable, "-ISX", "utf8", "-c", BOOTSTRAP, "leoronic-parent"]
        argv += map(str, (*settings, inherited.umask))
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

    def suits(self, server: int) -> bool:
        """Return whether it can start a task in this server's view; 0: in none."""
        return self.server in (0, server)

    def launch(self, task: Prepared, outputs: Sequence[int]) -> None:
        """Ask for a task to be started, with these descriptors as stdout and stderr."""
        variables = {
            name.encode(*CODEC): None if text is None else text.encode(*CODEC)
            for name, text in task.variables.items()
        }
        fields = os.fsencode(task.command), task.directory, task.stdin, variables
        view = None
        if task.view is not None:
            view, self.server = task.view[:4], task.view.server
        request = marshal.dumps((*fields, task.umask, view), MARSHAL_VERSION)
        request = LENGTH.pack(len(request)) + request
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, DESCRIPTORS.pack(*outputs)
        self._unsent = request[self._socket.sendmsg([request], [rights]) :]
        if self._unsent:
            self._loop.watch(self._socket.fileno(), self.receive, self._send_rest)

    def _send_rest(self) -> None:
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            return
        except OSError:
            return self.close()
        if not self._unsent:
            self._loop.watch(self._socket.fileno(), self.receive)

    def receive(self) -> None:
        """Handle the replies that have arrived."""
        try:
            data = self._socket.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:  # SIGCHLD tells how it ended.
            return self.close()
        *lines, self._received = (self._received + data).split(b"\n")
        for line in lines:
            self._dispatch(line.decode("utf-8", "replace"))

    def _dispatch(self, line: str) -> None:
        kind, _, rest = line.partition(" ")
        if kind == "ready":
            self.is_reaper = rest == "1"
            self.ready.resolve(None)
        elif kind not in ("refused", "unmounted", "signal", "exited", "gone"):
            self._loop.log("the parent process of tasks said: " + line)
        elif self.on_reply is not None:
            self.on_reply(kind, rest)

    def close(self) -> None:
        """Make the process kill whatever is below it, and exit."""
        if self.is_open:
            self.is_open = False
            self._loop.unwatch(self._socket.fileno())
            self._socket.close()
