"""Reading a stored manifest, whichever release has written it. May block."""

from __future__ import annotations

from node.contents.manifest import (
    OUTSIDE_FOLDER,
    Manifest,
    Source,
    is_manifest,
    read_manifest,
)


def load_manifest(source: Source) -> Manifest:
    """Read stored inputs or results of any format. Raises BadManifest or OSError."""
    if is_manifest(source):
        return read_manifest(source)
    from node.legacy.format2 import read_archive

    return read_archive(source)


def result_of_full_view(manifest: Manifest) -> Manifest:
    """Return the result of a run in a full view, of any format, with its `outside`.

    Format 4 lists those entries below OUTSIDE_FOLDER. Any task can make such a folder,
    so its name counts only if the task's record shows a full view.
    """
    if manifest.is_marked:
        return manifest
    inside = {}
    outside = {}
    for path, entry in manifest.entries.items():
        top, _, rest = path.partition("/")
        if top != OUTSIDE_FOLDER:
            inside[path] = entry
        elif rest:
            outside[rest] = entry._replace(path=rest)
    return manifest._replace(entries=inside, outside=outside)
