"""A comrade's answer to "has this job ended?", for a machine that keeps a notice.

The answer is held back until the job ends, or for WATCH_S. Meanwhile the job is
*watched*: leoronic_clean keeps its tasks, so that they can be counted.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, cast

from cluster.disk_waits import DiskPatience
from cluster.job_ends import JobEnd, KeySpan, NoticeSubject, end_of
from commands.following.reasons import hopeless
from commands.port.call import CallContext
from node.futures import from_callback
from node.links.streams import Stream

if TYPE_CHECKING:
    from cluster.core import Core

WATCH_S = 5.0  # then the asker tries the next comrade
LOOK_S = 1.0  # between looks at an unchanged queue, since a comrade may have caught up
LOOKS_PER_S = 200  # at all watched jobs together
REST_FACTOR = (
    10  # A look at a large job takes time, so it is followed by a longer rest.
)


async def answer(
    control: CallContext, stream: Stream, watched: list[str], patience: DiskPatience
) -> None:
    """Read a NoticeSubject, and reply with its JobEnd or with null."""
    job, spans = json.loads(await stream.read_all())
    subject = NoticeSubject(job, tuple(KeySpan(*span) for span in spans))
    end = None
    core = cast("Core", control.role.core)
    watched.append(job)
    try:
        end = await _watch(control, subject, watched, patience)
        if end is not None:  # Otherwise a restart could run its last task again.
            await from_callback(core.sync)
        stream.end(json.dumps(end).encode())
        if end is None:  # The next question arrives meanwhile.
            await control.role.loop.sleep(LOOK_S)
    finally:
        watched.remove(job)


async def _watch(
    control: CallContext,
    subject: NoticeSubject,
    watched: list[str],
    patience: DiskPatience,
) -> JobEnd | None:
    loop = control.role.loop
    core = cast("Core", control.role.core)
    deadline = core.now + WATCH_S
    while core.now < deadline:
        began = loop.clock()
        version = core.queue.version
        end = end_of(
            core,
            subject,
            lambda core, task: patience.is_over(task) or hopeless(core, task),
        )
        if end is not None:
            return end
        rest_s = REST_FACTOR * (loop.clock() - began) + len(watched) / LOOKS_PER_S
        await loop.sleep(min(rest_s, WATCH_S))
        if version == core.queue.version:
            await control.changed.wait(core.now + LOOK_S)
    return None
