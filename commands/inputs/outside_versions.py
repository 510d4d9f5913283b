"""The versions of the files outside its directory that a map spells out. May block.

A task on the caller's machine, or on a shared mount, reads such files directly, so no
view notes them. Each add therefore notes their sizes and times, and a later map asks
what has changed. commands/submit/outside_changes.py decides what follows from that.

A *spelling* is an absolute path or pattern. It stands for the files that it matches,
and for those in the folders that it matches.
"""

from __future__ import annotations

import glob
import os
import re
import stat
from contextlib import suppress
from enum import IntEnum
from typing import Iterable, Iterator, Mapping, Sequence

from commands.bash.mentions import Extent, Mention
from commands.inputs import outside_paths
from commands.port.remote_work import Json, WorkSite
from commands.software import code_variables
from leoronic.inputs.tree import TRANSIENT, Tree
from node.software import probing
from node.view import entries, places
from node.view.caller.added_names import AddedNames, NamesByFolder
from node.view.caller.exposure import is_wide
from node.view.caller.fetch_notes import FetchNotes
from records.compat import NamedTuple

WALKED_MAX = 20_000  # entries of folders, for one call
IN_CODE_MAX = 200  # spellings; see code_variables.py for the bytes that are searched
KIND = "outside"  # The versions are stored like names, with hashes for inode numbers.
VERSION_DIGITS = 12
CUT_SHORT = ""  # in place of a path: not all files of a spelling were noted
_OF_THE_DISTRIBUTION = re.compile(r"/(?:usr/(?!local/)|s?bin/|lib\w*/)")
_REDIRECTION = re.compile(r""">[>|]?[ \t]*(?:"[^"\n]*"|'[^'\n]*'|[^\s;|&<>"'])+""")


class SpelledPaths(NamedTuple):
    """The paths outside its directory that one call spells out, by where it does so."""

    shared: Sequence[str] = ()  # by the line, for all tasks
    in_code: Sequence[str] = ()  # which probably uses only a part of a folder
    programs: Sequence[str] = ()  # which no task changes
    by_row: Sequence[Sequence[str]] = ()

    def distinct(self) -> list[str]:
        """Return each once."""
        own = (each for row in self.by_row for each in row)
        return list(dict.fromkeys([*self.programs, *self.shared, *own, *self.in_code]))


class ChangeKind(IntEnum):
    """What has happened to a file since an add."""

    NEW = 0
    REWRITTEN = 1
    REMOVED = 2


class OutsideChange(NamedTuple):
    """A file that differs from its version at an add."""

    path: str
    fate: ChangeKind
    at: float  # when its status, or else that of a folder above it, last changed


class SpellingCollector:
    """Makes the SpelledPaths of a call. `home` is what ~ stands for."""

    def __init__(self, tree: Tree, home: str) -> None:
        self._tree = tree
        self._home = home.rstrip("/")
        self._shared: list[str] = []
        self._by_row: list[Sequence[str]] = []

    def add_shared(self, mentions: Iterable[Mention]) -> None:
        """Take in what all tasks name."""
        self._shared += self._spellings(mentions)

    def add_row(self, mentions: Iterable[Mention]) -> None:
        """Take in what the next row names."""
        self._by_row.append(self._spellings(mentions))

    def finish(
        self, code: Mapping[str, str], called: Iterable[str], environ: Mapping[str, str]
    ) -> SpelledPaths:
        """Add the programs, and what the code spells out, also that outside."""
        programs = self._programs(called, environ)
        in_code: dict[str, None] = {}
        first_row = [each for row in self._by_row[:1] for each in row]
        waiting = [*code, *programs, *self._shared[:IN_CODE_MAX], *first_row]
        left_bytes = code_variables.BYTES_MAX
        for file in waiting:
            text = code.get(file, "")
            if not text and left_bytes > 0:
                relative = os.path.relpath(file, self._tree.top)
                text = code_variables.code_in(self._tree, relative, left_bytes)
                left_bytes -= len(text)
            for spelling in self._spellings(_mentions_in(file, text, self._home)):
                if spelling not in in_code and len(in_code) < IN_CODE_MAX:
                    in_code[spelling] = None
                    waiting.append(spelling)
        by_row = self._by_row if any(self._by_row) else ()
        return SpelledPaths(self._shared, list(in_code), programs, by_row)

    def _programs(self, names: Iterable[str], environ: Mapping[str, str]) -> list[str]:
        paths = filter(None, (probing.find_program(name, environ) for name in names))
        own = (p for p in paths if not _OF_THE_DISTRIBUTION.match(os.path.realpath(p)))
        return list(self._spellings(map(Mention, own)))

    def _spellings(self, mentions: Iterable[Mention]) -> tuple[str, ...]:
        return tuple(dict.fromkeys(filter(None, map(self._spelling, mentions))))

    def _spelling(self, mention: Mention) -> str:
        path = mention.path
        may_lead_out = path.startswith(("/", "~/")) or ".." in path
        if mention.is_output or not may_lead_out or "\0" in path:
            return ""
        top = self._home if path.startswith("~/") else self._tree.top
        path = path[2:] if path.startswith("~/") else path
        full = os.path.normpath(os.path.join(top, path))
        if places.is_within_any(full, self._tree.roots) or not self._may_be_input(full):
            return ""
        if mention.is_pattern:
            return os.path.normpath(os.path.join(glob.escape(top), path))
        is_mere_folder = mention.extent is not Extent.WHOLE and os.path.isdir(full)
        return "" if is_mere_folder else glob.escape(full)

    def _may_be_input(self, path: str) -> bool:
        if places.is_within_any(path, outside_paths.MACHINE_FOLDERS):
            return places.is_within_any(path, outside_paths.USER_FOLDERS)
        is_general = is_wide(path, self._home) or _OF_THE_DISTRIBUTION.match(path + "/")
        return not (is_general or places.is_within(self._tree.top, path))


def without_outputs(file: str, code: str) -> str:
    """Return some code without the words to which it redirects."""
    is_shell = code_variables.is_shell_code(file, code)
    return _REDIRECTION.sub("", code) if is_shell else code


def _mentions_in(file: str, code: str, home: str) -> Iterator[Mention]:
    """Yield the outside paths in a file's code.

    Hidden and system folders, and those around the file, count without their contents:
    a wrapper script names the folder of a whole installation, which is no input.
    """
    for path in outside_paths.spelled_in(without_outputs(file, code)):
        is_hidden = path.startswith("~/.") or places.is_hidden_in(path, home)
        is_around = places.is_within(file, path)
        if is_hidden or is_around or places.is_system(path):
            yield Mention(path, Extent.ENTRY)
        else:
            yield Mention(path, is_pattern="*" in path)
        if path.startswith("../"):  # as for an include
            yield Mention(os.path.join(os.path.dirname(file), path), Extent.ENTRY)


class _Looks:
    """The present status of the files that spelled paths refer to."""

    def __init__(self, state: str) -> None:
        self.cut_short: list[str] = []  # spellings with too many files
        self._state = state
        self._left = WALKED_MAX

    def at(self, spelling: str) -> dict[str, os.stat_result]:
        found = {}
        waiting = sorted(glob.glob(spelling))
        named = len(waiting)
        for number, path in enumerate(waiting):
            with suppress(OSError):
                status = os.stat(path)
                if stat.S_ISREG(status.st_mode):
                    found[path] = status
                elif number < named or not os.path.islink(path):
                    waiting += self._entries(path, spelling)
        return found

    def _entries(self, folder: str, spelling: str) -> list[str]:
        if folder == self._state or folder.endswith("/__pycache__"):
            return []
        names = sorted(os.listdir(folder)) if self._left > 0 else [""]
        if len(names) > self._left:
            self.cut_short.append(spelling)
            del names[self._left :]
        self._left -= len(names)
        return [f"{folder}/{name}" for name in names if not TRANSIENT.match(name)]


def _version(status: os.stat_result) -> int:
    text = f"{status.st_size} {status.st_mtime_ns}"
    return int(entries.short_hash(text.encode())[:VERSION_DIGITS], 16)


def note_versions(state: str, listed_us: int, spellings: SpelledPaths) -> None:
    """Note the versions for the add that has listed its directory at some time."""
    looks = _Looks(state)
    versions: NamesByFolder = {
        spelling: {path: _version(each) for path, each in looks.at(spelling).items()}
        for spelling in spellings.distinct()
    }
    for spelling in set(looks.cut_short):
        versions[spelling] = {**versions[spelling], CUT_SHORT: 0}
    if versions:
        with suppress(OSError):  # The times of the files then have to do.
            key = AddedNames(state, KIND).store(versions)
            FetchNotes(state).append(_notes_of(listed_us), key)


def _notes_of(listed_us: int) -> str:
    return f"add {listed_us}"  # No label has a space.


def changed_outside(site: WorkSite, request: Json) -> Json:
    """A remote function: return the changes since some adds, each by spelling.

    Delivered results are left out. The spellings with too many files follow.
    """
    spellings, adds, delivered = request
    results = set(delivered)
    looks = _Looks(site.state)
    changes = []
    now = {spelling: looks.at(spelling) for spelling in spellings}
    for listed_us in adds:
        noted: NamesByFolder = {}
        path = FetchNotes(site.state).path_of(_notes_of(listed_us))
        with suppress(OSError, ValueError), open(path) as file:
            noted = AddedNames(site.state, KIND).load(file.read()) or {}
        found: dict[str, list[OutsideChange]] = {}
        for spelling, files in now.items():
            for change in _changes(noted.get(spelling), files, listed_us):
                if not (results and os.path.realpath(change.path) in results):
                    found.setdefault(spelling, []).append(change)
        changes.append(found)
    return changes, looks.cut_short


def _changes(
    before: Mapping[str, int] | None, now: Mapping[str, os.stat_result], listed_us: int
) -> Iterator[OutsideChange]:
    """Compare files with the versions that were noted when a job was added.

    If none were noted, as for a job of version 1.4, only the times are compared.
    """
    for path, status in now.items():
        if before is not None and path in before:
            if before[path] != _version(status):
                yield OutsideChange(path, ChangeKind.REWRITTEN, status.st_ctime)
        elif status.st_ctime_ns > listed_us * 1000:
            fate = ChangeKind.REWRITTEN if before is None else ChangeKind.NEW
            yield OutsideChange(path, fate, status.st_ctime)
        elif before is not None and CUT_SHORT not in before:  # Its folder was moved in.
            yield OutsideChange(path, ChangeKind.NEW, _folder_change(path, listed_us))
    for path in before or ():
        if path != CUT_SHORT and path not in now and not os.path.isfile(path):
            yield OutsideChange(
                path, ChangeKind.REMOVED, _folder_change(path, listed_us)
            )


def _folder_change(path: str, listed_us: int) -> float:
    """Return the time of the nearest change above a path since an add, or else 0."""
    for folder in reversed(list(places.descent(os.path.dirname(path)))):
        with suppress(OSError):
            status = os.lstat(folder)
            if status.st_ctime_ns > listed_us * 1000:
                return status.st_ctime
    return 0.0
