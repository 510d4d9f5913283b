"""Making the pieces of a file into inputs, on the machine that has the file.

Each piece becomes a content in place (node/contents/references.py). So nothing is
copied at the add, a worker is sent only the pieces of its tasks, and a change of the
file is noticed like that of any file in place. But the file may grow, as a log does:
the bytes before each cut and before its old end show that it is still the same.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import closing
from typing import Iterator, NamedTuple

from commands.inputs.cutting import CutRules, Cutter
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.remote_work import Json, Replies, WorkSite
from commands.port.wording import amount, quoted
from leoronic.shared.file_status import Likeness, compare, may_have_grown, stamp_of
from leoronic.shared.tree import real_path
from node.contents.references import Reference
from node.contents.seen_bytes import SeenBytes
from node.workspace.inputs_in_place import (
    await_settled,
    marked,
    piece_of_file,
    reference_in_place,
    salted,
    store_references,
)
from records.needs import File

PIECES_MAX = 100_000  # Each has an entry in the inventory of every comrade.
PROGRESS_S = 0.3


class PieceRequest(NamedTuple):
    """Which file to cut, and how."""

    name: str  # as typed
    path: str  # absolute
    rules: CutRules
    header_lines: int  # 0 unless the user has counted them
    is_dry_run: bool


async def pieces_for(call: Call, request: PieceRequest) -> list[File]:
    """Have a file of the caller's cut, and return its pieces."""
    with closing(Replies(call, call.ghost, cut_file, request)) as replies:
        reply = await replies.next()
        while isinstance(reply, str):
            call.progress(reply)
            reply = await replies.next()
    messages, pieces = reply
    for message in messages:
        call.err(message)
    return [File(request.name, digest, size, 0o600) for digest, size in pieces]


def cut_file(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: yield lines of progress, then messages and the pieces."""
    name, path, rules, header_lines, is_dry_run = PieceRequest(*fields)
    pieces: list[Reference] = []
    try:
        whole = _reference_to_whole(site, real_path(path))
        with open(whole.path, "rb") as file:
            whole = marked(whole, file.fileno(), whole.added.size)
            cutter = Cutter(
                file, name, whole.added.size, CutRules(*rules), header_lines
            )
            yield from _cut(cutter, whole, file.fileno(), pieces)
            status = os.fstat(file.fileno())
            if not _keeps_its_end(whole, file.fileno(), status):
                raise OSError("it changed while it was read. Wait until it is complete")
    except OSError as error:
        problem = error.strerror or str(error)
        raise UsageError(f"cannot cut {quoted(name)}: {problem}") from None
    if not is_dry_run:
        pieces = [salted(site.contents, piece, status) for piece in pieces]
        store_references(site.contents, pieces)
    yield cutter.messages(), [(piece.digest, piece.content_bytes) for piece in pieces]


def _reference_to_whole(site: WorkSite, path: str) -> Reference:
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        raise OSError("it is not an ordinary file. Write the data to one first")
    if site.is_protected(path):
        raise OSError("it is one of Leoronic's own files")
    whole = reference_in_place(site.lasting_id, path, stamp_of(status))
    await_settled([whole])
    originals = site.contents.originals
    earlier = originals.table.piece_like(whole) if originals.sizes else None
    if (
        earlier
        and earlier.added != whole.added
        and originals.checks.is_current(earlier)
    ):
        # --resume knows pieces by their names, which a chmod must not change.
        named = reference_in_place(site.lasting_id, path, earlier.added)
        return named._replace(latest=whole.latest)
    return whole


def _keeps_its_end(whole: Reference, fd: int, status: os.stat_result) -> bool:
    has_changed = compare(whole.latest, status) is Likeness.CHANGED
    if has_changed and not may_have_grown(whole.latest, status):
        return False
    return SeenBytes(whole.marks).matches(fd)


def _cut(
    cutter: Cutter, whole: Reference, fd: int, pieces: list[Reference]
) -> Iterator[str]:
    """Fill a list with the pieces, and yield lines of progress meanwhile."""
    refusal = cutter.refusal()
    if refusal:
        raise UsageError(refusal)
    due = time.monotonic() + PROGRESS_S
    for start, stop in cutter.pieces():
        if len(pieces) == PIECES_MAX:
            raise OSError(f"it makes over {PIECES_MAX:,} pieces. Ask for larger ones")
        piece = piece_of_file(whole, cutter.rules, cutter.header_bytes, start, stop)
        pieces.append(marked(piece, fd, cutter.header_bytes, start, stop))
        if time.monotonic() >= due:
            due = time.monotonic() + PROGRESS_S
            yield f"finding the records: {amount(stop)} of {amount(whole.added.size)}"
    if cutter.misfit():
        raise UsageError(cutter.misfit())
