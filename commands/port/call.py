"""One call of a verb: its arguments, its output, and what it can wait for.

A verb is a coroutine function that takes a Call and returns an exit code (None means
0), or raises a CommandError. docs/developers/changes.md shows how to add one.

Verbs run on the node's event loop, so they must never block it. Work on a disk goes
through `in_thread`, and a long loop awaits `checkpoint`. If the client goes away, the
verb is cancelled where it is waiting; what it has asked of the core goes on.
"""

from __future__ import annotations

import os
import re
import socket
from typing import TYPE_CHECKING, Awaitable, Callable, Iterable, Optional, TypeVar, cast
from weakref import WeakKeyDictionary

from commands.port import usage
from commands.port.bookmark import Bookmark
from commands.port.caller import Caller
from commands.port.channel import BUFFER_BYTES, Channel
from commands.port.columns import cut, width_of
from commands.port.errors import UsageError
from commands.port.role import Role
from commands.port.terms import SHELL_TERMS
from commands.port.wording import quoted
from leoronic.shared.tree import view_root
from node.futures import NEVER, Event, LoopFuture, from_callback
from node.terminal import printable

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.effects import Acked
    from records.record import Record, Run

ANY_NUMBER = 1 << 62  # of arguments, for `Call.parse`
TURN_S = 0.02  # how long a verb may keep the event loop
QUICK_CHARS = 1000  # a command of this length is parsed within a turn of the loop
MESSAGE_PREFIX = "leoronic: "
MESSAGE_CHARS_MAX = 1000
LINE_BYTES_MAX = 200  # bash reads a line byte by byte
_LINE = re.compile(rb"[\t -~]*\n")
SHELLS_MAX = 100  # for which unwaited tasks are remembered
TOLD_MAX = 1000  # facts that are not repeated; beyond that, the oldest may be
UNWAITED_MAX = 100000  # tasks of one shell; beyond that, purged ones are dropped

T = TypeVar("T")


class CallContext:
    """What all calls of a node share."""

    def __init__(self, role: Role, verbs: dict[str, Verb]) -> None:
        self.role = role
        self.verbs = verbs
        self.changed = Event(role.loop.timers)  # the queue or the membership changed
        self.stopped = Event(role.loop.timers)  # this node has stopped
        # When calls have listed the directories of their tasks; 0 until that is known.
        self.listed_ns: WeakKeyDictionary[Call, list[int]] = WeakKeyDictionary()
        self.told: dict[tuple[str, str, str], None] = {}  # by ghost, shell and fact
        self._unwaited: dict[str, set[str]] = {}

    def added_by(self, shell: str) -> set[str]:
        """Return the keys of the tasks that a shell has added and not waited for."""
        if not shell:  # Its functions are too old to say which shell it is.
            return set()
        if shell not in self._unwaited and len(self._unwaited) >= SHELLS_MAX:
            del self._unwaited[next(iter(self._unwaited))]
        keys = self._unwaited.setdefault(shell, set())
        if len(keys) > UNWAITED_MAX:
            keys.intersection_update(self.role.core.queue.records)
        return keys

    def forget(self, shell: str, keys: Iterable[str]) -> None:
        """Note that a shell has waited for these tasks."""
        unwaited = self.added_by(shell)
        unwaited.difference_update(keys)
        if not unwaited:
            unwaited.clear()  # Only this gives the set's memory back.


class Call:
    """One call of a verb, with its arguments, its caller and its node."""

    def __init__(
        self,
        control: CallContext,
        channel: Channel,
        header: list[str],
        words: list[str],
    ) -> None:
        self.control = control
        self.role = control.role
        # On a ghost this is a GhostCore, but only local verbs (verbs.is_local) run.
        self.core = cast("Core", control.role.core)
        self.in_thread = control.role.loop.in_thread
        self.name, *self.args = words
        cwd, columns, description = header
        self.cwd = cwd  # "" if the caller's directory no longer exists
        self.caller = Caller(description, columns, channel.outbox, channel.inbox)
        self.ghost = channel.ghost  # the id of the ghost that the caller is at, or ""
        self.width = self.caller.columns if self.caller.is_terminal(1) else 0
        self.bookmark = Bookmark()
        self.terms = SHELL_TERMS  # in which its messages give advice
        self.tags_lines = False  # --tag, for the outputs of tasks that it prints
        self.outputs_at_hand: dict[str, bytes] = {}  # by digest; see UnreadOutputs
        self._respeller = self.caller.respeller
        self._outbox = channel.outbox
        self._detach = channel.detach
        self._is_progress_shown = False
        self._is_mid_line = False  # raw output has not ended with a newline

    # --- arguments --------------------------------------------------------------------

    def parse(
        self, least: int, most: int, *known: str
    ) -> tuple[dict[str, str], list[str]]:
        """Split the arguments into options and between `least` and `most` other words.

        `known` names the long options; one that ends in "=" takes a value.
        """
        options: dict[str, str] = {}
        words: list[str] = []
        remaining = iter(self.args)
        for word in remaining:
            name, equals, value = word[2:].partition("=")
            if word == "--":
                words.extend(remaining)
            elif word == "-" or not word.startswith("-"):
                words.append(word)
            elif word.startswith("--") and name + "=" in known:
                options[name] = value if equals else next(remaining, "")
            elif word.startswith("--") and word[2:] in known:
                options[name] = ""
            else:
                raise self.usage_error(f"option {quoted(word)} not recognized")
        if len(words) < least:
            raise self.usage_error("an argument is missing")
        if len(words) > most:
            raise self.usage_error(f"unexpected argument {quoted(words[most])}")
        return options, words

    def usage_error(self, problem: str) -> UsageError:
        """Return an error that names a problem and shows the verb's usage."""
        verb = self.control.verbs[self.name]
        return UsageError(f"{problem}. Usage: {usage.parse(verb).usage}")

    def path(self, text: str) -> str:
        """Resolve a path relative to the caller's directory."""
        if not self.cwd and not text.startswith("/"):
            raise UsageError("the current directory no longer exists. cd to another")
        if text.startswith("/"):
            return view_root(self.cwd) + text
        return os.path.join(self.cwd, text)

    # --- output -----------------------------------------------------------------------

    def line(self, text: str) -> None:
        """Print a line on stdout, with control characters escaped."""
        for line in self._respeller.output(printable(text), self.width).split("\n"):
            self.put("L", line)

    def height_of(self, text: str) -> int:
        """Return how many rows of the terminal `line` fills with a text."""
        lines = self._respeller.output(printable(text), self.width).split("\n")
        return sum(-(-width_of(line) // self.width) for line in lines)

    def is_news(self, fact: str) -> bool:
        """Return whether the caller's shell has yet to be told a fact, and note it."""
        told = self.control.told
        key = (self.ghost, self.caller.shell, fact)
        if key in told and self.caller.shell:
            return False
        told[key] = None
        if len(told) > TOLD_MAX:
            del told[next(iter(told))]
        return True

    def err(self, text: str) -> None:
        """Print a message on stderr."""
        width = self.caller.message_width
        for line in self._respeller.message(_message(text), width) if text else ():
            self.put("E", line)

    def put(self, kind: str, text: str) -> None:
        """Add a line of the protocol (control.py) to the answer."""
        self.progress("")
        self._outbox.put_line(kind, text)

    def raw(self, data: bytes, kind: str = "O") -> None:
        """Print bytes unchanged on stdout, or on stderr if `kind` is "R"."""
        if data:
            self.progress("")
            self._is_mid_line = not data.endswith(b"\n")
            if kind == "O" and self.name == "run" and _is_short_line(data):
                self._outbox.put_line("L", os.fsdecode(data[:-1]))
            else:
                self._outbox.put_raw(kind, data)

    async def print_all(self, texts: Iterable[str]) -> None:
        """Print many texts unescaped, no faster than the client reads them."""
        block = bytearray()
        for text in texts:
            block += os.fsencode(self._respeller.output(text, self.width))
            if len(block) >= BUFFER_BYTES:
                self.raw(bytes(block))
                block.clear()
                await self.wait_for_room()
            await self.checkpoint()
        self.raw(bytes(block))

    def progress(self, text: str) -> None:
        """Redraw the progress line if stderr is a terminal. An empty text clears it."""
        if text:
            is_client_behind = len(self._outbox) > 0
            if not self.caller.is_terminal(2) or is_client_behind or self._is_mid_line:
                return
        elif not self._is_progress_shown:
            return
        line = self._respeller.redrawn(printable(text), self.caller.columns - 1)
        self._outbox.put_line("P", line)
        self._is_progress_shown = bool(text)

    def on_interrupt(self, text: str) -> None:
        """Give the client a message to print after Ctrl-C. An empty text removes it."""
        if self.caller.can_ask:
            width = self.caller.message_width
            self._outbox.put_line(
                "N", text and self._respeller.padded(_message(text), width)
            )

    @property
    def is_over(self) -> bool:
        """Whether the answer has ended, or the client has gone."""
        return self._outbox.is_ended

    def take_socket(self) -> socket.socket:
        """Take over the client's socket. Nothing more is sent or read for this call."""
        if self._detach is None:
            raise UsageError("this call must come from the node's own machine")
        return self._detach()

    # --- waiting ----------------------------------------------------------------------

    def wait_for_room(self) -> LoopFuture[None]:
        """Wait for the event loop's next turn, and for the client to keep up."""
        return self._outbox.room()

    async def checkpoint(self) -> None:
        """Let other work run if this verb has kept the event loop for long."""
        is_long = self.role.loop.clock() - self.core.now > TURN_S
        if is_long or self._outbox.is_full():
            await self.wait_for_room()

    async def parse_aside(self, command: str, parse: Callable[[], T]) -> T:
        """Run what parses a command: in a thread, if it could hold up the loop."""
        return parse() if len(command) <= QUICK_CHARS else await self.in_thread(parse)

    async def wait_for_change(self, until: float = NEVER) -> None:
        """Wait for a change of the queue or of the nodes, or for a deadline."""
        await self.control.changed.wait(until)

    async def sleep(self, seconds: float) -> None:
        """Wait for a fixed time."""
        await Event(self.role.loop.timers).wait(self.core.now + seconds)

    def sync(self) -> LoopFuture[Acked]:
        """Wait until everything that this node knows now is on its disk."""
        return from_callback(self.core.sync)

    # --- the caller's tasks -----------------------------------------------------------

    @property
    def owner(self) -> str:
        """The caller as USER@NODE. Only a node's own account can read its token."""
        members = self.core.members
        node_id = self.ghost or self.core.me.node_id
        return f"{members.facts_of(node_id)['user']}@{members.shown_name(node_id)}"

    def is_passed_through(self, record: Record, run: Run) -> bool:
        """Return whether a run's outputs are on the caller's ghost, and stay there.

        This node may then read them, but must not store them (D26).
        """
        caller = self.core.scheduler.caller_of(record)
        return run.is_at_home and caller is not None and caller.node_id == self.ghost

    @property
    def unwaited(self) -> set[str]:
        """The keys of the tasks that the caller's shell added and has not waited for.

        A leoronic_wait without arguments reports on these even if they have finished.
        """
        return self.control.added_by(self.caller.shell)

    def forget(self, keys: Iterable[str]) -> None:
        """Note that the caller's shell has waited for these tasks."""
        self.control.forget(self.caller.shell, keys)


def _is_short_line(data: bytes) -> bool:
    """Bash copies a line by itself, but starts a process for each block of bytes."""
    return len(data) <= LINE_BYTES_MAX and _LINE.fullmatch(data) is not None


def _message(text: str) -> str:
    return MESSAGE_PREFIX + cut(printable(text), MESSAGE_CHARS_MAX)


Verb = Callable[[Call], Awaitable[Optional[int]]]
