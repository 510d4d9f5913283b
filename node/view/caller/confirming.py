"""Confirming a mirror of the caller's machine for a later job, in one request.

    stamps  by folder and name: what the kernel has looked up
    listed  by folder: a hash of the names that it has listed
    known   a time of the caller's clock, after which all of that was seen or confirmed

The answer has the `changed` paths, and the `renewed` folders of the system, in which a
name may have come or gone. Most lookups there find nothing, as in a search for headers
or libraries, so the folder's time stands for those. Any other path is examined again.
"""

from __future__ import annotations

import os
import stat
from typing import Iterable, Iterator, Mapping

from leoronic.shared.file_status import (
    COARSEST_NS,
    has_exact_times,
    is_touched_since,
    stamp_of,
)
from node.view import entries, places
from node.view.caller.file_source import FileSource, Requester
from node.view.entries import Denied
from node.view.view_frames import Head
from records.checks import mapping


def confirm(source: FileSource, requester: Requester, request: Head) -> Head:
    """On the caller's machine: answer such a request. Blocks on the disk."""
    known_ns = entries.whole(request["known"]) - COARSEST_NS
    renewed = []
    changed = list(_relisted(source, requester, mapping(request["listed"])))
    for given, seen in mapping(request["stamps"]).items():
        folder = entries.parse_absolute(given)
        stamps = mapping(seen)
        is_system = source.scope.is_system(folder)
        status = _status(folder)
        is_old = (
            status
            and has_exact_times(status)
            and not is_touched_since(status, known_ns)
        )
        if is_system and not is_old:
            renewed.append(folder)
        names: Iterable[str] = stamps
        # A stamp cannot be guessed, so only the absence of a name would tell anything.
        if all(stamps.values()) or source.may_look_up(requester, folder, stamps):
            names = _differing(folder, stamps, requester.since_ns)
        changed += (places.child_of(folder, name) for name in names)
    return {"changed": changed, "renewed": renewed}


def _status(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except OSError:
        return None


def _differing(
    folder: str, stamps: Mapping[str, object], since_ns: int
) -> Iterator[str]:
    prefix = places.child_of(folder, "")
    for name, stamp in stamps.items():
        now = _status(prefix + entries.parse_name(name))
        if now is None:
            is_same = not stamp
        else:
            is_same = stamp == entries.stamp(now.st_mode, *stamp_of(now))
            # What has changed since the add is judged when it is read.
            is_same &= stat.S_ISDIR(now.st_mode) or not (
                since_ns and is_touched_since(now, since_ns)
            )
        if not is_same:
            yield name


def _relisted(
    source: FileSource, requester: Requester, listed: Mapping[str, object]
) -> Iterator[str]:
    for path, names in listed.items():
        try:
            now = source.listing(requester, entries.parse_absolute(path))
            if names != entries.hash_of_names(now):
                yield path
        except Denied:
            yield path
