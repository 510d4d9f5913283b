"""Which contents of the store are packs or traces, and their bound. May block.

Each has an empty file here, whose time is that of its last use. Any of them can be made
again, so those of finished jobs go long before the disk is full.
"""

from __future__ import annotations

import os
import time
from collections import Counter
from contextlib import suppress
from typing import Iterable

from node.contents.content_store import ContentStore
from node.loop import clock

PACK, TRACE = "pack", "trace"
# A trace serves only its own job, which may yet be retried.
COUNTS_MAX = {PACK: 200, TRACE: 2}
BYTES_MAX, DISK_SHARE = 512 << 20, 32  # or a 32nd of the disk


class CachedPacks:
    """The list of the packs and traces that one state directory keeps."""

    def __init__(self, state: str, contents: ContentStore) -> None:
        self._folder = f"{state}/views/shelf"
        self._contents = contents

    def note(self, kind: str, digests: Iterable[str]) -> None:
        """Note the use of contents, which may still be on their way; evict others."""
        with suppress(OSError):
            os.makedirs(self._folder, 0o700, exist_ok=True)
            noted = set(digests)
            for digest in noted:
                with open(f"{self._folder}/{kind}-{digest}", "wb") as file:
                    os.utime(file.fileno(), (time.time(),) * 2)  # finer than a tick
            self._trim(noted)

    def packs(self) -> list[str]:
        """Return the digests of the packs that are here, the last used first."""
        held = self._contents.held
        return [d for kind, d in self._listed() if kind == PACK and d in held]

    def _listed(self) -> list[tuple[str, str]]:
        found = []
        with suppress(OSError):
            for each in list(os.scandir(self._folder)):
                with suppress(FileNotFoundError):
                    found.append((-each.stat().st_mtime, each.name.partition("-")[::2]))
        return [pair for _, pair in sorted(found)]

    def _trim(self, spared: set[str]) -> None:
        contents = self._contents
        disk = os.statvfs(self._folder)
        began = clock()
        room = min(BYTES_MAX, disk.f_blocks * disk.f_frsize // DISK_SHARE)
        counts: Counter[str] = Counter()
        excess = {}
        for kind, digest in self._listed():
            size = contents.held.get(digest, 0)
            if size <= room and counts[kind] < COUNTS_MAX.get(kind, 0):
                room -= size
                counts[kind] += 1
            elif digest not in spared:
                excess[digest] = kind
        if excess:
            unneeded = excess.keys() - contents.use.needed(excess)
            contents.drop(unneeded, began)
            for digest in unneeded.difference(contents.held.copy()):
                os.unlink(f"{self._folder}/{excess[digest]}-{digest}")
