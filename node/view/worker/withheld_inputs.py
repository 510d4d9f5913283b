"""Withheld files as the inputs of a plain workspace on the caller's own machine.

They are copied straight from where they lie. In the content store, other nodes could
fetch them. All of this may block.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Mapping

from leoronic.shared.file_status import has_size_and_time
from node.contents.hashing import digest_of_all, pieces_of
from node.contents.manifest import Entry, Manifest
from node.contents.permissions import with_audience
from node.workspace.layout import Layout


class WithheldInputs:
    """Adds the withheld files of one job to layouts, and hashes each only once."""

    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}  # by path

    def add(self, layout: Layout, sources: Mapping[str, str]) -> dict[str, str]:
        """Replace dummies with the files at `sources`; return the ones used."""
        used = {}
        for path, source in sources.items():
            if path in layout.dummies and path not in layout.earlier:
                with suppress(OSError):  # It stays a dummy.
                    entry = self._entry(layout.dummies[path], source)
                    # Its manifest is the file itself, so its bytes are at offset 0.
                    layout.add_beneath(Manifest(source, {path: entry}))
                    del layout.dummies[path]
                    used[path] = source
        return used

    def _entry(self, listed: Entry, source: str) -> Entry:
        entry = self._entries.get(listed.path)
        if entry is None:
            entry = with_audience(listed, source, os.stat(source))
            entry = entry._replace(digest=digest_of_all(pieces_of(source)), offset=0)
        if not _is_unchanged(entry, source):
            raise OSError(f"{entry.path} has changed")
        self._entries[entry.path] = entry
        return entry

    def changed(self, used: Mapping[str, str]) -> list[str]:
        """Return those of the paths from `add` whose sources have changed since."""
        return [p for p in used if not _is_unchanged(self._entries[p], used[p])]


def _is_unchanged(entry: Entry, source: str) -> bool:
    try:
        status = os.stat(source)
    except OSError:
        return False
    return has_size_and_time(status, entry.size, entry.time_ns)
