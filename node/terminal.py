"""Writing to a node's own terminal, and escaping text that could disturb a terminal."""

from __future__ import annotations

import contextlib
import os
import select
import sys

from node import advice
from node.errors import Quit

MESSAGE_MARK = "leoronic: "  # starts our lines in a log that other programs share
# Of whoever started this program. It is removed, so that tasks do not inherit it.
SPELLING = os.environ.pop(advice.VARIABLE, "")


def printable(text: str) -> str:
    """Return a text as one line, with control characters escaped."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in text)


def harmless(text: str) -> str:
    """Return a text with control characters escaped, except for its newlines."""
    return "\n".join(map(printable, text.split("\n")))


def say(text: str) -> None:
    """Print a message on stderr, or drop it if stderr would block (Ctrl-S, `less`)."""
    with contextlib.suppress(OSError):
        _, writable, _ = select.select((), (2,), (), 0)
        if writable:
            print(_as_message(text, 2), file=sys.stderr, flush=True)


def proclaim(text: str) -> None:
    """Print a message on stdout, where scripts wait for a node's start."""
    show(_as_message(text, 1) + "\n")


def _as_message(text: str, descriptor: int) -> str:
    width = 0
    with contextlib.suppress(OSError):  # It is no terminal.
        width = os.get_terminal_size(descriptor).columns
    return advice.in_message(MESSAGE_MARK + harmless(text), printable(SPELLING), width)


def show(text: str) -> int:
    """Write a text to stdout, and return the exit code for a program that only does so.

    `print` is avoided because text left in its buffer would fail again at exit, with a
    traceback.
    """
    try:
        os.write(1, text.encode("utf-8", "replace"))
    except BrokenPipeError:  # The reader has seen enough.
        return Quit.code
    except OSError as error:
        say(f"cannot write to stdout: {error.strerror}")
        return Quit.code
    return 0
