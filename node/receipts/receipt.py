"""What a receipt says, and how that is written as JSON. Pure.

Paths are spelled as the line spells them: from its directory, or absolute, and with
their links. So they follow a directory that is moved, or a link that is changed.
"""

from __future__ import annotations

import json
from enum import IntEnum
from hashlib import sha256
from typing import Dict, Mapping, Optional, Sequence

from leoronic.shared.file_status import Stamp
from records.compat import NamedTuple

# These stand in `FileVersion.size` for what is not a regular file.
FOLDER_SIZE, LINK_SIZE, UNKNOWN_SIZE = -1, -2, -3


class FileVersion(NamedTuple):
    """How a path looked. Its change time is 0 if only the `proof` may decide."""

    size: int
    modified_ns: int = 0
    changed_ns: int = 0
    inode: int = 0
    # The file's hash, or the name under which the store has checksums of what was read.
    proof: str = ""
    link: str = ""  # if the path is a link: its text. The rest is about its target.

    @property
    def stamp(self) -> Stamp:
        """Its status."""
        return Stamp(self.size, self.modified_ns, self.changed_ns, self.inode)

    @property
    def is_file(self) -> bool:
        """Whether the path led to a regular file."""
        return self.size >= 0


FOLDER = FileVersion(FOLDER_SIZE)
UNKNOWN = FileVersion(UNKNOWN_SIZE)  # It equals no version, not even itself.
Versions = Dict[str, Optional[FileVersion]]  # by path; None: nothing was there


class ReadBefore(IntEnum):
    """Whether a task has read the file whose place its result took."""

    NO = 0
    UNLIKELY = 1
    POSSIBLE = 2  # So an edit of the result is a changed input.
    YES = 3


class LeftFile(NamedTuple):
    """What a task has left at a path."""

    version: FileVersion | None  # None: it has removed the file
    reading: ReadBefore = ReadBefore.NO
    is_converted: bool = False  # The file there was the task's own input.
    is_common: bool = False  # The other tasks of its map may write it too.


class Stage(IntEnum):
    """How far a receipt's task has got."""

    PROMISED = 0  # It was added.
    RUNNING = 1  # A direct run has begun.
    PLACING = 2  # Its results are being delivered, and have only their hashes.
    FAILED = 3  # It has failed after writing to the user's files.
    DONE = 4


class TaskReceipt(NamedTuple):
    """One task. What it shares with the other tasks of its call is in a Basis."""

    values: Sequence[str]  # each spelled as a path, if it could be one
    files: Versions  # those that only its own row names, as of the add
    searches: Sequence[str] = ()  # likewise the folders and patterns; see SearchListing
    outputs: Sequence[str] = ()  # the paths to which its row redirects
    stage: Stage = Stage.PROMISED
    task: str = ""  # its key
    results: Mapping[str, LeftFile] = {}
    sees_nearby: bool = False  # Nothing observed which of those files it has read.
    has_large_output: bool = False
    span_ns: Sequence[int] = ()  # when a direct run began and ended


class SearchListing(NamedTuple):
    """What a folder had, or a pattern matched, at an add."""

    found: Versions
    is_cut: bool = False  # There was more, which only its times can vouch for.


class Basis(NamedTuple):
    """What all tasks of one call have in common."""

    command: str  # with its placeholders
    directory: str
    added_ns: int
    meaning: str  # a hash of the options that affect results
    is_list: bool = True  # The values of a row are alike, unlike columns.
    is_step: bool = False  # It waits for other tasks, whose results it then reads.
    runs_code: bool = False
    # When the receipts were checked, if the call continues earlier work; else 0.
    checked_ns: int = 0
    variables: Mapping[str, str] = {}  # a hash of each value that the tasks read
    programs: Mapping[str, str] = {}  # where the PATH led, if to the user's own
    logs: Sequence[str] = ()  # the files that got the call's output
    outputs: Sequence[str] = ()
    searches: Sequence[str] = ()
    guesses: Sequence[str] = ()  # searches of which a task probably uses only a part
    files: Versions = {}
    code: Versions = {}  # No task is taken to have changed these.
    nearby: Versions = {}


def short_name(*facts: object) -> str:
    """Return a hash by which something is stored."""
    return sha256(ascii(facts).encode()).hexdigest()[:16]


def encode(stored: TaskReceipt | SearchListing | Basis | FileVersion | None) -> str:
    """Return the text that the store keeps."""
    return json.dumps(stored, separators=(",", ":"))


# The decoders raise ValueError or TypeError.


def _version(fields: Sequence[object] | None) -> FileVersion | None:
    return None if fields is None else FileVersion._make(fields)


def _versions(stored: Mapping[str, Sequence[object] | None]) -> Versions:
    return {path: _version(fields) for path, fields in stored.items()}


def decode_version(text: str) -> FileVersion | None:
    """Undo `encode`."""
    return _version(json.loads(text))


def decode_receipt(text: str) -> TaskReceipt:
    """Undo `encode`."""
    values, files, searches, outputs, stage, task, results, *rest = json.loads(text)
    results = {
        path: LeftFile(_version(version), _READINGS[reading], is_converted, is_common)
        for path, (version, reading, is_converted, is_common) in results.items()
    }
    files = _versions(files)
    stage = _STAGES[stage]
    return TaskReceipt(values, files, searches, outputs, stage, task, results, *rest)


def decode_listing(text: str) -> SearchListing:
    """Undo `encode`."""
    found, is_cut = json.loads(text)
    return SearchListing(_versions(found), is_cut)


def decode_basis(text: str) -> Basis:
    """Undo `encode`."""
    *first, files, code, nearby = json.loads(text)
    return Basis._make([*first, *map(_versions, (files, code, nearby))])


_READINGS, _STAGES = list(ReadBefore), list(Stage)  # Calling an Enum is slow.
