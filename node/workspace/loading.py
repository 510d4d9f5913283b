"""Reading a stored manifest, whichever release has written it. May block."""

from __future__ import annotations

from node.contents.manifest import Manifest, Source, is_manifest, read_manifest


def load_manifest(source: Source) -> Manifest:
    """Read stored inputs or results of any format. Raises BadManifest or OSError."""
    if is_manifest(source):
        return read_manifest(source)
    from node.legacy.format2 import read_archive

    return read_archive(source)
