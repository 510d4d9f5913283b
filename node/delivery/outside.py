"""The part of a result that lies outside the task's directory. May block.

The job's own record decides what it may touch: only a run in a view has such a part,
and only where the job's scope lets changes be delivered. It never leads through a link.
"""

from __future__ import annotations

import os
from itertools import chain, count

from leoronic.shared.tree import real_path
from node.contents.delivery_notes import WROTE_OUTSIDE, abridged, listed
from node.contents.manifest import OUTSIDE_FOLDER, Entry, Kind, Manifest
from node.contents.protected import Protected
from node.delivery.destination import located
from node.view.directory_index import Scope


def permitted(
    manifest: Manifest, top: str, scope: Scope | None, protected: Protected
) -> Manifest:
    """Return a result as one list, without what it may not change, which is a problem.

    Without a scope, that is everything outside the directory `top`.
    """
    if not manifest.outside:
        return manifest
    entries = {}
    created = []
    refused = []
    for path, entry in manifest.as_one().entries.items():
        full = located(top, path)
        parent = os.path.dirname(full)
        if not path.startswith("/"):
            entries[path] = entry
        elif (
            scope is not None
            and scope.may_deliver(path)
            and real_path(parent) == parent
            and not protected.is_own(full)
        ):
            entries[path] = entry
            if not (entry.base or scope.is_cache(path)):
                created.append(entry)
        elif not (entry.kind is Kind.DIRECTORY and os.path.isdir(full)):
            refused.append(entry)
    problems = [f"this job may not write to {_shown(refused)}"] if refused else []
    notes = [WROTE_OUTSIDE + _shown(created)] if created else []
    return manifest._replace(
        entries=entries,
        outside={},
        notes=[*notes, *manifest.notes],
        problems=[*manifest.problems, *problems],
    )


def gathered(manifest: Manifest) -> Manifest:
    """Move the outside part into an ordinary folder, for leoronic_get."""
    if not manifest.outside:
        return manifest
    taken = {path.partition("/")[0] for path in manifest.entries}
    names = chain([OUTSIDE_FOLDER], (f"{OUTSIDE_FOLDER}.{n}" for n in count(1)))
    folder = next(name for name in names if name not in taken)
    moved = (e._replace(path=f"{folder}/{e.path}") for e in manifest.outside.values())
    return manifest._replace(
        entries={**manifest.entries, **{entry.path: entry for entry in moved}},
        outside={},
        notes=[*manifest.notes, f"what it wrote outside the directory is in {folder}"],
    )


def _shown(entries: list[Entry]) -> str:
    files = [entry for entry in entries if entry.kind is not Kind.DIRECTORY]
    return listed([abridged(entry.path) for entry in files or entries])
