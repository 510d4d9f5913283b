"""Placing a tar stream from tar_writer.py in a directory.

A hidden *ledger* in the directory lists the files that were placed, with their size and
time. Such a file is replaced if it is still as it was, and not open for writing. Any
other file of the same name is kept as NAME.~1~. Leoronic's own files are never touched,
nothing is written outside the directory, and a file is under its name whole or not at
all.

This takes its steps from staging.py, spelling.py and destination.py, as placing.py
does, but in another order. A running task may read a file that is being replaced, so
the backup is a hard link where possible, and the name is never free. placing.py moves
the file away instead, so that a delivery repeated after a crash makes no second backup.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import io
import json
import os
import stat
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import IO, TYPE_CHECKING, Iterable, cast

from leoronic.shared.file_status import is_as_written
from node.contents.filesystem import (
    PART_PREFIX,
    make_directories,
    set_mode,
    set_time,
    status_of,
    write_all,
)
from node.contents.manifest import check_path
from node.contents.protected import Protected
from node.contents.spelling import BACKUP, free_names
from node.delivery.destination import link_to_free_name
from node.delivery.staging import create_temporary
from node.delivery.tar_writer import BLOCK_BYTES
from node.delivery.writers import Writers
from node.disk import PIECE_BYTES, discard
from node.errors import MALFORMED, words

if TYPE_CHECKING:
    from tarfile import TarFile, TarInfo

SENT = ".leoronic_sent"  # the ledger of leoronic_send_file


class Unpacker:
    """Places files in `top`. A file that fails is noted, and the next one is taken."""

    def __init__(self, top: str, ledger: str, protected: Protected) -> None:
        make_directories(top)
        self.files = 0  # that the other end has
        self.new_files = self.new_bytes = 0
        self.left_out: list[str] = []
        self.backups: list[str] = []  # paths of the previous versions that were kept
        self.missing: list[str] = []
        above, name = os.path.split(top)
        self._top = os.path.join(os.path.realpath(above), name)
        if ledger == SENT:  # The working directory may be a link; a node's copy not.
            self._top = os.path.realpath(top)
        self._part = os.path.join(self._top, PART_PREFIX + os.urandom(8).hex())
        self._ledger = os.path.join(self._top, ledger)
        self._protected = protected
        self._writers = Writers()
        self._placed: dict[str, tuple[int, int]] = {}  # path -> size and time
        with open(self._ledger, "a+", encoding="ascii", errors="replace") as file:
            file.seek(0)
            for line in file:
                # A power cut can leave half a line.
                with suppress(*MALFORMED):
                    path, size, time_ns = json.loads(line)
                    self._placed[str(path)] = int(size), int(time_ns)

    def known(self) -> bytes:
        """Return, as JSON, the files that need not be sent again."""
        intact = {path: it for path, it in self._placed.items() if self._is_ours(path)}
        return json.dumps(intact).encode("ascii")

    def take(self, pieces: Iterable[bytes]) -> None:
        """Place all members. Raises OSError if the stream breaks off or is damaged."""
        import tarfile

        source = io.BufferedReader(_PiecesFile(chain(pieces, [bytes(2 * BLOCK_BYTES)])))
        try:
            with tarfile.open(mode="r|", fileobj=source, encoding="utf-8") as archive:
                self._take_members(archive)
            if source.read(PIECE_BYTES).strip(b"\0"):
                raise tarfile.TarError("a header is wrong")
        except (tarfile.TarError, *MALFORMED) as error:
            raise OSError(f"the files are damaged: {error}") from None
        finally:
            discard(self._part)

    def _take_members(self, archive: TarFile) -> None:
        previous = None
        problem = ""
        for member in iter(archive.next, None):
            # Before Python 3.13, no option stops tarfile from keeping every header.
            archive.members.clear()  # type: ignore[attr-defined]
            if previous is not None and member.name != previous.name:
                self._finish(previous, problem)
            previous = member
            problem = ""
            if member.isreg():
                problem = self._write_part(
                    cast("IO[bytes]", archive.extractfile(member))
                )
        if previous is not None:
            self._finish(previous, problem)

    def _write_part(self, source: IO[bytes]) -> str:
        """Write a file under the temporary name. Return why it is not whole."""
        problem = ""
        with create_temporary(self._part) as part:
            for piece in iter(partial(source.read, PIECE_BYTES), b""):
                try:
                    if not problem:
                        write_all(part.fileno(), piece)
                except OSError as error:
                    problem = words(error)
            if self._ledger.endswith(SENT):  # Tasks rely on it, also after a power cut.
                os.fsync(part.fileno())
        return problem

    def _finish(self, member: TarInfo, problem: str) -> None:
        """Place a member, or note why it is not there."""
        comment = dict(json.loads(member.pax_headers["comment"]))
        problem = problem or comment.get("missing", "")
        try:
            if "files" in comment:
                self.files = int(comment["files"])
            elif "left_out" in comment:
                self.left_out.append(f"{member.name}: {comment['left_out']}")
            elif member.isdir() and not problem:
                make_directories(self._full(member.name), member.mode & 0o777 | 0o700)
            elif member.isreg() and not problem:
                self._place(member, int(comment["time"]))
        except (OSError, ValueError) as error:
            problem = words(error)
        if problem:
            self.missing.append(f"{member.name}: {problem}")

    def _place(self, member: TarInfo, time_ns: int) -> None:
        from filecmp import cmp

        path = member.name
        full = self._full(member.name)
        status = status_of(full)
        is_ours = self._is_ours(path)
        if (
            not is_ours
            and os.path.isfile(full)
            and cmp(self._part, full, shallow=False)
        ):
            return
        if self._protected.covers(full):
            raise OSError("it would replace a part of Leoronic")
        if status is not None and stat.S_ISDIR(status.st_mode):
            raise OSError("a directory has that name")
        make_directories(os.path.dirname(full))
        back_up = status and (not is_ours or self._writers.of(full, status))
        self._move_part(full, member.mode & 0o777, time_ns, bool(back_up))
        self._placed[path] = member.size, time_ns
        with open(self._ledger, "a", encoding="ascii") as ledger:
            ledger.write("\n" + json.dumps([path, member.size, time_ns]))
        self.new_files += 1
        self.new_bytes += member.size

    def _move_part(self, full: str, mode: int, time_ns: int, back_up: bool) -> None:
        from shutil import move

        beside = os.path.join(os.path.dirname(full), os.path.basename(self._part))
        try:
            move(self._part, beside)  # That directory may be on another disk.
            set_mode(beside, mode)
            set_time(beside, time_ns)
            if back_up:
                self._back_up(full)
            os.replace(beside, full)
        finally:
            discard(beside)

    def _back_up(self, full: str) -> None:
        for backup in free_names(full, BACKUP):
            with suppress(FileExistsError):
                link_to_free_name(full, backup)
                self.backups.append(os.path.relpath(backup, self._top))
                return

    def _full(self, path: str) -> str:
        """Return where a member goes. Raises ValueError if that is outside."""
        full = os.path.join(self._top, check_path(path))
        if os.path.realpath(os.path.dirname(full)) != os.path.dirname(full):
            raise ValueError("a link leads elsewhere")
        return full

    def _is_ours(self, path: str) -> bool:
        """Return whether a file is still as it was placed."""
        placed = self._placed.get(path)
        full = os.path.join(self._top, path)
        return placed is not None and is_as_written(full, *placed)


class _PiecesFile(io.RawIOBase):
    """Pieces of bytes as a file."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:  # type: ignore[override]
        self._rest = self._rest or memoryview(next(self._pieces, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
