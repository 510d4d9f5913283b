"""The user's side of a delivery: examining and claiming names. All of it may block."""

from __future__ import annotations

import os
import stat
from contextlib import suppress

from leoronic.shared.file_status import Likeness, compare_path, stamp_of
from leoronic.shared.tree import real_path, view_root
from node.contents import sqlite_files
from node.contents.content_store import ContentStore
from node.contents.disk_presence import UNCONNECTED
from node.contents.filesystem import PART_PREFIX, status_of
from node.contents.hashing import digest_of_all, pieces_of
from node.contents.manifest import (
    DIRECTORY_VERSION,
    Entry,
    Kind,
    is_link_version,
    link_version,
)
from node.contents.protected import Protected
from node.contents.unsent_versions import has_unsent_version
from node.delivery.journal import Journal
from node.delivery.writers import Writers
from node.disk import PathLocks
from node.receipts.receipt_store import ReceiptStore
from node.view.caller.kept_versions import KeptVersions
from records.digests import is_in_place


class DeliverySite:
    """What all deliveries on one machine share."""

    def __init__(
        self,
        journal: Journal,
        protected: Protected,
        contents: ContentStore,
        kept: KeptVersions | None = None,
        receipts: ReceiptStore | None = None,
    ) -> None:
        self.journal = journal
        self.protected = protected
        self.kept = kept
        self.receipts = receipts
        self.contents = contents
        self.writers = Writers()
        # It keeps other deliveries, as to a parent directory, away from one path.
        self.locked = PathLocks().held

    def is_unhashed_base(self, base: str, path: str, status: os.stat_result) -> bool:
        """Return whether a file is as a task saw it, if it was unsent or in place.

        Raises OSError if its disk is away, since that says nothing about the file.
        """
        try:
            if not is_in_place(base):
                is_equal = has_unsent_version(base, path, status)
            else:
                originals = self.contents.originals
                references = originals.references(base)[:1]
                is_equal = any(originals.checks.is_intact(r, path) for r in references)
        except OSError as error:
            if error.errno in UNCONNECTED:
                raise
            if compare_path(stamp_of(status), path) is Likeness.AWAY:
                raise
            return False
        return is_equal and not sqlite_files.has_log(path)

    def is_as_given(self, base: str, path: str, status: os.stat_result) -> bool:
        """Return whether a path has the version that a task was given there."""
        if self.is_unhashed_base(base, path, status):
            return True
        return not is_in_place(base) and version_as_sent(path, status, base) == base


def located(top: str, path: str) -> str:
    """Return where a path of a result for `top` is. Its caller may be in a view."""
    return view_root(top) + path if path.startswith("/") else os.path.join(top, path)


def has_log(path: str, status: os.stat_result) -> bool:
    """Return whether a path is a database with a log, and not a link to one."""
    return stat.S_ISREG(status.st_mode) and sqlite_files.has_log(path)


def version_at(path: str, status: os.stat_result) -> str:
    """Return the version of what is at a path; empty if it cannot be read.

    Raises OSError if that is the fault of its server.
    """
    try:
        if stat.S_ISDIR(status.st_mode):
            return DIRECTORY_VERSION
        if stat.S_ISLNK(status.st_mode):
            return link_version(os.readlink(path))
        if has_log(path, status):
            scratch = f"{os.path.dirname(path)}/{PART_PREFIX}{status.st_ino}"
            with sqlite_files.whole_copy(path, scratch) as copy:
                return digest_of_all(pieces_of(copy))
        if stat.S_ISREG(status.st_mode):
            return digest_of_all(pieces_of(path))
    except OSError as error:
        if error.errno in UNCONNECTED:
            raise
    return ""


def version_as_sent(path: str, status: os.stat_result, base: str) -> str:
    """Return the version to compare with a `base`, which may be a link's target's."""
    if stat.S_ISLNK(status.st_mode) and base and not is_link_version(base):
        with suppress(OSError):
            return version_at(real_path(path), os.stat(path))
    return version_at(path, status)


def has_entry(path: str, entry: Entry) -> bool:
    """Return whether a path already has an entry's contents."""
    status = status_of(path)
    if status is None or (entry.kind is Kind.FILE and status.st_size != entry.size):
        return False
    return version_at(path, status) == entry.version


def link_to_free_name(source: str, destination: str) -> bool:
    """Give a file a new name, and return whether it also keeps the old one.

    Raises FileExistsError if another file has taken the new name since we looked.
    """
    try:
        os.link(source, destination, follow_symlinks=False)
    except FileExistsError:
        raise
    except OSError:  # This file system has no hard links.
        os.rename(source, destination)
        return False
    return True


def rename_to_free_name(source: str, destination: str) -> None:
    """Rename a file, but never over one that has appeared since we looked."""
    if link_to_free_name(source, destination):
        os.unlink(source)
