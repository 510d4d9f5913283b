"""Which results an earlier task has left, and which of those are gone."""

from __future__ import annotations

from typing import Collection

from commands.inputs.history import ABSENT, History
from commands.inputs.versions_in_place import absent_paths
from commands.port import remote_work
from commands.port.call import Call
from node.workspace.cache_names import is_cache
from records.record import Record
from records.targets import DirectWrite, Sharing


async def results_of(history: History, record: Record) -> list[str]:
    """Return the files that a task has left at home; those outside are absolute."""
    paths = [
        target.path
        for target, write in record.direct_writes()
        if write is DirectWrite.CREATED or target.sharing is not Sharing.COMMON
    ]
    is_there = record.brought or record.touched()
    versions = await history.results(record) if is_there else {}
    if versions is None:  # The record itself lists the large ones.
        large = record.runs[record.telling_run() or ""].detail.get("large", ())
        versions = {file.name: file.digest for file in large}
    paths += (path for path, version in versions.items() if version != ABSENT)
    return [path for path in paths if not is_cache(path)]


async def absent_among(call: Call, paths: Collection[str]) -> set[str]:
    """Return those of some results that have been removed."""
    if not paths:
        return set()
    request = [call.cwd, list(paths)]
    return set(await remote_work.run_on(call, call.ghost, absent_paths, request))
