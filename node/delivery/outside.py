"""The part of a result that lies outside the task's directory. May block."""

from __future__ import annotations

import os

from node.contents.delivery_notes import WROTE_OUTSIDE, abridged, listed
from node.contents.manifest import OUTSIDE, Kind, Manifest


def split_off_outside(
    manifest: Manifest, root: str
) -> tuple[Manifest, Manifest | None]:
    """Return the result for the directory, and any for `root`, which ends in /."""
    inside, outside = {}, {}
    for path, entry in manifest.entries.items():
        top, _, rest = path.partition("/")
        if top != OUTSIDE:
            inside[path] = entry
        elif entry.kind is not Kind.REMOVED:
            if not (entry.kind is Kind.DIRECTORY and os.path.isdir(root + rest)):
                outside[rest] = entry._replace(path=rest)
    other = Manifest(manifest.source, outside) if outside else None
    return manifest._replace(entries=inside), other


def outside_note(manifest: Manifest) -> str:
    """Return the note that lists the files of a result for /."""
    files = [p for p, e in manifest.entries.items() if e.kind is not Kind.DIRECTORY]
    return WROTE_OUTSIDE + listed(
        [abridged("/" + p) for p in files or manifest.entries]
    )
