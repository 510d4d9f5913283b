"""Removing the temporary files of deliveries that a crash or a lost disk cut off.

The journal lists the folders in which a delivery has such files, so the next delivery
to that directory finds them. Releases up to 1.4 kept no list, and a power cut may lose
it. So a result that is older than this process is also searched for in its own folders.

A file goes only if its name belongs to a known delivery: a similar one may be the
user's, or that of another node. The marks of in_place.py stay for the repeat.

Everything here may block, and runs in the thread of the destination directory.
"""

from __future__ import annotations

import os
import time
from contextlib import closing, suppress
from functools import lru_cache
from typing import Iterable

from leoronic.shared.tree import real_path
from node.contents.disk_presence import DiskAway, DiskHold
from node.contents.filesystem import PART_PREFIX
from node.contents.manifest import Manifest, parents
from node.delivery.conflicts import Origin
from node.delivery.destination import located
from node.delivery.in_place import MARK
from node.delivery.journal import Journal
from node.delivery.staging import Staging, prefix_of
from node.delivery.syncing import sync_all
from records.noted_disks import Disks

LISTINGS_MAX = 64  # are remembered, since the results of a job share their folders


class StaleTemporaries:
    """What earlier deliveries of this node have left."""

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._started_ns = time.time_ns()
        self._temporaries_in = lru_cache(LISTINGS_MAX)(_temporaries_in)

    def remove_listed(self, directory: str, disks: Disks, staging: Staging) -> None:
        """Clear up after all earlier deliveries to a directory that the journal knows.

        Folders on those of some disks that are away are left for later.
        """
        listed = lru_cache(LISTINGS_MAX)(_temporaries_in)
        for prefix, folder in self._journal.abandoned_staging(directory):
            with suppress(DiskAway), closing(DiskHold()) as hold:
                hold.add(disk for disk in disks if disk.has(folder))
                paths = {
                    f"{folder}/{n}" for n in listed(folder) if n.startswith(prefix)
                }
                _remove(paths.difference(staging.files()))
                with suppress(OSError):
                    sync_all([folder] if paths else [])
                hold.try_out()
                self._journal.forget_staging(directory, prefix, folder)

    def remove_of_result(
        self, top: str, manifest: Manifest, origin: Origin, staging: Staging
    ) -> None:
        """Clear up after any version's delivery of a result that is to be staged."""
        if origin.added_ns > self._started_ns:
            return
        former = prefix_of(origin.run)  # in 1.2 and 1.3
        prefixes = staging.prefix, former, prefix_of("get " + origin.run)
        found = set()
        for folder in _folders_of(top, manifest):
            for name in self._temporaries_in(folder):
                path = f"{folder}/{name}"
                if name.startswith(former) and name.endswith(MARK):
                    renamed = f"{folder}/{name.replace(former, staging.prefix)}"
                    with suppress(OSError):
                        os.rename(path, renamed)
                elif name.startswith(prefixes) or name == PART_PREFIX + origin.key:
                    found.add(path)
        _remove(found.difference(staging.files()))


def _folders_of(top: str, manifest: Manifest) -> set[str]:
    """Return where a result's files may have been staged, also behind links."""
    above = {parent for path in manifest.entries for parent in parents(path)}
    paths = (located(top, path) for path in manifest.entries)
    folders = {top}
    with suppress(OSError, RecursionError):  # The delivery will report it.
        folders.update(real_path(located(top, parent)) for parent in above)
        folders.update(
            map(os.path.dirname, map(real_path, filter(os.path.islink, paths)))
        )
    return folders


def _temporaries_in(folder: str) -> list[str]:
    try:
        return [name for name in os.listdir(folder) if name.startswith(PART_PREFIX)]
    except OSError:
        return []


def _remove(paths: Iterable[str]) -> None:
    for path in paths:
        if not path.endswith(MARK):
            with suppress(OSError):
                os.unlink(path)
