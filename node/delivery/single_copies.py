"""What a delivery does so that the user's disk holds large data only once (D23).

- A stored result becomes the delivered file through a hard link. The store gives up its
  own name afterwards, so a failure in between loses nothing.
- Every delivered file can stand for the stored result, which the bound may then remove.
- A file in place that is about to be replaced moves into the store, if a task needs it.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import threading
from contextlib import suppress
from typing import Collection, Iterable, Mapping

from leoronic.shared.file_status import has_size_and_time
from node.contents.content_store import ContentStore
from node.contents.manifest import BadManifest, Entry, Manifest, outline_of
from node.contents.references import reference_to
from node.delivery.staging import create_temporary
from node.disk import attributes_of, discard
from node.errors import FileChanged
from records.compat import NamedTuple
from records.digests import is_in_place

_linking = threading.Lock()  # Two results may have the same content.


class DeliveredFile(NamedTuple):
    """An entry of a result, where it is, and for a large one its time just then."""

    entry: Entry
    path: str
    time_ns: int


def link_stored(contents: ContentStore, digest: str, path: str) -> bool:
    """Give a stored content a temporary path, if it is then like a new file there.

    A folder may give its files another group, an ACL or a security label.
    """
    stored = os.path.realpath(contents.path(digest))
    with _linking, suppress(OSError):
        status = os.lstat(stored)
        with create_temporary(path) as file:
            new = os.fstat(file.fileno())
            attributes = attributes_of(file.fileno())
        os.unlink(path)
        if status.st_nlink > 1 or _ownership(status) != _ownership(new):
            return False
        os.chmod(stored, 0o600)
        for name in attributes_of(stored).keys() - attributes.keys():
            os.removexattr(stored, name)
        if attributes_of(stored) == attributes:
            os.utime(stored)
            os.link(stored, path)
            return True
    return False


def _ownership(status: os.stat_result) -> tuple[int, int, int]:
    return status.st_dev, status.st_uid, status.st_gid


def refer_to_files(contents: ContentStore, files: Iterable[DeliveredFile]) -> None:
    """Let the large files of a result stand for their contents."""
    large = [file for file in files if file.entry.is_large]
    _refer(contents, large)  # first, so that no content seems to be gone meanwhile
    linked = [file for file in large if _is_linked(contents, file.entry.digest)]
    for file in linked:
        contents.unlink(file.entry.digest)
    _refer(contents, linked)  # They have a new status.


def _is_linked(contents: ContentStore, digest: str) -> bool:
    with suppress(OSError):
        return os.stat(contents.path(digest)).st_nlink > 1
    return False


def _refer(contents: ContentStore, files: list[DeliveredFile]) -> None:
    references = []
    for entry, path, time_ns in files:
        with suppress(OSError):
            status = os.lstat(path)
            if has_size_and_time(status, entry.size, time_ns):
                references.append(reference_to(path, status, entry.digest))
    if references:
        with suppress(OSError):  # The files are home all the same.
            contents.originals.add(references)


def refer_to_inline(
    contents: ContentStore,
    digest: str,
    manifest: Manifest,
    paths: Mapping[str, str],
    top: str,
) -> None:
    """Let the small files of a result, at some `paths`, stand for its manifest."""
    inline = [paths.get(e.path, os.path.join(top, e.path)) for e in manifest.inline()]
    with suppress(BadManifest, OSError):  # It is an archive of format 2.
        contents.originals.add_outline(digest, outline_of(manifest.source, inline))


def keep_for_tasks(
    contents: ContentStore,
    path: str,
    status: os.stat_result,
    spent: Collection[str],
    is_leaving: bool,
) -> bool:
    """Store a file in place before it changes; return whether it is such a file.

    Without room for it, the tasks that need it fail and name it.
    """
    originals = contents.originals
    references = []
    with suppress(OSError):
        if stat.S_ISREG(status.st_mode):
            references = [
                e for e in originals.at(path, status) if is_in_place(e.digest)
            ]
        for each in references:
            digest = each.digest
            name = each.owner or digest
            is_needed = contents.use.may_be_input(name) or contents.use.is_fresh(name)
            if digest in contents.held or name in spent or not is_needed:
                continue
            may_move = is_leaving and os.lstat(path).st_nlink == 1
            may_move = may_move and originals.checks.is_intact(each, path)
            if not (may_move and _link_into(contents, path, digest)):
                with suppress(FileChanged):  # That job had another version.
                    contents.keep_as(digest, contents.pieces(digest), status.st_size)
    return bool(references)


def _link_into(contents: ContentStore, path: str, digest: str) -> bool:
    scratch = contents.scratch_path()
    try:
        os.link(path, scratch)
        return bool(contents.adopt(scratch, digest, is_fresh=False))
    except OSError:
        return False
    finally:
        discard(scratch)
