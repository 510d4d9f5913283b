"""The errors that end a program, and how any error is put into words."""

from __future__ import annotations

# What decoding damaged JSON and using its values may raise.
MALFORMED = ValueError, LookupError, TypeError, OverflowError, RecursionError


class Quit(Exception):
    """The program cannot continue. The text tells the user why."""

    code = 111  # the exit code for a system error: the port is taken, the disk is full


class Misuse(Quit):
    """The program was started incorrectly, or is already running."""

    code = 100


def last_traceback() -> str:
    """Return the traceback of the exception that is being handled."""
    try:
        from traceback import format_exc  # 0.3 MiB that only a bug needs
    except (ImportError, OSError) as error:  # No file descriptor is left.
        return repr(error.__context__)
    return format_exc()


class InputError(OSError):
    """One of the user's files cannot be sent: `filename` and `strerror` say why."""


class FileChanged(OSError):
    """A user's file at `path` no longer has the content that it stood for."""

    TEXT = "the file that had it has changed or gone"

    def __init__(self, digest: str, path: str) -> None:
        super().__init__(self.TEXT)
        self.digest = digest
        self.path = path


def words(error: Exception) -> str:
    """Return an error's message for a user, without the errno prefix."""
    return getattr(error, "strerror", None) or str(error) or repr(error)
