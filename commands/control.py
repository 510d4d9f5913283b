"""The control port: a utility's call comes in, its verb answers, whatever it waits for.

    leoronic_why 1-  --TCP on loopback-->  Call  -->  why(call)

A request is token, argc, cwd, columns and caller, then argc words: the verb and its
arguments; each ended by a NUL. `caller` is the digits of 0, 1, 2 that are terminals,
what tells one shell from another, and its lines. The answer is lines:

    E text          a line for stderr
    L text          a line for stdout (no fork needed in the shell)
    P text          progress, to be redrawn on stderr; an empty one clears it
    O n             n raw bytes for stdout follow (at the cost of a fork)
    R n             the same for stderr
    X code          the end. An answer without it was cut short: exit 3

A *verb* is a generator; its docstring is its --help. It yields what it waits for: a
function that is given `then`, and calls that with the answer, now or later.

    acked = yield core.sync                         the core: `then` is the ticket
    data = yield call.aside(job)                    what may block: a user's directory
    yield call.change(deadline)                     the queue has changed, or it is time
    yield call.room                                 others have a turn; the client reads
    yield from call.turn()                          the same, if it has worked for long

Invariants. No verb holds up the loop: long work yields `call.turn()`. A client that
doesn't read costs a bounded buffer; one that goes away ends its verb, and what was
asked of the core goes on. Who has no token is dropped before anything is parsed.

Where only a ghost is, it passes what it can't answer itself on to its clairvoyant: the
call and its answer are the two directions of a stream (`pass_on`, `Control.serve`).
"""

from __future__ import annotations

import os
import re
import socket
from _operator import _compare_digest  # hmac's, without OpenSSL's 3.5 MiB
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, Callable, Generator, Iterable, Mapping, Sequence

from node.loop import NEVER, Event, Start, Then, follow, printable, traced
from node.settings import format_size, parse_duration
from node.streams import UNREACHABLE, Stream

if TYPE_CHECKING:
    from cluster.core import Core as Core
else:
    Core = Any  # A ghost has no memory for what only a comrade needs.

REQUEST_BYTES_MAX = 256 << 20  # a list of a million long lines
STRANGERS_MAX = 256  # that have shown no token yet; a process may open 1024 files
HEAD_FIELDS = 4  # argc, cwd, columns, caller
RECEIVED_BYTES = 65536  # read from or written to a client at once
OUT_BYTES_MAX = 1 << 20  # then the verb waits until the client has read half of it
PIECE_BYTES = 1 << 20  # of a long answer: each costs the shell a fork
TURN_S = 0.02  # a verb works for so long before others have a turn
SHELLS_MAX, ADDED_MAX = 100, 100000  # that are known to have added tasks; tasks of each
ANSWER_S = 0.05  # a new clairvoyant's
SAID_CHARS, QUOTED_CHARS = 1000, 200  # of a message; of what a user wrote, in one
DURATION = parse_duration, "Write seconds, or 90s, 10m, 1h30m"  # for `checked`
# Up to some hundred bytes a shell reads one by one sooner than it forks; only what any
# bash prints as it is, in whole lines.
SHORT_TEXT = re.compile(rb"(?=.{1,600}\Z)(?:[\t -~]*\n)+", re.DOTALL)
# What concerns this very machine, or begins at it: a ghost answers it. The last three
# also concern others.
OWN = "add_tag del_tag get_tags get_all_files send_file doctor web".split()
OWN_ALONE = ("drain", "undrain", "stop")
NOBODY = "no comrade is reachable from here. Start one with: bash leoronic"

Steps = Generator[Start, Any, Any]  # `then` gets the answer, or None and an error
Verb = Callable[["Call"], Steps]


class Wrong(Exception):
    """The arguments are wrong; the text says what is wrong, and what to type."""

    code = 2


class No(Wrong):
    """The answer is no."""

    code = 1


class NoComrade(Wrong):
    """This is a ghost, and no comrade has it."""

    code = 3


class Call:
    """A client: its request as it arrives, its verb, its answer as it is made."""

    is_expendable = True  # a bug of ours costs this connection, not the node

    def __init__(self, control: Control, sock: socket.socket | None) -> None:
        """Without a socket, whoever made it feeds it, and takes what is in `out`."""
        self.control, self.sock = control, sock
        self.role = control.role  # comrade.py's or ghost.py's
        self.core: Core = self.role.core
        self.aside, self.change = self.role.loop.aside, control.changed.wait
        self.name = ""  # of the verb; '': the request isn't whole yet
        self.args: list[str] = []
        self.cwd = self.tty = self.shell = ""
        self.columns, self.lines = 80, 24  # of the terminal
        self.width = 0  # its columns if stdout is one
        self.out = bytearray()
        self.has_token = self.is_over = False
        self._is_drawn = False  # a progress line
        self._is_within = False  # a line that a task prints
        self.ghost = ""  # where the caller and FILES are, if they aren't here
        self.stream: Stream | None = None  # to there
        self._request = bytearray()
        self._verb: Steps | None = None
        self._when_read: Then | None = None
        control.calls[self] = None

    def on_readable(self) -> None:
        """Read the request; later, notice that the client is gone."""
        if self.sock is None:
            return  # It was closed since the selector told of it.
        try:
            data = self.sock.recv(RECEIVED_BYTES)
            if data and not self.name:
                self.feed(data)
        except BlockingIOError:
            return
        except (OSError, ValueError):
            data = b""
        if not data:
            self.close()

    def feed(self, data: bytes) -> None:
        """Take bytes; the verb begins once all are here. ValueError: none of ours."""
        self._request += data
        token = self.control.token + b"\0"
        if len(self._request) < len(token):
            return  # To refuse a wrong first byte would tell the right one.
        self.has_token = _compare_digest(bytes(self._request[: len(token)]), token)
        if not self.has_token or len(self._request) > REQUEST_BYTES_MAX:
            raise ValueError("no request of ours")
        if data[-1:] != b"\0":
            return  # Within a word: a long one isn't looked through each time.
        request = bytes(self._request[len(token) :])
        *fields, _ = os.fsdecode(request).split("\0")
        if len(fields) < HEAD_FIELDS or len(fields) < HEAD_FIELDS + int(fields[0]):
            return
        self._request.clear()
        _, self.cwd, columns, caller, self.name, *self.args = fields
        self.tty, self.shell, lines = (caller + "  ").split(" ")[:3]
        is_size = re.compile("[1-9][0-9]{0,5}").fullmatch
        self.columns = int(columns) if is_size(columns) else 80
        self.lines = int(lines) if is_size(lines) else 24
        self.width = self.columns if "1" in self.tty else 0
        is_own = self.name in OWN or (self.name in OWN_ALONE and not self.args)
        verb = self.control.verbs.get(self.name)
        if self.control.is_ghosts and not is_own:
            steps = pass_on(self, request)
        elif verb is None:
            self.err("this node's Leoronic is too old for that. Start it again")
            return self.end(2)
        else:
            is_help = self.args == ["--help"]
            steps = self.pour([help_of(verb)]) if is_help else verb(self)
        self._verb = self._serve(steps)
        follow(self._verb)

    def words(self, least: int, most: int, *options: str) -> tuple[Any, list[str]]:
        """Split the arguments into options, as getopt names them, and the others."""
        words: list[str] = []
        found, left = {}, iter(self.args)  # getopt copies them for each option.
        for word in left:
            name, equals, value = word[2:].partition("=")
            if word == "--":
                words += left
            elif word[:1] != "-" or word == "-":
                words.append(word)
            elif word[:2] == "--" and name + "=" in options:
                found[name] = value if equals else next(left, "")
            elif word[:2] == "--" and word[2:] in options:
                found[name] = ""
            else:
                raise self.misused(f"option {word} not recognized")
        if len(words) < least:
            raise self.misused("something is missing")
        if len(words) > most:
            raise self.misused(f"{quoted(words[most])} is one word too many")
        return found, words

    def misused(self, what: str) -> Wrong:
        """Say what is wrong with the arguments, and how the utility is called."""
        usage = help_of(self.control.verbs[self.name]).partition(":")[0]
        return Wrong(f"{what}. Type: " + usage.replace("\n", " "))

    def path(self, text: str) -> str:
        """Give a path as the caller means it, as this process opens it."""
        if not self.cwd and not text.startswith("/"):
            raise Wrong("the directory that you are in is gone. cd to another one")
        return os.path.join(self.cwd, text)

    def _serve(self, steps: Steps) -> Steps:
        """Carry a verb out, and end the answer."""
        try:
            code = (yield from steps) or 0
        except Wrong as problem:
            self.err(str(problem))
            code = problem.code
        except Exception:  # Our bug must cost one call, not the node.
            self.role.log.write(traced())
            self.err("this is a bug of Leoronic. See its log, and leoronic_get_queue")
            code = 1
        self.end(code)

    def room(self, then: Then) -> None:
        """Go on in the next turn of the loop, once the client has read enough."""
        if len(self.out) < OUT_BYTES_MAX:
            self.role.loop.call_soon(then)
        else:
            self._when_read = then

    def turn(self) -> Steps:
        """Let others have a turn, if the loop has waited for long."""
        if self.role.loop.clock() - self.core.now > TURN_S:
            yield self.room

    def tell(self, kind: str, text: str) -> None:
        """Add a line to the answer, as it is."""
        self.out += os.fsencode(f"{kind} {text}\n")

    def line(self, text: str) -> None:
        """Print a line on stdout, without what would disturb a terminal."""
        self.progress("")
        self.tell("L", printable(text))

    def err(self, text: str) -> None:
        """Print a message on stderr."""
        self.progress("")
        self.tell("E", "leoronic: " + cut(printable(text), SAID_CHARS))

    def progress(self, text: str) -> None:
        """Redraw the progress line, where stderr is a terminal and is read."""
        is_room = self._is_drawn if not text else not (self.out or self._is_within)
        if "2" in self.tty and is_room:
            self.tell("P", cut(printable(text), self.columns - 1))
            self._is_drawn = bool(text)

    def raw(self, data: bytes, kind: str = "O") -> None:
        """Print bytes on stdout, or stderr ("R")."""
        if not data:
            return
        self.progress("")
        self._is_within = data[-1:] != b"\n"
        if SHORT_TEXT.fullmatch(data):
            for line in data.decode("ascii").split("\n")[:-1]:
                self.tell("L" if kind == "O" else "E", line)
        else:
            self.tell(kind, str(len(data)))
            self.out += data

    def pour(self, texts: Iterable[str]) -> Steps:
        """Print many texts, no further ahead than the client reads."""
        held = bytearray()
        for text in texts:
            held += os.fsencode(text)
            if len(held) >= PIECE_BYTES:
                self.raw(bytes(held))
                held.clear()
                yield self.room
            yield from self.turn()
        self.raw(bytes(held))

    def end(self, code: int) -> None:
        """End the answer; what follows is ignored."""
        if not self.is_over:
            self.progress("")
            self.tell("X", str(code))
            self.is_over = True

    def flush(self) -> None:
        """Send what can be sent; close behind the end."""
        try:
            while self.sock is not None and self.out:
                del self.out[: self.sock.send(self.out[:RECEIVED_BYTES])]
        except BlockingIOError:
            pass
        except OSError:
            self.close()
        if self.stream is not None and not self.stream.out:
            data = bytes(self.out)
            self.out.clear()
            if self.is_over:
                self.stream.end(data)
            elif data:
                self.stream.write(data, self.flush)
        if self._when_read is not None and len(self.out) <= OUT_BYTES_MAX // 2:
            then, self._when_read = self._when_read, None
            self.role.loop.call_soon(then)
        if self.sock is not None and self.is_over and not self.out:
            self.close()
        elif self.sock is not None:
            write = self.flush if self.out else None
            self.role.loop.watch(self.sock.fileno(), self.on_readable, write)

    def close(self) -> None:
        """Forget the client; its verb ends, what was asked of the core goes on."""
        self.is_over = True
        self.out.clear()
        if self.sock is not None:
            self.role.loop.unwatch(self.sock.fileno())
            self.sock.close()
            self.sock = None
        self.control.calls.pop(self, None)
        if self._verb is not None:
            self._verb.close()


class Control:
    """Listens on loopback for this machine's utilities; has what verbs wait for."""

    def __init__(self, role: Any, verbs: Any, is_ghosts: bool = False) -> None:
        self.role, self.is_ghosts = role, is_ghosts
        self.verbs: Mapping[str, Verb] = verbs
        self.token = os.urandom(16).hex().encode("ascii")
        self.calls: dict[Call, None] = {}  # oldest first
        self.changed = Event(role.loop.timers)  # the queue has
        self.stopped = Event(role.loop.timers)  # this node has
        self.added: dict[str, set[str]] = {}  # shell -> tasks not waited for yet
        self._path = ""
        self._listener = socket.socket()

    def open(self, home: str) -> None:
        """Listen, and write the control file: from now on the utilities find us."""
        self._listener.bind(("127.0.0.1", 0))
        self._listener.listen(128)
        self._listener.setblocking(False)
        self.role.loop.watch(self._listener.fileno(), self._on_client)
        words = (self._listener.getsockname()[1], self.token.decode(), os.getpid())
        self._path = os.path.join(home, "control")
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW
        with open(os.open(self._path + ".new", flags, 0o600), "w") as file:
            file.write("%d\n%s\n%d\n" % words)
        os.replace(self._path + ".new", self._path)

    def _on_client(self) -> None:
        try:
            sock, _ = self._listener.accept()
        except OSError:
            return
        sock.setblocking(False)
        call = Call(self, sock)
        self.role.loop.watch(sock.fileno(), call.on_readable)
        call.on_readable()  # most have asked by now: that saves a turn
        strangers = [one for one in self.calls if not one.has_token]
        if len(strangers) > STRANGERS_MAX:
            strangers[0].close()

    def serve(self, stream: Stream) -> Steps:
        """Answer a call that a ghost has passed on."""
        call = Call(self, None)
        call.ghost, call.stream, stream.patience = stream.to, stream, NEVER
        call.feed(self.token + b"\0")  # the link has proved itself
        try:
            yield from stream.receive(call.feed)
        finally:  # it is over, or whoever called has gone
            call.close()

    def flush(self) -> None:
        """Send what verbs have said in this turn of the loop."""
        for call in [call for call in self.calls if call.out or call.is_over]:
            call.flush()

    def close(self) -> None:
        """Take all away; tell those who wait for it that this node has stopped."""
        with suppress(OSError):  # first: who hears that may call another node at once
            os.unlink(self._path)
        self._listener.close()
        self.stopped.set()
        self.flush()
        for call in list(self.calls):
            call.close()

    def added_by(self, shell: str) -> set[str]:
        """Give the tasks that a shell has added, and not waited for."""
        if len(self.added) >= SHELLS_MAX and shell not in self.added:
            del self.added[next(iter(self.added))]
        found = self.added.setdefault(shell, set())
        if len(found) > ADDED_MAX:  # Most of them are forgotten since.
            found.intersection_update(self.role.core.queue.records)
        return found

    def forget(self, shell: str, keys: Iterable[str]) -> None:
        """Know that a shell has waited for tasks."""
        found = self.added_by(shell)
        found.difference_update(keys)
        if not found:
            found.clear()  # Only this gives its memory back.


# --- calls where only a ghost is ------------------------------------------------------


def pass_on(call: Call, request: bytes) -> Steps:
    """Let this ghost's clairvoyant answer a call."""
    core: Any = call.core
    while core.peer and not core.clairvoyant:  # It hasn't answered yet.
        yield call.change(core.now + ANSWER_S)
    with closing(call.role.streams.open("", "call", NEVER)) as stream:
        stream.write(request)
        data = yield stream.read
        while data:
            call.out += data
            yield call.room
            data = yield stream.read
    if stream.error:
        broke = "the link to the comrade broke. See later: leoronic_get_queue"
        raise NoComrade(NOBODY if stream.error == UNREACHABLE else broke)
    call.is_over = True
    return 0


def help_of(verb: Verb) -> str:
    """Give the docstring of a verb, as a user is shown it."""
    return str(verb.__doc__).replace("\n    ", "\n").strip() + "\n"


def verbs_of(*modules: Any) -> dict[str, Verb]:
    """Give the verbs of some files: what has a docstring that begins with leoronic_."""
    found = (item for module in modules for item in vars(module).items())
    found = ((name, item) for name, item in found if callable(item))
    return {n.strip("_"): f for n, f in found if str(f.__doc__)[:9] == "leoronic_"}


# --- words ----------------------------------------------------------------------------


def quoted(text: str) -> str:
    """Show what a user wrote, within a message."""
    shown = cut(printable(text[: QUOTED_CHARS + 1]), QUOTED_CHARS)
    return shown if shown and shown == shown.strip() else f'"{shown}"'


def unfit(name: str, text: str, remedy: str) -> Wrong:
    """Word what is wrong with what a user wrote, and what to write."""
    return Wrong(f"{name} can't be {quoted(text)}. {remedy}")


def checked(name: str, text: str, read: Callable[[str], Any], remedy: str) -> Any:
    """Read what a user wrote; name it if it is wrong, and say what to write."""
    try:
        return read(text)
    except (KeyError, ValueError):
        raise unfit(name, text, remedy) from None


def counted(n: int, what: str = "task") -> str:
    """Count things in words."""
    return f"{n} {what}" + "s" * (n != 1)


def listed(texts: Sequence[str], most: int = 5) -> str:
    """Name some things, and count the others."""
    more = f" and {len(texts) - most} more" * (len(texts) > most)
    return ", ".join(texts[:most]) + more


def amount(size: int) -> str:
    """Word a number of bytes."""
    return format_size(size) if size >= 1024 else counted(size, "byte")


def width_of(text: str) -> int:
    """Give the columns that a text takes on a terminal."""
    if text.isascii():
        return len(text)
    from unicodedata import combining, east_asian_width  # 1 MiB that few need

    return sum(0 if combining(c) else 1 + (east_asian_width(c) in "WF") for c in text)


def cut(text: str, width: int) -> str:
    """Cut a text to so many columns, between words if one is near; a > shows where."""
    if width_of(text) <= width:
        return text
    text = text[: max(width - 1, 0)]
    while text and width_of(text) > width - 1:
        text = text[:-1]
    words = text.rpartition(" ")[0]
    return ((words if len(words) > len(text) * 0.7 else text) + ">")[: max(width, 0)]


def layout(
    heads: Sequence[str], rows: Sequence[Sequence[str]], width: int
) -> Callable[[Sequence[str]], str]:
    """Give what makes a line of a row's cells, where such rows are to be shown.

    Piped (width is 0) there is each column, and nothing is cut. On a terminal lines end
    at its width, and COMMAND gives way to what stands behind it, or has its room.
    """
    dull = ("TRY", "EXIT") if 0 < width < 100 else ()  # REASON tells more
    shown = [i for i, head in enumerate(heads) if head not in dull]
    sizes = {i: max(width_of(row[i]) for row in [heads, *rows]) for i in shown}
    last = shown[-1]
    if "COMMAND" in heads:
        command = heads.index("COMMAND")
        room = width - sum(size + 2 for i, size in sizes.items() if i != command)
        # Piped, longer ones don't widen the column.
        most = max(room, (room + sizes[last]) // 3) if width else 40
        sizes[command] = min(sizes[command], most)

    def line(cells: Sequence[str]) -> str:
        texts = [cells[i] for i in shown if cells[i] or i != last]
        fit = [cut(t, sizes[i]) if width else t for i, t in zip(shown, texts[:-1])]
        fit = [t + " " * (sizes[i] - width_of(t)) for i, t in zip(shown, fit)]
        text = "  ".join([*fit, texts[-1]])
        return cut(text, width) if width else text

    return line
