"""The part of a result that lies outside the task's directory. May block.

The job's own record decides what it may touch: only a run in a full view has such a
part, and only where the job's scope lets it create files. It never leads through a
link, and replaces only unchanged results of earlier tasks (arrival.py).
"""

from __future__ import annotations

import os
from itertools import chain, count

from leoronic.shared.tree import real_path
from node.contents.delivery_notes import WROTE_OUTSIDE, abridged, listed
from node.contents.manifest import Entry, Kind, Manifest, parents
from node.contents.protected import Protected
from node.legacy.format4 import OUTSIDE_FOLDER
from node.view.writes.outside_writes import OutsideWrites


def permitted_part(
    manifest: Manifest, root: str, rules: OutsideWrites | None, protected: Protected
) -> Manifest:
    """Return the result for `root`, which ends in /. Its problems name the rest."""
    entries = {}
    refused = []
    for path, entry in manifest.outside.items():
        full = root + path
        if entry.kind is Kind.DIRECTORY and os.path.isdir(full):
            continue
        parent = os.path.dirname(full)
        if (
            rules is not None
            and rules.may_create("/" + path)
            and real_path(parent) == parent
            and not protected.is_own(full)
        ):
            entries[path] = entry
        else:
            refused.append(entry)
    above = {parent for path in entries for parent in parents(path)}
    refused = [entry for entry in refused if entry.path not in above]  # as __pycache__
    problems = [f"this job may not write to {_shown(refused)}"] if refused else []
    return manifest.outside_part()._replace(entries=entries, problems=problems)


def outside_notes(part: Manifest) -> list[str]:
    """Return the note that lists the files of a result for /, if it has any."""
    written = [e for e in part.entries.values() if e.kind is not Kind.REMOVED]
    return [WROTE_OUTSIDE + _shown(written)] if written else []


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
    return listed([abridged("/" + entry.path) for entry in files or entries])
