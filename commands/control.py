"""The control port, through which everything on this machine talks to its node.

    leoronic_why 1-  --- TCP on loopback --->  Connection  --->  why(call)

The file `control` in the state directory names the port, a secret token and the node's
pid. A request is a series of fields, each ended by a NUL: the token, argc, the caller's
directory, its terminal's columns, its description (caller.py), and then argc words,
which are the verb and its arguments. The answer is a series of lines:

    L text      a line for stdout
    E text      a line for stderr
    O n, R n    n raw bytes follow, for stdout or stderr
    P text      the progress line, redrawn on stderr; an empty one clears it
    N text      a note to print if the user interrupts the call
    B address   a page to open in the browser; only if leoronic__display is set
    I, F, V...  a question, which the client replies to (caller.py)
    T words     the node restarts; call these words once it is back (bookmark.py)
    X code      the exit code. An answer without it was cut short

While the node restarts for an update, the file is named `restarting`, and shells wait.

A client without the token is dropped before anything is parsed. A ghost answers the
verbs that concern its own machine, and passes the others to its clairvoyant through a
stream that carries the same bytes in both directions.
"""

from __future__ import annotations

import os
import socket
from contextlib import closing, suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from commands import remote_functions, verbs
from commands.port import bookmark, usage
from commands.port.call import Call, CallContext, Verb
from commands.port.channel import Channel, Detach, UnsentAnswer, WholeParts
from commands.port.connection import Connection
from commands.port.errors import NoComrade, Unreachable, UsageError
from commands.port.role import Role
from commands.port.wording import quoted
from leoronic.shared.tree import view_root
from node.futures import NEVER, LoopFuture, spawn
from node.links.services import Service
from node.links.streams import UNREACHABLE, Stream
from node.update import is_trial

if TYPE_CHECKING:
    from cluster.ghostcore import GhostCore

# Tells leoronic_utilities which protocol this node speaks. It is part of the token
# because released clients expect exactly three lines in the control file.
TOKEN_PREFIX = "v3"
STRANGERS_MAX = 256  # clients that have shown no token yet; a process has 1024 files
LISTEN_BACKLOG = 128
CHUNK_BYTES = 256 << 10  # read from or written to a socket at once
ATTACH_POLL_S = 0.05  # while a ghost waits for a new clairvoyant's first answer


class Control(CallContext):
    """Accepts calls from this machine and from ghosts, and finds their verbs."""

    def __init__(
        self, role: Role, verbs: dict[str, Verb], is_ghosts: bool = False
    ) -> None:
        super().__init__(role, verbs)
        self.token = (TOKEN_PREFIX + os.urandom(16).hex()).encode("ascii")
        self.clients: dict[SocketClient | GhostClient, None] = {}  # oldest first
        self.is_ghosts = is_ghosts
        self._path = self._restart_path = ""
        self._is_leaving = False
        self._others_due = 0.0  # after an update: until when other nodes may return
        self._listener: socket.socket | None = None

    def open(self, home: str) -> None:
        """Listen, and write the control file through which clients find this node."""
        remote_functions.install(self.role)
        listener = self._listener = socket.socket()
        listener.bind(("127.0.0.1", 0))
        listener.listen(LISTEN_BACKLOG)
        listener.setblocking(False)
        self.role.loop.watch(listener.fileno(), partial(self._accept, listener))
        lines = (listener.getsockname()[1], self.token.decode(), os.getpid())
        self._path = os.path.join(home, "control")
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
        with open(os.open(self._path + ".new", flags, 0o600), "w") as file:
            file.writelines(f"{line}\n" for line in lines)
        os.replace(self._path + ".new", self._path)
        self._restart_path = os.path.join(home, "restarting")
        with suppress(OSError, ValueError), open(self._restart_path) as file:
            os.unlink(self._restart_path)
            self._others_due = self.role.loop.clock() + bookmark.RETURN_S
            for shell, *keys in map(str.split, list(file)[len(lines) :]):
                self.added_by(shell).update(keys)

    def leave(self) -> None:
        """Before a restart: have new calls wait, and waiting calls attach again."""
        self._is_leaving = True
        with suppress(OSError):
            os.replace(self._path, self._restart_path)

    def release_calls_of(self, ghost: str) -> None:
        """Have the calls attach again that a ghost has passed on, as it restarts."""
        for client in self.clients:
            call = client.connection.call
            client.connection.is_leaving |= call is not None and call.ghost == ghost

    def _accept(self, listener: socket.socket) -> None:
        try:
            sock, _ = listener.accept()
        except OSError:
            return
        client = SocketClient(self, sock)
        client.on_readable()  # The request has usually arrived, which saves a turn.
        strangers = [each for each in self.clients if not each.connection.has_token]
        if len(strangers) > STRANGERS_MAX:
            strangers[0].close()

    async def serve(self, stream: Stream) -> None:
        """Answer a call that a ghost has passed on."""
        with closing(GhostClient(self, stream)) as client:
            await client.receive()

    def connect(self, ghost: str = "", detach: Detach | None = None) -> Connection:
        """Return a new connection, which waits for a request."""
        channel = Channel(UnsentAnswer(self.role.loop.call_soon), ghost, detach)
        return Connection(self, self.token, self._dispatch, channel)

    async def _dispatch(self, connection: Connection, call: Call) -> int | None:
        respeller = call.caller.respeller
        respeller.begin(verbs.NAMES, verbs.stdout_of(call.name), call.args)
        if is_trial() and call.name != "get_tags":
            raise Unreachable("nothing was done: the node is being updated. Try again")
        if not call.ghost and view_root(call.cwd):  # A ghost does this by itself.
            self.role.sandbox.on_call_from(view_root(call.cwd))
        if self.is_ghosts and not verbs.is_local(call.name, call.args):
            await self._await_comrade(call)
            await _pass_on(connection, call)
            return None
        await verbs.load_late(call, call.name)
        if call.name not in self.verbs:
            raise UsageError(
                f"the running node is too old to know {quoted(call.name)}. "
                "Restart it: leoronic_stop; bash leoronic"
            )
        verb = self.verbs[call.name]
        if call.args in (["--help"], ["-h"]):
            call.raw(
                os.fsencode(usage.spelled(usage.text_of(verb), respeller.spelling))
            )
            return None
        return await verb(call)

    async def _await_comrade(self, call: Call) -> None:
        """Wait while this ghost is attaching, or its comrade may be restarting."""
        core = cast("GhostCore", self.role.core)
        is_resumed = call.name == bookmark.VERB
        due = core.now + bookmark.RETURN_S if is_resumed else self._others_due
        while not core.clairvoyant:
            if not (core.peer or core.choice.is_moving or core.now < due):
                return
            await call.sleep(ATTACH_POLL_S)

    def flush(self) -> None:
        """Send what verbs have printed during this turn of the event loop."""
        for client in list(self.clients):
            if self._is_leaving or client.connection.is_leaving:
                client.connection.release()
            outbox = client.connection.outbox
            if len(outbox) or outbox.is_ended:
                client.flush()

    def close(self) -> None:
        """Stop listening, answer those who wait for the stop, and drop all clients."""
        # The file goes first: a client that hears of the stop may call again at once.
        with suppress(OSError):
            os.unlink(self._path)
        if self._is_leaving:
            with suppress(OSError), open(self._restart_path, "a") as file:
                for shell, keys in self._unwaited.items():
                    print(shell, *keys, file=file)
        if self._listener is not None:
            self._listener.close()
        self.stopped.set()
        self.flush()
        for client in list(self.clients):
            client.close()


class SocketClient:
    """Moves a connection's bytes through a socket on this machine."""

    is_expendable = True  # After a bug, the event loop closes this and carries on.

    def __init__(self, control: Control, sock: socket.socket) -> None:
        self.connection = control.connect(detach=self._detach)
        self.connection.inbox.on_room = self._watch
        self._control = control
        self._sock = sock
        control.clients[self] = None
        sock.setblocking(False)
        # A question and its reply are small writes, which must not wait for an ACK.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._watch()

    @property
    def _is_open(self) -> bool:
        return self in self._control.clients

    def _watch(self) -> None:
        if not self._is_open:
            return
        loop = self._control.role.loop
        descriptor = self._sock.fileno()
        if self.connection.inbox.is_full:
            loop.unwatch(descriptor)
        else:
            on_writable = self.flush if len(self.connection.outbox) else None
            loop.watch(descriptor, self.on_readable, on_writable)

    def on_readable(self) -> None:
        """Read the request or a reply, or notice that the client has gone."""
        if not self._is_open:
            return
        try:
            data = self._sock.recv(CHUNK_BYTES)
            if data:
                # Bash cannot turn off Nagle's algorithm, so it waits for this ACK.
                self._sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
                self.connection.feed(data)
                self._watch()
            else:
                self.close()
        except BlockingIOError:
            pass
        except (OSError, ValueError):
            self.close()

    def flush(self) -> None:
        """Send as much as the socket takes, and close it after the answer's end."""
        outbox = self.connection.outbox
        try:
            while len(outbox):
                outbox.consume(self._sock.send(outbox.peek(CHUNK_BYTES)))
        except BlockingIOError:
            pass
        except OSError:
            self.close()
        if outbox.is_ended and not len(outbox):
            self.close()
        self._watch()

    def _detach(self) -> socket.socket:
        sock = self._sock.dup()
        self.close()
        return sock

    def close(self) -> None:
        """Drop the client and cancel its verb."""
        if self._is_open:
            del self._control.clients[self]
            self._control.role.loop.unwatch(self._sock.fileno())
            self._sock.close()
            self.connection.close()


class GhostClient:
    """Moves a connection's bytes through a stream from the caller's ghost."""

    def __init__(self, control: Control, stream: Stream) -> None:
        self.connection = control.connect(ghost=stream.to)
        self.connection.inbox.on_room = self._resume
        self.connection.feed(control.token + b"\0")  # The link has proved the cookie.
        self._control = control
        self._stream = stream
        self._room: LoopFuture[None] = LoopFuture()
        self._is_sending = self._is_sent = False
        stream.patience = NEVER
        control.clients[self] = None

    async def receive(self) -> None:
        """Pass on what the caller sends, until the answer ends or the caller goes."""
        while True:
            data = await self._stream.read()
            if not data:
                return
            if not self.connection.outbox.is_ended:
                self.connection.feed(data)
            if self.connection.inbox.is_full and not self.connection.outbox.is_ended:
                self._room = LoopFuture()
                await self._room

    def _resume(self) -> None:
        self._control.role.loop.call_soon(self._room.settle)

    def flush(self) -> None:
        """Send the next part of the answer, unless the last one is still waiting."""
        outbox = self.connection.outbox
        if self._is_sending or self._is_sent:
            return
        if outbox.is_ended:
            self._is_sent = True
            self._stream.end(outbox.take())
            self._resume()
        elif len(outbox):
            self._is_sending = True
            self._stream.write(outbox.take(), self._on_sent)

    def _on_sent(self) -> None:
        self._is_sending = False
        self.flush()

    def close(self) -> None:
        """Drop the client and cancel its verb."""
        self._control.clients.pop(self, None)
        self.connection.close()


async def _pass_on(connection: Connection, call: Call) -> None:
    """Let this ghost's clairvoyant answer a call."""
    if call.caller.has_variables:
        from commands.software.shell_variables import shell_variables

        await shell_variables(call)  # The clairvoyant must not ask for the secret ones.
    with closing(call.role.streams.open("", Service.CALL, NEVER)) as stream:
        upload = spawn(_upload(connection, connection.encode_request(call), stream))
        parts = WholeParts()
        try:
            data = await stream.read()
            if call.name == bookmark.VERB and not data and stream.error != UNREACHABLE:
                raise bookmark.ReattachNeeded(" ".join([call.name, *call.args]))
            while data:
                connection.outbox.put_encoded(parts.feed(data))
                await call.wait_for_room()
                data = await stream.read()
        finally:
            upload.cancel()
    if stream.error == UNREACHABLE:
        raise NoComrade(call.role.failed_dials())
    if stream.error:
        raise Unreachable(
            "the link to the comrade broke, so the command may or may not have taken "
            "effect. Check with: leoronic_get_queue"
        )
    connection.outbox.is_ended = True  # The clairvoyant has sent the exit code.


async def _upload(connection: Connection, request: bytes, stream: Stream) -> None:
    """Send the request to the clairvoyant, and then the caller's replies."""
    data = request
    while True:
        sent: LoopFuture[None] = LoopFuture()
        stream.write(data, sent.settle)
        await sent
        data = await connection.inbox.read()
