"""What a pool asks of the node on which one of its tasks is running."""

from __future__ import annotations

from typing import Callable, Sequence, TypeVar

from net import Fields
from node.running.interfaces import AS_GIVEN, WriteReport
from node.runs.dummy_way import DummyWay
from node.runs.interim import Interim
from node.runs.plain_way import PlainWay
from node.runs.view_way import ViewWay
from records.ended import Lack
from sandbox import Sandbox

T = TypeVar("T")


async def answer(
    sandbox: Sandbox, run: str, step: str, words: Sequence[str] = ()
) -> Fields:
    """Take one step for a run that is in progress.

    For interim results (node/runs/interim.py), "capture" stores what is new. "accept"
    or "drop" follows, with the digests of that. The run itself takes the other steps:

    given   These paths now have the script's versions.
    wrote   It has only appended to each +PATH, and has updated each =PATH.
    void    It lacks something. The words are the name of a Lack, and the reason.
    """
    batch = sandbox.runs[run]
    if step == "void":
        batch.watch.note(words[1], Lack[words[0]])
        return {"ok": True}
    if step == "wrote":
        appended = {word[1:]: AS_GIVEN for word in words if word[0] == "+"}
        updated = {word[1:] for word in words if word[0] == "="}
        batch.run.writes = WriteReport(appended, updated)
        return {"ok": True}
    if step == "capture":
        await sandbox.examine_room(batch)
    way = batch.way
    if not isinstance(way, (PlainWay, DummyWay, ViewWay)) or sandbox.is_void(run):
        raise ValueError("the run has no results")
    files = way.live_files()
    interim = Interim(files)
    directory = files.directory

    async def in_thread(function: Callable[[], T]) -> T:
        try:
            return await directory.slot.thread.submit(function)
        except RuntimeError:
            raise OSError("no thread can be started") from None

    if step == "capture":
        result, paths = await in_thread(lambda: interim.capture(batch.run.writes))
        return {
            "manifest": (result.size, result.digest),
            "large": [(file.size, file.digest) for file in result.large],
            "small": result.small.hex(),
            "paths": paths,
        }
    if step == "given":
        await in_thread(lambda: interim.accept_given(set(words)))
        return {"ok": True}
    directory.files.contents.use.release(words)
    if step == "accept":
        await in_thread(interim.accept)
    return {"ok": True}
