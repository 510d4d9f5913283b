"""Removing the kept versions that no unfinished task can see (see kept_versions.py).

Only a comrade knows the tasks, so it sweeps its ghosts too. It watches a node from a
delivery there until that node keeps nothing. Service.KEPT without `spans` answers with
the node's `lasting_id`, its clock as `now_ns`, and whether it `has_any`. With `spans`,
it first removes the versions that were current in none of them.
"""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, cast

from node.futures import NEVER, spawn
from node.links.services import Service
from records.submitter import DIRECTORY_NAME

if TYPE_CHECKING:
    from cluster.core import Core
    from commands.port.call import CallContext
    from node.view.caller.kept_versions import Span

ANSWER_S = 30.0  # A sweep looks at every kept file.
REST_S, REST_FACTOR = 0.25, 50  # between sweeps, which may take a fiftieth of the time
REST_S_MAX = 60.0
BUSY_S = 3.0  # ... plus this while tasks wait
LOOK_S = 1.0  # at the calls that may add tasks, since their ends set no event
SPANS_MAX = 2000  # in one request, which must fit a frame; later ones are joined
FOREVER_NS = 2**63 - 1


def visible_spans(core: Core, caller: str) -> set[Span]:
    """Return the times as of which unfinished tasks see the files of a submitter."""
    jobs = core.scheduler.jobs
    spans = set()
    stopping = (r for runs in core.scheduler.runs.values() for _, r in runs.each())
    for record in (*jobs.samples(), *stopping):
        submitter = record.needs.submitter
        label = record.label
        if submitter and submitter.node == caller and record.needs.file(DIRECTORY_NAME):
            start_ns = end_ns = submitter.listed_us * 1000
            if submitter.is_nested:  # It has its parent's time, which no record tells.
                start_ns = 0
                end_ns = FOREVER_NS
            elif record.needs.queue_conditions:  # It sees what its job's runs find.
                unfinished = jobs.open_of(label)
                unstarted = (
                    unfinished.count - len(unfinished.with_runs) if unfinished else 0
                )
                has_begun = unstarted < len(core.queue.labels.get(label, ()))
                added_ns = max(start_ns, int(record.added * 1e9))
                end_ns = FOREVER_NS if has_begun or record.runs else added_ns
            spans.add((start_ns, end_ns))
    return spans


async def sweep(control: CallContext, node: str) -> bool:
    """Sweep this comrade or one of its ghosts; return whether anything stays."""
    ask = control.role.streams.ask
    core = cast("Core", control.role.core)
    answer = await ask(node, Service.KEPT, ANSWER_S)
    if answer.get("has_any"):
        found = visible_spans(core, answer["lasting_id"])
        found.update((at, at or FOREVER_NS) for at in _listings(control))
        spans = sorted(found)
        if len(spans) > SPANS_MAX:
            spans[SPANS_MAX:] = [(spans[SPANS_MAX][0], FOREVER_NS)]
        args = {"spans": spans, "before_ns": answer["now_ns"]}
        answer = await ask(node, Service.KEPT, ANSWER_S, **args)
    return bool(answer.get("has_any"))


def _listings(control: CallContext) -> list[int]:
    calls = control.listed_ns.items()
    return [at for call, times in calls if not call.is_over for at in times]


class VersionSweeps:
    """Removes unneeded kept versions of files after a comrade's deliveries."""

    def __init__(self, control: CallContext) -> None:
        self._control = control
        self._deliveries: Counter[str] = Counter()  # by watched node

    def on_delivery(self, node: str) -> None:
        """Watch a node on which files may have been replaced."""
        self._deliveries[node] += 1
        if self._deliveries[node] == 1:
            spawn(self._watch(node))

    async def _watch(self, node: str) -> None:
        control = self._control
        rest_s = REST_S
        loop = control.role.loop
        queue = control.role.core.queue
        try:
            while True:
                await loop.sleep(rest_s + BUSY_S * control.role.core.are_tasks_waiting)
                began = loop.clock()
                count = self._deliveries[node]
                before = queue.version, _listings(control)
                if not await sweep(control, node) and count == self._deliveries[node]:
                    return
                rest_s = min(REST_S + REST_FACTOR * (loop.clock() - began), REST_S_MAX)
                while before == (queue.version, _listings(control)):
                    until = loop.clock() + LOOK_S if before[1] else NEVER
                    await control.changed.wait(until)
        finally:
            del self._deliveries[node]
