"""Remote functions that compare files in place with what earlier tasks had.

The version of a copied file is its hash, and that of a file in place follows from its
status. That of a small file nearby is keyed. One file may have had several kinds, so
unequal versions prove nothing.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from functools import lru_cache
from typing import Callable

from commands.port.remote_work import Json, WorkSite
from leoronic.shared.file_status import stamp_of, was_placed_at
from node.contents.filesystem import status_of
from node.contents.hashing import digest_of_all, pieces_of
from node.delivery.journal import journal_of
from node.errors import FileChanged
from node.view.caller.indexing import signing_key
from node.workspace.inputs_in_place import name_in_place
from records.digests import is_in_place, is_keyed, keyed, unsalted


def have_versions(site: WorkSite, request: Json) -> Json:
    """Answer `has_version` for some Questions (history.py) about one directory."""
    directory, questions, now = request
    top = os.path.realpath(directory)
    hash_of = lru_cache(maxsize=1)(_hash_of)  # The questions may be about one file.
    key = lru_cache(maxsize=1)(lambda: signing_key(site.state))

    def answer(path: str, version: str, is_made: bool) -> bool:
        full = os.path.join(top, path)
        if is_keyed(version):
            with suppress(OSError):
                digest = hash_of(full) if is_in_place(now[path]) else now[path]
                return keyed(key(), digest) == version
            return False
        if is_made and _is_as_delivered(site, full, version):
            return True
        return has_version(site, top, path, version, hash_of)

    return [answer(*question) for question in questions]


def _is_as_delivered(site: WorkSite, path: str, version: str) -> bool:
    """Return whether a file got its status when that version was delivered.

    Reading every small result of a library would take a seek for each. This is no
    proof, so it is only for outputs.
    """
    row = journal_of(site.state).at(path)
    if row is None or row.version != version:
        return False
    with suppress(OSError):
        status = os.lstat(path)
        return status.st_size == row.size and was_placed_at(status, row.time_ns)
    return False


def _hash_of(path: str) -> str:
    return digest_of_all(pieces_of(path))


def has_version(
    site: WorkSite,
    top: str,
    path: str,
    version: str,
    hash_of: Callable[[str], str] = _hash_of,
) -> bool:
    """Return whether a path from `top`, which has no links, has a version.

    That may take a hash.
    """
    with suppress(OSError):
        full = os.path.join(top, path)
        status = os.stat(full)
        row = journal_of(site.state).at(path) if path.startswith("/") else None
        if row is not None and journal_of(site.state).is_outside_result(path):
            return row.version == version
        if not is_in_place(version):
            return _has_hash(site, full, status, version, hash_of)
        now = name_in_place(site.lasting_id, full, stamp_of(status))
        originals = site.contents.originals
        return unsalted(version) == unsalted(now) or any(
            os.path.samefile(each.path, full) and originals.checks.is_current(each)
            for each in originals.references(version)[:1]
        )
    return False


def _has_hash(
    site: WorkSite,
    path: str,
    status: os.stat_result,
    digest: str,
    hash_of: Callable[[str], str],
) -> bool:
    """Read the file only if it is not known as a delivered result."""
    originals = site.contents.originals
    for each in originals.at(path, status):
        with suppress(BlockingIOError):  # An equal hash needs no status at rest.
            if not is_in_place(each.digest) and originals.checks.is_current(each):
                return each.digest == digest
    if not stat.S_ISREG(status.st_mode):
        return False
    is_equal = site.contents.equals(digest, pieces_of(path))  # quicker than a hash
    return is_equal or digest == hash_of(path)


def first_changed(site: WorkSite, files: Json) -> Json:
    """Return the path of a file in place that has changed, or ''.

    `files` has the names of some tasks' inputs, by their digests.
    """
    originals = site.contents.originals
    for digest, name in files.items():
        unlisted = originals.table.owned_by(digest) if digest in originals.sizes else []
        for each in filter(is_in_place, [digest, *(r.digest for r in unlisted)]):
            try:
                originals.locate(each)
            except FileChanged as error:
                return name if each == digest else error.path
            except FileNotFoundError:
                return name
    return ""


def absent_paths(site: WorkSite, request: Json) -> Json:
    """Return those of some paths, from a directory, that certainly have no entry."""
    directory, paths = request
    absent = []
    for path in paths:
        with suppress(OSError):
            if status_of(os.path.join(directory, path)) is None:
                absent.append(path)
    return absent
