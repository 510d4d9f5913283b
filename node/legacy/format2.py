"""Inputs and results in storage format 2, which are tar archives, read as manifests.

Nothing writes this form any more, but stored records still name such contents. They
are recognised by the missing magic line. The entries point into the archive, so
nothing is unpacked or stored again.

In these archives each member has a pax comment in JSON: `time` in nanoseconds, `was`
(the size and time of the input that a result replaces), `left_out` or `missing`. A
member cancels the one before it if that has the same name. There are no end blocks.
"""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING

from node.contents.hashing import digest_of_all
from node.contents.manifest import (
    NUMBER_MAX,
    BadManifest,
    Entry,
    Kind,
    Manifest,
    Source,
    check_path,
    index_by_path,
    open_source,
)
from node.contents.unsent_versions import stat_version
from node.errors import MALFORMED

if TYPE_CHECKING:
    from tarfile import TarInfo


def read_archive(source: Source) -> Manifest:
    """Read such inputs or results. Raises BadManifest or OSError."""
    import tarfile  # 1 MiB that most nodes never need

    archive = Manifest(source, {})
    entries: dict[str, Entry] = {}
    notes = []
    problems = []
    try:
        for member in _members(source):
            comment = json.loads(member.pax_headers["comment"])
            path = check_path(member.name)
            entries.pop(path, None)
            if "left_out" in comment:
                notes.append(f"{path} was left out: {comment['left_out']}")
            elif "missing" in comment:
                problems.append(f"{path}: {comment['missing']}")
            elif member.isdir():
                mode = member.mode & 0o777
                entries[path] = Entry(path, Kind.DIRECTORY, mode, is_fresh=True)
            else:
                entries[path] = _file(archive, member, comment["time"], comment["was"])
        return Manifest(source, index_by_path([*entries.values()]), notes, problems)
    except (tarfile.TarError, *MALFORMED) as error:
        raise BadManifest(f"an archive of files is damaged: {error!s:.200}") from None


def _members(source: Source) -> list[TarInfo]:
    import tarfile

    with open_source(source) as file:
        size = file.seek(0, os.SEEK_END)
        if size == 0:
            return []
        file.seek(0)
        members = []
        with tarfile.open(fileobj=file, mode="r:", encoding="utf-8") as archive:
            for member in archive:
                if not 0 <= member.size <= size - member.offset_data:
                    raise ValueError("it is cut short")
                members.append(member)
        # tarfile takes a damaged header for the end of the archive.
        end = members[-1].offset_data + members[-1].size if members else 0
        if size - end >= tarfile.BLOCKSIZE:
            raise ValueError("a header is wrong")
        return members


def _file(archive: Manifest, member: TarInfo, time_ns: object, was: object) -> Entry:
    if not member.isreg() or not isinstance(time_ns, int) or abs(time_ns) > NUMBER_MAX:
        raise ValueError(f"{member.name!r} is not a file with a time")
    entry = Entry(
        path=member.name,
        kind=Kind.FILE,
        mode=member.mode & 0o777,
        time_ns=time_ns,
        size=member.size,
        offset=member.offset_data,
        base=stat_version(*was) if isinstance(was, list) else "",
    )
    return entry._replace(digest=digest_of_all(archive.inline_pieces(entry)))
