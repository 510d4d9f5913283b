"""The client at the other end of a call, and the questions that a verb can ask it.

Some things exist only in the caller's shell: its standard input, its variables, files
such as <(...), and its keyboard. A verb asks for them with one of these answer lines:

    I MARK           send your standard input
    F MARK PATH      send this file
    V MARK NAME      send this variable's value
    D MARK values    send the command as typed and the exported variables, as `env -0`
    D MARK listing   send a NUL, and the exported variables and functions in any form
    A MARK           send the names of your functions
    Q MARK TEXT      show this question, and send the line that the user types
    K MARK SECONDS   send the next key, if one is pressed in time

The reply is the raw bytes, then MARK, then one digit of status. MARK is random, so bash
can stream data of any size and content without measuring or escaping it. Ask one
question at a time, and either read its reply to the end or end the verb.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from hashlib import sha256

from commands.port.channel import Inbox, UnsentAnswer
from commands.port.errors import UsageError, invalid_argument
from commands.port.respelling import Respeller
from commands.port.wording import amount, quoted
from node.terminal import MESSAGE_MARK, printable
from records.needs import COMMAND_BYTES_MAX

MARK_BYTES = 16
COMPLETE, NOT_AVAILABLE = b"0", b"1"  # any other status: reading failed midway
COMPLETE_BY_ENV = b"3"  # `env -0` has sent the status, and a NUL follows
VARIABLES_BYTES_MAX = 8 << 20  # Linux passes a program at most 6 MiB
TYPED_BYTES_MAX = 4096  # a terminal's own limit for a line
DEFAULT_COLUMNS, DEFAULT_LINES = 80, 24
MERGED = "m"  # among the terminals: stdout and stderr are one pipe or file
TOOL = "t"  # likewise: a program such as make or xargs has started the command
NESTED = "n"  # likewise: a task has
AT_PROMPT = "leoronic__at_prompt"  # is asked for as a variable
_OCTAL = re.compile("[0-7]{1,4}")


class CallerUnable(UsageError):
    """The caller could not supply what it was asked for."""


class TooLarge(UsageError):
    """The caller's reply exceeds the verb's limit."""


class Caller:
    """What a request says about its client.

    `description` is "TERMINALS SHELL LINES LEVEL STDIN [UMASK [=]]". Clients in Python
    leave LEVEL empty. The caller's spelling (node/advice.py) follows a colon in LEVEL,
    or else in STDIN. Its spaces are sent as tabs. A ghost that passes a call on adds a
    second line, which is `screened`.
    """

    def __init__(
        self, description: str, columns: str, outbox: UnsentAnswer, inbox: Inbox
    ) -> None:
        # The variables of the call, once they are known; see shell_variables.py.
        description, _, self.screened = description.partition("\n")
        words = description.split(" ")
        self._terminals, shell, lines, level, stdin_kind = (words + [""] * 4)[:5]
        spelling = (level or stdin_kind).partition(":")[2].replace("\t", " ")
        self.respeller = Respeller(printable(spelling))
        self.has_one_output = MERGED in self._terminals  # as after 2>&1
        self.is_tool = TOOL in self._terminals
        self.is_task = NESTED in self._terminals
        self.shell = shell  # tells one shell from another; "" if unknown
        self.columns = _screen_size(columns, DEFAULT_COLUMNS)
        self.lines = _screen_size(lines, DEFAULT_LINES)
        # "own": redirected for this very command; "shared": inherited; or "none".
        self.stdin_kind = stdin_kind.partition(":")[0] or "none"
        umask = "".join(words[5:6])
        # The owner's bits stay clear, or the node could not read the results.
        self.umask = int(umask, 8) & 0o077 if _OCTAL.fullmatch(umask) else None
        self.has_assignments = words[6:] == ["="]  # as in SEED=1 leoronic_run ...
        self.can_ask = bool(level)  # Clients in Python understand no questions.
        self._outbox = outbox
        self._inbox = inbox
        self._is_at_prompt: bool | None = None

    def is_terminal(self, descriptor: int) -> bool:
        """Say whether stdin (0), stdout (1) or stderr (2) is a terminal."""
        return str(descriptor) in self._terminals

    @property
    def message_width(self) -> int:
        """The columns of stderr, or 0 if that is not a terminal."""
        return self.columns if self.is_terminal(2) else 0

    @property
    def is_interactive(self) -> bool:
        """Whether a person can see a question and type the answer."""
        return self.can_ask and self.is_terminal(0) and self.is_terminal(2)

    async def is_at_prompt(self) -> bool:
        """Say whether the call was typed at an interactive shell's prompt."""
        if self._is_at_prompt is None:
            self._is_at_prompt = self.can_ask and await self.has_variable(AT_PROMPT)
        return self._is_at_prompt

    def stdin(self) -> Reply:
        """Ask for the caller's standard input."""
        return self._ask("I", "", "standard input")

    def file(self, path: str) -> Reply:
        """Ask for a file, opened by the caller's shell."""
        escaped = path.replace("\\", "\\\\").replace("\n", "\\n")
        return self._ask("F", escaped, f"the file {quoted(path)}")

    async def variable(self, name: str) -> str | None:
        """Return the value of a shell variable, or None if it is not set."""
        if not re.fullmatch("[A-Za-z_][A-Za-z0-9_]*", name):
            remedy = "Write letters, digits and underscores"
            raise invalid_argument("a variable's name", name, remedy)
        return await _text_of(self._ask("V", name, "$" + name), COMMAND_BYTES_MAX)

    async def has_variable(self, name: str) -> bool:
        """Say whether a shell variable is set and not empty, however long it is."""
        reply = self._ask("V", name, "$" + name)
        size = 0
        with suppress(CallerUnable):
            chunk = await reply.read()
            while chunk:
                size += len(chunk)
                chunk = await reply.read()
        return size > 0

    @property
    def has_variables(self) -> bool:
        """Whether the call is a user's run, map or add, whose shell can be asked."""
        return self.can_ask and self.umask is not None

    async def await_written(self) -> None:
        """Wait until the client has written all output so far. It works in order."""
        await self.has_variable("BASHPID")

    async def exported_digest(self) -> bytes:
        """Return a hash that changes with the exported variables, or b""."""
        reply = self._ask("D", "listing", "its variables")
        listing = await reply.read_all(VARIABLES_BYTES_MAX)
        return sha256(listing).digest() if listing.startswith(b"\0") else b""

    async def exported(self) -> tuple[str, dict[str, str]] | None:
        """Return the start of the call as it was typed, and the exported variables.

        Returns None if the client cannot tell.
        """
        reply = self._ask("D", "values", "its variables")
        *entries, _ = (await _text_of(reply, VARIABLES_BYTES_MAX) or "").split("\0")
        variables = dict(entry.partition("=")[::2] for entry in entries)
        return (variables.pop("leoronic__line", ""), variables) if entries else None

    async def functions(self) -> set[str]:
        """Return the names of the shell's functions."""
        reply = self._ask("A", "", "its functions")
        return set((await _text_of(reply, COMMAND_BYTES_MAX) or "").split())

    async def confirm(self, question: str) -> bool:
        """Ask a yes-or-no question. Anything but "y" or "yes" means no."""
        line = f"{MESSAGE_MARK}{printable(question)} [y/N]"  # as the client shows it
        line = self.respeller.padded(line, self.message_width)
        reply = self._ask("Q", line[len(MESSAGE_MARK) :], "the answer")
        typed = await _text_of(reply, TYPED_BYTES_MAX) or ""
        return typed.strip().lower() in ("y", "yes")

    async def key(self, seconds: float) -> str | None:
        """Wait for a key. Return "" after the timeout, or None without a terminal."""
        reply = self._ask("K", f"{max(seconds, 0.01):.2f}", "a key")
        return await _text_of(reply, TYPED_BYTES_MAX)

    def _ask(self, kind: str, argument: str, subject: str) -> Reply:
        if not self.can_ask:
            raise UsageError(f"this client cannot send {subject}")
        mark = os.urandom(MARK_BYTES).hex()
        self._outbox.put_line(
            kind, f"{mark} {argument}" if argument or kind == "F" else mark
        )
        return Reply(self._inbox, mark.encode(), subject)


class Reply:
    """The bytes that a client sends in reply to one question."""

    def __init__(self, inbox: Inbox, mark: bytes, subject: str) -> None:
        self._inbox = inbox
        self._mark = mark
        self._subject = subject
        self._held = b""  # the last bytes received, which may be the start of the mark
        self._status: bytes | None = None

    async def read(self) -> bytes:
        """Return the next chunk, or b"" at the end. Raise CallerUnable on failure."""
        while self._status is None:
            received = self._held + await self._inbox.read()
            chunk, mark, status = received.partition(self._mark)
            if status not in (b"", COMPLETE_BY_ENV):
                self._status = COMPLETE if status[:1] == COMPLETE_BY_ENV else status
            elif mark:
                self._held = mark + status
            else:
                keep = len(self._mark) - 1
                chunk = received[:-keep]
                self._held = received[-keep:]
            if chunk:
                return chunk
        if self._status == NOT_AVAILABLE:
            raise CallerUnable(f"can't read {self._subject}")
        if self._status != COMPLETE:
            raise CallerUnable(f"can't read {self._subject} to its end")
        return b""

    async def read_all(self, limit: int) -> bytes:
        """Return the whole reply. Raise TooLarge as soon as it exceeds the limit."""
        data = bytearray()
        while True:
            chunk = await self.read()
            if not chunk:
                return bytes(data)
            data += chunk
            if len(data) > limit:
                most = f"{limit:,} bytes" if limit % 1024 else amount(limit)
                raise TooLarge(f"{self._subject} exceeds the limit of {most}")


async def _text_of(reply: Reply, limit: int) -> str | None:
    try:
        return os.fsdecode(await reply.read_all(limit))
    except CallerUnable:
        return None


def _screen_size(text: str, default: int) -> int:
    return int(text) if re.fullmatch("[1-9][0-9]{0,5}", text) else default
