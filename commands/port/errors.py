"""The errors that end a verb, each with its exit code.

A verb raises one of these with a message that says what is wrong and what to type. The
control port prints the message on the caller's stderr.
"""

from __future__ import annotations

from contextlib import contextmanager
from typing import Callable, Iterator, Sequence, TypeVar

from commands.port.wording import quoted
from node.text import NotText, TextError
from records.units import parse_duration

TIMED_OUT = 124  # the exit code of timeout(1)

T = TypeVar("T")


class CommandError(Exception):
    """A problem that the user can understand and act on, as opposed to a bug."""

    code: int

    def __init__(self, problem: str, *, nothing_added: bool = False) -> None:
        """With `nothing_added`, the message first says that no task was added."""
        super().__init__(f"nothing was added: {problem}" if nothing_added else problem)
        self.problem = problem


class Refused(CommandError):
    """The arguments are valid, but the answer is no."""

    code = 1


class NoSuchProgram(Refused):
    """A line calls a program that no machine has, so nothing was added."""


class WrongOutput(CommandError):
    """Tasks have succeeded, but what was printed is not exactly their output."""

    code = 1


class UsageError(CommandError):
    """The arguments are wrong, and nothing was changed."""

    code = 2


class IdTaken(UsageError):
    """Another task has an id that a new one was to get."""


class Unreachable(CommandError):
    """This node is a ghost, and it cannot reach a comrade."""

    code = 3


class NoComrade(Unreachable):
    """This ghost has no clairvoyant. The message lists the dials that failed."""

    def __init__(self, failed_dials: Sequence[str]) -> None:
        problem = "no comrade is reachable from here. Start one with: bash leoronic"
        tried = "".join(f" (tried {dial})" for dial in failed_dials)
        super().__init__(problem + tried)


def invalid_argument(name: str, text: str, remedy: str) -> UsageError:
    """Return the error for an argument whose value is not allowed."""
    return UsageError(f"{name} can't be {quoted(text)}. {remedy}")


def parse_argument(name: str, text: str, parser: Callable[[str], T], remedy: str) -> T:
    """Parse an argument, turning the parser's failure into a UsageError."""
    try:
        return parser(text)
    except (KeyError, ValueError):
        raise invalid_argument(name, text, remedy) from None


def parse_seconds(name: str, text: str) -> float:
    """Parse an argument that is a duration."""
    remedy = "Write seconds, or 90s, 10m, 1h30m"
    return parse_argument(name, text, parse_duration, remedy)


@contextmanager
def reading_text(source: str, encoding: str) -> Iterator[None]:
    """Turn the errors of reading a user's file into a UsageError that names it."""
    try:
        b"\0\0\0\0".decode(encoding or "utf-8", "ignore")
    except (LookupError, ValueError):
        raise invalid_argument(
            "--encoding", encoding, "Write cp1252 or utf-16"
        ) from None
    try:
        yield
    except NotText as error:
        remedy = "add --encoding cp1252 or --encoding utf-16"
        remedy = "correct --encoding" if encoding else remedy
        raise UsageError(f"{source} {error}, or {remedy}") from None
    except TextError as error:
        raise UsageError(f"{source} {error}") from None
    except UnicodeError:
        raise UsageError(f"{source} is not in {encoding}. Correct --encoding") from None
