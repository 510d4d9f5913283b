"""Running a script of bash on another machine, for `join` and `borrow`.

The other side is not ours. Its login shell may be any shell, and may print or read
anything when it starts or exits. sshd may run another program instead. Therefore:

1. The command line has no character that shells quote differently.
2. Only a line that begins with MARK is an answer. Even the exit code is sent that way.
3. No data is sent before the script has said that it is running.
"""

from __future__ import annotations

import os
import re
import select
import subprocess
import threading
import time
from collections import deque
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import IO, Sequence

from node import NOT_LINUX
from records.compat import NamedTuple

MARK = "leoronic-" + os.urandom(8).hex()
BEGIN, END = "begin", "end"  # kinds of answer; the text of END is the exit code
SSH_FAILED = 255
ANSWER_S = 180.0  # enough to type a password, or for a busy machine's login scripts
ALIVE_S = 5.0  # a script that is sent nothing else gets an empty line this often
WORD_BYTES = 200  # csh limits the length of a word
# To some shell, even between single quotes. Windows's cmd.exe ignores those.
SPECIAL = re.compile(rb"[^ -~]|['!\\|&<>]")
LINE_BYTES_MAX = 8 << 20
SAID_LINES_MAX, SAID_CHARACTERS_MAX = 8, 300  # for an error message
# A shell or sftp server that runs in place of the script ends when it reads this, and a
# login script that asks questions is not left waiting.
OPENING = b"exit\n" * 20
# Another system ends it before any data is sent. That part must work in bash 3.2.
FRAME = (
    f"""set +eu
if [[ $OSTYPE != linux* && $(uname) != Linux ]]; then echo "{NOT_LINUX}"; exit; fi
"""
    """{begin}
until [[ ${{leoronic_line-}} == {mark} ]]; do read -r leoronic_line || exit; done
({script}
); {end}"""
)
# What ~/.ssh/config may set up for interactive logins, and how to turn it off.
OVERRIDES = {
    "ClearAllForwardings": "yes",
    "ForkAfterAuthentication": "no",
    "ForwardX11": "no",
    "RemoteCommand": "none",
    "RequestTTY": "no",
    "SessionType": "default",
    "StdinNull": "no",
}


class Answer(NamedTuple):
    """One marked line."""

    kind: str
    text: str
    said: str  # the last lines without a mark since the previous answer


class AnswerReader:
    """Separates answers from everything else that was printed."""

    def __init__(self) -> None:
        self.answers: deque[Answer] = deque()
        self._said: deque[str] = deque(maxlen=SAID_LINES_MAX)
        self._unfinished = b""

    def feed(self, data: bytes) -> None:
        """Take the next bytes."""
        *lines, rest = (self._unfinished + data).split(b"\n")
        self._unfinished = rest[:LINE_BYTES_MAX]
        for line in lines:
            text = line.decode(errors="replace").strip()
            mark, kind, value = [*text.split(" ", 2), "", ""][:3]
            if mark == MARK:
                self._add(kind, value)
            elif text:
                self._said.append(text[:SAID_CHARACTERS_MAX])

    def finish(self) -> None:
        """Note that nothing more comes. This adds an END without an exit code."""
        self.feed(b"\n")
        self._add(END, "")

    def _add(self, kind: str, text: str) -> None:
        self.answers.append(Answer(kind, text, "; ".join(self._said)))
        self._said.clear()


class SshSession:
    """A running script. `ssh` is the command up to the host; empty for this machine.

    With `errors`, a file for ssh's stderr, the session is detached from the terminal.
    A descriptor only redirects stderr, so ssh can still ask for a password.
    """

    def __init__(
        self, ssh: Sequence[str], script: str, errors: IO[bytes] | int | None = None
    ) -> None:
        script = FRAME.format(
            begin=answering(BEGIN), mark=MARK, script=script, end=answering(END, "$?")
        )
        self.process = subprocess.Popen(
            [*ssh, command_line(script)] if ssh else ["bash", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=errors,
            start_new_session=not (errors is None or isinstance(errors, int)),
        )
        self._reader = AnswerReader()
        self._outgoing: SimpleQueue[bytes] = SimpleQueue()
        self.send(OPENING)
        threading.Thread(target=self._write, daemon=True).start()

    def send(self, data: bytes) -> None:
        """Queue bytes for the script's stdin. Empty bytes close it."""
        self._outgoing.put(data)

    def begin(self, data: bytes) -> Answer:
        """Wait for the first answer. If it is BEGIN, send the script its first data."""
        answer = self.receive()
        if answer.kind == BEGIN:
            self.send(f"\n{MARK}\n".encode() + data)
        return answer

    def receive(self, seconds: float = ANSWER_S) -> Answer:
        """Return the next answer, or raise TimeoutError. END is returned repeatedly."""
        assert self.process.stdout is not None
        deadline = time.monotonic() + seconds
        answers = self._reader.answers
        while not answers:
            left = max(deadline - time.monotonic(), 0)
            if select.select([self.process.stdout], [], [], left)[0]:
                data = os.read(self.process.stdout.fileno(), 1 << 16)
                if data:
                    self._reader.feed(data)
                else:
                    self._reader.finish()
            if not answers and not left:
                raise TimeoutError
        return answers[0] if answers[0].kind == END else answers.popleft()

    def close(self, seconds: float = 2.0) -> int:
        """End the session within this time, and return ssh's exit code."""
        assert self.process.stdout is not None
        self.send(b"")
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(seconds)
        self.process.terminate()  # A login script's daemon can keep it open.
        self.process.stdout.close()
        return self.process.wait()

    def _write(self) -> None:
        """In a thread, so that neither a signal nor a slow caller leaves a gap."""
        assert self.process.stdin is not None
        with suppress(OSError), self.process.stdin as stdin:
            for data in iter(self._next_data, b""):
                stdin.write(data)
                stdin.flush()

    def _next_data(self) -> bytes:
        try:
            return self._outgoing.get(timeout=ALIVE_S)
        except Empty:
            return b"\n"


def answering(kind: str, word: str = "''") -> str:
    """Return a bash command that prints an answer, with a bash word as its text."""
    return f"builtin printf '\\n%s %s %s\\n' {MARK} {kind} {word}"


def command_line(script: str) -> str:
    """Return a line that has bash run a script, and means the same to every shell."""
    data = os.fsencode(script)
    words = []
    for start in range(0, len(data), WORD_BYTES):
        piece = data[start : start + WORD_BYTES]
        escaped = SPECIAL.sub(lambda found: b"\\0%03o" % ord(found[0]), piece)
        words.append(f"'{escaped.decode()}'")
    return """bash -c 'eval "$(printf %b "$@")"' bash """ + " ".join(words)


def overrides(host: str, options: Sequence[str] = ()) -> list[str]:
    """Return the options that let ssh run a script, however the host is configured.

    Older versions of ssh reject some, so only those that this one lists are returned.
    """
    known = configuration(host, options)
    return [f"-o{name}={to}" for name, to in OVERRIDES.items() if name.lower() in known]


def configuration(host: str, options: Sequence[str] = ()) -> dict[str, str]:
    """Return the options that ssh would use for a host; names are in lower case."""
    listing = subprocess.run(
        ["ssh", *options, "-G", "--", host], input=b"", capture_output=True
    )
    lines = os.fsdecode(listing.stdout).splitlines()
    return {name: value for name, _, value in (line.partition(" ") for line in lines)}


def not_run(said: str) -> str:
    """Explain that a login succeeded, but the script did not start.

    A system without bash cannot say what it is, so the advice covers that case too.
    """
    if NOT_LINUX in said:
        return NOT_LINUX
    return (
        "the login works, but commands are not run"
        + (f" ({said})" if said else "")
        + f". {NOT_LINUX}. On Linux, the account needs bash, and no ForceCommand or "
        "login script may replace the command"
    )
