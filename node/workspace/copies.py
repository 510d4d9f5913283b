"""What is placed in the working directory for runs, and its removal.

The FILES of a seven-field task are copied there under unique names, since the task may
write to them. With --keep-names each copy then gets its own name, and a hidden *owner
file* beside it names the run. No node that shares the directory can therefore mistake
a copy for the user's file, or another run's copy for its own.

A copy that its task has changed is a result, and stays under its unique name.

Each path is noted in a file on the state disk before it is created, so that the next
start can remove whatever a crash left. A complete copy is noted again, as "DIGEST SIZE
PATH". Every method may block.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from functools import lru_cache, partial
from typing import Callable

from leoronic.shared.file_status import Signature, signature
from node.contents.content_store import ContentStore
from node.contents.filesystem import (
    make_directories,
    missing_directories,
    remove_tree,
    set_mode,
)
from node.contents.hashing import digest_of, digest_of_all, pieces_of
from node.workspace.copy_names import kept_name, unique_name
from node.workspace.copying import copy_content
from node.workspace.reuse import Reuse, is_worth_keeping
from records.needs import File, Needs

RUN_PREFIX = "leoronic-"  # of a run's name, which its notes and its copies begin with
DIGESTS_CACHED = 20_000  # more than the FILES of one task


def run_name(run_key: str) -> str:
    """Return the name under which things are placed for a run."""
    return RUN_PREFIX + digest_of(run_key.encode())[:12]


class Copies:
    """The files of runs in `directory`. Their notes are in the directory `notes`."""

    def __init__(self, directory: str, notes: str, contents: ContentStore) -> None:
        self._directory = directory
        self._notes = notes
        self._contents = contents
        self._idle_name = run_name(os.urandom(8).hex())  # as if idle copies had a run
        prefix = os.path.join(directory, self._idle_name)
        self._reuse = Reuse(prefix, partial(self.note, self._idle_name))

    # --- placing ----------------------------------------------------------------------

    def place(self, run: str, needs: Needs, is_cancelled: Callable[[], bool]) -> None:
        """Copy all FILES of a run. Raises OSError or ValueError."""
        self._reuse.drop_others(needs.files)
        for index, file in enumerate(needs.files):
            unique = unique_name(run, index, file.name)
            if needs.keep_names:
                path = self._place_with_name(run, file, unique, is_cancelled)
            else:
                path = os.path.join(self._directory, unique)
                self._copy(run, file, path, is_cancelled)
                self._note_whole(run, file, path)
            if path and is_worth_keeping(file):
                self._reuse.watch(run, file, path)

    def note(self, run: str, path: str) -> None:
        """Note a path that is about to be created for a run."""
        with open(os.path.join(self._notes, run), "ab", 0) as notes:
            notes.write(os.fsencode(path) + b"\0")

    def _note_whole(self, run: str, file: File, path: str) -> None:
        self.note(run, f"{file.digest} {file.size} {path}")

    def _place_with_name(
        self, run: str, file: File, unique: str, is_cancelled: Callable[[], bool]
    ) -> str:
        """Place a file under its own name; return the copy's path, or '' for none."""
        name = kept_name(file.name)
        if not self.may_place(f"{file.digest} {name}"):
            raise ValueError(f"a different {file.name} is already there")
        path = self._inside(name)
        if os.path.lexists(path):
            return ""  # The user's own file has the same contents, and stays.
        folder = os.path.dirname(path)
        for missing in missing_directories(folder):
            self.note(run, missing)
        make_directories(folder)
        copy = os.path.join(folder, unique)
        self._copy(run, file, copy, is_cancelled)
        self._note_whole(run, file, path)
        with open(_owner_file(path), "x") as owner:
            owner.write(run)
        with open(path, "xb"):  # This fails if someone has created it meanwhile.
            os.replace(copy, path)
        return path

    def _copy(
        self, run: str, file: File, path: str, is_cancelled: Callable[[], bool]
    ) -> None:
        self.note(run, path)
        if self._reuse.take(file, path):
            set_mode(path, file.mode & 0o777)
            return
        with open(path, "xb", 0) as copy:
            copy_content(self._contents, file, copy.fileno(), is_cancelled)
            set_mode(copy.fileno(), file.mode & 0o777)

    # --- removing ---------------------------------------------------------------------

    def remove(self, run: str, has_crashed: bool = False) -> None:
        """Remove what was placed for a run, except the copies that have changed.

        Such a copy gives up a kept name, which the next task may need. After a crash it
        does not, because the change may be the user's.
        """
        untouched = self._reuse.forget(run)
        notes = os.path.join(self._notes, run)
        with suppress(OSError), open(notes, "rb") as file:
            contents: dict[str, str] = {}  # "DIGEST SIZE" or "", by path
            for note in os.fsdecode(file.read()).split("\0")[:-1]:
                content, slash, path = note.partition("/")
                contents[slash + path] = content
            for path, content in reversed(list(contents.items())):
                with suppress(OSError, ValueError):
                    is_intact = path in untouched or _has_content(path, content)
                    if not os.path.basename(path).startswith((run, "." + run)):
                        _remove_kept_name(path, run, is_intact, has_crashed)
                    elif is_intact or not content:
                        remove_tree(path)
            os.unlink(notes)

    def recycle(self, run: str) -> None:
        """Like `remove` for a run that has ended, but keep untouched large copies."""
        self._reuse.keep(run)
        self.remove(run)

    def remove_idle(self) -> None:
        """Remove the copies that `recycle` has kept."""
        self._reuse.forget_idle()
        self.remove(self._idle_name)

    def noted_runs(self) -> list[str]:
        """Return the names of all runs that have something placed."""
        return [name for name in os.listdir(self._notes) if name.startswith(RUN_PREFIX)]

    # --- conditions -------------------------------------------------------------------

    def has_file(self, name: str) -> bool:
        """Return whether a file or directory of that name is in the directory."""
        return os.path.exists(self._inside(os.path.realpath(self._inside(name))))

    def may_place(self, argument: str) -> bool:
        """Return whether a run can have a content under a name: "DIGEST NAME"."""
        digest, _, name = argument.partition(" ")
        path = self._inside(name)
        if os.path.lexists(_owner_file(path)):  # It is another run's copy.
            return False
        if not os.path.lexists(path):
            return True
        if os.path.islink(path) or not os.path.isfile(path):
            return False
        return _cached_digest(path, signature(os.stat(path))) == digest

    def _inside(self, name: str) -> str:
        """Return the path of a name. Raises ValueError if it leaves the directory."""
        top = os.path.realpath(self._directory)
        folder = os.path.realpath(os.path.join(top, os.path.dirname(name)))
        if os.path.commonpath([top, folder]) != top:
            raise ValueError(f"{name} leads out of {self._directory}")
        return os.path.join(folder, os.path.basename(name))


def _has_content(path: str, content: str) -> bool:
    """Return whether a path is certainly a file with some "DIGEST SIZE"."""
    with suppress(OSError, ValueError):
        digest, size = content.split()
        status = os.lstat(path)
        if stat.S_ISREG(status.st_mode) and status.st_size == int(size):
            return digest_of_all(pieces_of(path)) == digest
    return False


def _remove_kept_name(path: str, run: str, is_intact: bool, has_crashed: bool) -> None:
    """Remove a copy with its own name, or a directory that was made for one."""
    owner = ""
    with suppress(OSError), open(_owner_file(path)) as file:
        owner = file.read()
    if not owner.startswith(run):
        os.rmdir(path)
        return
    folder, name = os.path.split(path)
    try:
        if is_intact:
            os.unlink(path)
        elif not has_crashed:
            os.rename(path, os.path.join(folder, f"{run}-{name}"))
    finally:
        os.unlink(_owner_file(path))


@lru_cache(maxsize=DIGESTS_CACHED)
def _cached_digest(path: str, version: Signature) -> str:
    """Return a file's digest. It is read again only when its signature changes."""
    return digest_of_all(pieces_of(path))


def _owner_file(path: str) -> str:
    folder, name = os.path.split(path)
    return f"{folder}/.leoronic-{digest_of(os.fsencode(name))[:12]}"
