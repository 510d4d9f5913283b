"""The result of choosing files: the entries to send, and the omissions with reasons."""

from __future__ import annotations

from enum import Enum
from typing import Iterable, NamedTuple

from .tree import Tree


class Reason(str, Enum):
    """Why something was not sent. The value is shown to the user."""

    OUTSIDE = "outside this directory"
    WRITTEN_OUTSIDE = "outside this directory, so it will not come back"
    LARGE_DIRECTORY = "over 100 MB or 10,000 entries"
    HOME = "the home directory is not sent as a whole"
    UNREADABLE = "not readable"
    UNEXAMINED = "its size and date cannot be read"
    SPECIAL = "not a regular file"
    LARGE_FILE = "over 1 MB"
    PRIVATE = "private"
    CREDENTIAL = "it may hold credentials"
    MANY_FILES = "beyond the first 20 MB or 1,000 files"
    CHANGING = "it keeps changing"
    HANGING = "its file server does not answer"

    @property
    def is_withheld(self) -> bool:
        """Whether the file is kept on the caller's machine; see privacy.py."""
        return self in (Reason.PRIVATE, Reason.CREDENTIAL)

    @property
    def can_be_sent(self) -> bool:
        """Whether --send overrides it."""
        outside = Reason.OUTSIDE, Reason.WRITTEN_OUTSIDE
        unusable = Reason.UNREADABLE, Reason.UNEXAMINED, Reason.SPECIAL
        return self not in (*outside, *unusable)


class Omission(NamedTuple):
    """Something that was left out."""

    path: str
    reason: Reason
    is_named: bool = True  # False: only the rule for code could have sent it


class FileChoice:
    """The files chosen for some mentions. The dictionaries are ordered sets."""

    def __init__(self) -> None:
        self.paths: dict[str, None] = {}  # every entry to send
        self.named: dict[str, None] = {}  # the files and whole directories asked for
        self.omitted: dict[Omission, None] = {}
        self.runs_code = False

    def add(self, paths: Iterable[str]) -> None:
        """Add entries to send. The top is always there."""
        for path in paths:
            if path:
                self.paths[path] = None

    def omit(self, path: str, reason: Reason, is_named: bool = True) -> None:
        """Note something that is left out."""
        self.omitted[Omission(path or ".", reason, is_named)] = None

    def list_directory(
        self, tree: Tree, directory: str, is_named: bool = True
    ) -> Iterable[str]:
        """Return the names in a directory. If it is unreadable, note the omission."""
        try:
            return tree.names_in(directory)
        except OSError:
            self.omit(directory, Reason.UNREADABLE, is_named)
            return []
