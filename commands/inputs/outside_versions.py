"""The versions of the files outside its directory that a map spells out. May block.

A task on the caller's machine, or on a shared mount, reads such files directly, so no
view notes them. Each add therefore notes their sizes and times, and so does the end of
its job (final_versions.py). A later map asks what has changed, and whether between two
such notes. commands/submit/outside_changes.py decides what follows from that.

A *spelling* is an absolute path or pattern. It stands for the files that it matches,
and for those in the folders that it matches.
"""

from __future__ import annotations

import glob
import os
import re
import stat
import time
from contextlib import suppress
from enum import IntEnum
from typing import Iterable, Iterator, Mapping, Sequence

from commands.bash.mentions import Extent, Mention
from commands.inputs import outside_paths
from commands.port.remote_work import Json, WorkSite
from commands.software import code_variables
from leoronic.shared import file_status
from leoronic.shared.tree import TRANSIENT, Tree
from node.contents.spelling import without_backup_ending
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
    LATE = 3  # new, and it was not there when the job ended


class OutsideChange(NamedTuple):
    """A file that differs from its version at an add."""

    path: str
    fate: ChangeKind
    # When its status, or else that of a folder above it, last changed. None if its disk
    # does not tell that by this machine's clock.
    at: float | None
    is_during_job: bool  # It may have happened between an add and the end of its job.
    is_result: bool = False  # A task of the job has left a result at that path.


class SpellingCollector:
    """Makes the SpelledPaths of a call. `home` is what ~ stands for."""

    def __init__(self, tree: Tree, home: str) -> None:
        self._tree = tree
        self._home = home.rstrip("/")
        self._shared: dict[str, None] = {}
        self._by_row: list[Sequence[str]] = []

    def add_shared(self, mentions: Iterable[Mention]) -> None:
        """Take in what all tasks name."""
        self._shared.update(dict.fromkeys(self._spellings(mentions)))

    def begin_portion(self) -> None:
        """Forget the rows so far."""
        self._by_row = []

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
        waiting = [*code, *programs, *list(self._shared)[:IN_CODE_MAX], *first_row]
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
        return SpelledPaths(list(self._shared), list(in_code), programs, self.by_row)

    @property
    def by_row(self) -> Sequence[Sequence[str]]:
        """As in SpelledPaths."""
        return self._by_row if any(self._by_row) else ()

    def _programs(self, names: Iterable[str], environ: Mapping[str, str]) -> list[str]:
        paths = filter(None, (probing.find_program(name, environ) for name in names))
        own = (p for p in paths if not _OF_THE_DISTRIBUTION.match(os.path.realpath(p)))
        return list(self._spellings(map(Mention, own)))

    def _spellings(self, mentions: Iterable[Mention]) -> tuple[str, ...]:
        return tuple(dict.fromkeys(filter(None, map(self._spelling, mentions))))

    def outside_path(self, word: str) -> str:
        """Return the absolute path for a word that may name data outside, or ''."""
        if not (word.startswith(("/", "~/")) or ".." in word) or "\0" in word:
            return ""
        full = os.path.normpath(os.path.join(*self._anchored(word)))
        is_inside = places.is_within_any(full, self._tree.roots)
        return full if not is_inside and self._may_be_input(full) else ""

    def _anchored(self, word: str) -> tuple[str, str]:
        return (self._home, word[2:]) if word[:2] == "~/" else (self._tree.top, word)

    def _spelling(self, mention: Mention) -> str:
        full = "" if mention.is_output else self.outside_path(mention.path)
        if not full:
            return ""
        if mention.is_pattern:
            top, path = self._anchored(mention.path)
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
    _note(state, f"add {listed_us}", spellings.distinct())  # No label has a space.


def note_final_versions(site: WorkSite, listed_us: Json) -> Json:
    """A remote function: note the versions again, after the job of an add."""
    _note(site.state, f"end {listed_us}", _noted(site.state, f"add {listed_us}")[0])
    time.sleep(file_status.TICK_S)  # From then on, an edit gives another version.


def _note(state: str, name: str, spellings: Iterable[str]) -> None:
    if os.path.exists(FetchNotes(state).path_of(name)):
        return
    looks = _Looks(state)
    versions: NamesByFolder = {
        spelling: {path: _version(each) for path, each in looks.at(spelling).items()}
        for spelling in spellings
    }
    for spelling in set(looks.cut_short):
        versions[spelling] = {**versions[spelling], CUT_SHORT: 0}
    if versions:
        with suppress(OSError):  # The times of the files then have to do.
            FetchNotes(state).append(name, AddedNames(state, KIND).store(versions))


def _noted(state: str, name: str) -> tuple[NamesByFolder, int]:
    """Return the versions in a note, and its time in ns."""
    with suppress(OSError, ValueError), open(FetchNotes(state).path_of(name)) as file:
        versions = AddedNames(state, KIND).load(file.read())
        return versions or {}, os.fstat(file.fileno()).st_mtime_ns
    return {}, 0


def changed_outside(site: WorkSite, request: Json) -> Json:
    """A remote function: return the changes since some adds, each by spelling.

    Each add comes with whether its tasks have ended, and the latest is first. The
    job's `own` files are left out, and so is the removal of those that it has
    `written`. The spellings with too many files follow. One that is not `common` to all
    tasks counts only for the adds that have noted it, if any have.
    """
    spellings, common, adds, own, written = request
    ignored = set(own)
    looks = _Looks(site.state)
    changes = []
    now = {spelling: looks.at(spelling) for spelling in spellings}
    by_jobs: set[str] = set()  # the paths that this add or a later one may have changed
    for_all = [*common, *_unnoted(site.state, set(now).difference(common), adds)]
    for listed_us, has_ended in adds:
        first = _noted(site.state, f"add {listed_us}")[0]
        if has_ended:
            _note(site.state, f"end {listed_us}", first)
        final, ended_ns = _noted(site.state, f"end {listed_us}")
        found: dict[str, list[OutsideChange]] = {}
        for spelling in dict.fromkeys([*first, *for_all]) if first else now:
            files = now.get(spelling)
            if files is None:
                continue
            for path, fate in _changes(first.get(spelling), files, listed_us):
                real = os.path.realpath(path) if ignored or written else path
                is_own = without_backup_ending(real) in ignored
                if is_own or (fate is ChangeKind.REMOVED and real in written):
                    continue
                status = _changed_status(path, files.get(path), fate, listed_us)
                last = final.get(spelling) if has_ended else None
                if last is None or not _is_later(last, ended_ns, path, files, status):
                    if spelling in first or not first:  # Otherwise it had other values.
                        by_jobs.add(path)
                elif fate is ChangeKind.NEW and path not in last:
                    fate = ChangeKind.LATE
                is_exact = status is not None and file_status.has_exact_times(status)
                at = status.st_ctime if status and is_exact else None
                is_in_own = not ignored.isdisjoint(places.descent(real))
                is_result = written.get(real, is_in_own)
                change = OutsideChange(path, fate, at, path in by_jobs, is_result)
                found.setdefault(spelling, []).append(change)
        changes.append(found)
    return changes, looks.cut_short


def _unnoted(
    state: str, spellings: set[str], adds: Iterable[tuple[int, bool]]
) -> list[str]:
    for listed_us, _ in adds if spellings else ():
        spellings.difference_update(_noted(state, f"add {listed_us}")[0])
    return sorted(spellings)


def _is_later(
    final: Mapping[str, int],
    ended_ns: int,
    path: str,
    now: Mapping[str, os.stat_result],
    changed: os.stat_result | None,
) -> bool:
    """Return whether a file has certainly changed after its job's end was noted.

    A file server's mount may show a worker's last write late. So its times can raise a
    doubt, but they never remove one.
    """
    version = _version(now[path]) if path in now else None
    if final.get(path) == version or (CUT_SHORT in final and path not in final):
        return False
    if changed is None or file_status.has_exact_times(changed):
        return True
    return file_status.is_touched_since(changed, ended_ns)


def _changes(
    before: Mapping[str, int] | None, now: Mapping[str, os.stat_result], listed_us: int
) -> Iterator[tuple[str, ChangeKind]]:
    """Compare files with the versions that were noted when a job was added.

    If none were noted, as for a job of version 1.4, only the times are compared.
    """
    for path, status in now.items():
        is_touched = file_status.is_touched_since(status, listed_us * 1000)
        if before is None:
            if is_touched:
                yield path, ChangeKind.REWRITTEN
        elif path in before:
            if before[path] != _version(status):
                yield path, ChangeKind.REWRITTEN
        elif is_touched or CUT_SHORT not in before:
            yield path, ChangeKind.NEW
    for path in before or ():
        if path != CUT_SHORT and path not in now and not os.path.isfile(path):
            yield path, ChangeKind.REMOVED


def _changed_status(
    path: str, own: os.stat_result | None, fate: ChangeKind, listed_us: int
) -> os.stat_result | None:
    """Return the status that dates a change: a folder's, after a move or a removal."""
    added_ns = listed_us * 1000
    if own and (
        fate is ChangeKind.REWRITTEN or file_status.is_touched_since(own, added_ns)
    ):
        return own
    for folder in reversed(list(places.descent(os.path.dirname(path)))):
        with suppress(OSError):
            status = os.lstat(folder)
            if file_status.is_touched_since(status, added_ns):
                return status
    return own
