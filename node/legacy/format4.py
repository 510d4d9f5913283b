"""Results in storage format 4, which has no mark for entries outside the directory.

A run in a full view listed them below a folder with a special name. Any task can make
such a folder, so the name counts only if the task's record shows a full view, and the
entries are then checked like marked ones.
"""

from __future__ import annotations

from node.contents.manifest import Manifest

OUTSIDE_FOLDER = ".leoronic_outside"


def result_of_full_view(manifest: Manifest) -> Manifest:
    """Return the result of a run in a full view, of any format, with its `outside`."""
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
