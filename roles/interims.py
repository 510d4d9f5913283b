"""The worker's side of interim results; see node/runs/interim.py."""

from __future__ import annotations

from typing import Callable, Sequence, TypeVar

from net import Fields
from node.runs.dummy_way import DummyWay
from node.runs.interim import Interim
from node.runs.plain_way import PlainWay
from node.runs.view_way import ViewWay
from sandbox import Sandbox

T = TypeVar("T")


async def answer(
    sandbox: Sandbox, run: str, step: str, words: Sequence[str] = ()
) -> Fields:
    """Take one step for a run that is in progress.

    "capture" stores what is new. "accept" or "drop" follows, with the digests of that.
    "given" has the paths of the script's files that the run has put into its workspace.
    """
    way = sandbox.runs[run].way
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
        result, paths = await in_thread(interim.capture)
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
