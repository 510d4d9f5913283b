"""Whether a step with --after is to receive the results of the steps before it.

Passing results between workers saves transfers, and works while the caller is off. But
every node then has to read about every earlier task. So a step after a long job that
has been delivered takes the files in its directory, as if it ran after nothing.
"""

from __future__ import annotations

from typing import Iterator

from cluster.contents.inheritance import Parents
from commands.port.call import Call
from records.encoding import string_field
from records.needs import Needs
from records.record import State
from taskqueue import Queue

PASSED_ON_MAX = 200  # delivered tasks whose results a step still receives


async def parents(call: Call, needs: Needs, home: str) -> Parents:
    """Return the tasks and jobs whose results a new task is to receive.

    `home` is where it gets its files from, or '' if it is sent none.
    """
    if needs.after and await _count_delivered(call, needs.after, home) > PASSED_ON_MAX:
        return ()
    queue = call.core.queue
    for key in _keys_of(queue, needs.after):  # All at once would stall the node.
        call.core.chains.summarize(queue.records[key])
        await call.checkpoint()
    return needs.after


async def _count_delivered(call: Call, after: Parents, home: str) -> int:
    """Return the number of all earlier tasks, or 0 unless all results are at `home`."""
    core = call.core
    records = core.queue.records
    steps = list(after)
    lists = set()  # Tasks that were added together run after the same steps.
    count = 0
    for step in steps:
        for key in _keys_of(core.queue, (step,)):
            text = records.text(key)
            is_over = key not in records.live and key not in core.deliveries.away
            if not (is_over and home and string_field(text, "home") == home):
                return 0
            if records.head(key)[2] is not State.DONE:
                newest = core.queue.newest(records[key].root)
                if newest is None or newest.state is not State.DONE:
                    return 0
            siblings = string_field(text, "with") or key
            if siblings not in lists:
                lists.add(siblings)
                steps += [
                    each for each in records[key].needs.after if each not in steps
                ]
            count += 1
            await call.checkpoint()
    return count


def _keys_of(queue: Queue, steps: Parents) -> Iterator[str]:
    """Yield all tries of some tasks and jobs, as long as they are in the queue."""
    for step in steps:
        keys = queue.labels.get(step) or [step, *queue.tries.get(step, ())]
        yield from filter(queue.records.__contains__, list(keys))
