"""Remote functions that compare files in place with what earlier tasks had.

The version of a copied file is its hash, and that of a file in place follows from its
status. One file may have had both kinds, so unequal versions prove nothing.
"""

from __future__ import annotations

import os
from contextlib import suppress

from commands.port.remote_work import Json, WorkSite
from node.contents.content_store import digest_of_all
from node.contents.filesystem import unchanging_pieces
from node.errors import FileChanged
from node.workspace.inputs_in_place import known_hash, name_in_place
from records.digests import is_in_place


def has_version(site: WorkSite, request: Json) -> Json:
    """Return whether a path in a directory has a version. That may take a hash."""
    directory, path, version = request
    with suppress(OSError):
        full = os.path.join(os.path.realpath(directory), path)
        status = os.stat(full)
        if is_in_place(version):
            is_same = version == name_in_place(site.lasting_id, full, status)
            return is_same or version in site.contents.originals.at(full, status)
        known = known_hash(site.contents, full, status)
        return version == (known or digest_of_all(unchanging_pieces(full)))
    return False


def first_changed(site: WorkSite, files: Json) -> Json:
    """Return the path of a file in place that has changed, or ''.

    `files` has the names of some tasks' inputs, by their digests.
    """
    originals = site.contents.originals
    for digest, name in files.items():
        unlisted = originals.table.owned_by(digest) if digest in originals.sizes else []
        for each in filter(is_in_place, [digest, *(r.digest for r in unlisted)]):
            try:
                originals.locate(each)
            except FileChanged as error:
                return name if each == digest else error.path
            except FileNotFoundError:
                return name
    return ""
