"""What the leader does about large inputs that no present node has. Pure (D6).

a copied input             its tasks wait for a node that has it
an undelivered result      the task that made it runs again
a file in place, or        its tasks wait for the user's machine, and fail if that
a delivered result         is there without it
"""

from __future__ import annotations

from itertools import islice

from cluster.contents.demand import is_large
from cluster.contents.inheritance import parents_of
from cluster.scheduling.backlog import SCAN
from cluster.scheduling.scheduler import Scheduler
from records.digests import is_in_place
from records.encoding import GIVEN_UP_BYTES_MAX
from records.ended import INPUT_CHANGED, RESULT_CHANGED
from records.record import Phase, Record, State

LOST_S = 20.0  # a result that no node has for this long is made again
# Reports travel apart from records, so they may be behind those of a new task.
CHANGED_S = 1.0  # after the report that a file has changed
UNREPORTED_S = 120.0  # without any report; a node may have a million to send
NAME_BYTES_MAX = GIVEN_UP_BYTES_MAX - len(RESULT_CHANGED)


class LostInputs:
    """Repeats or fails the tasks whose large inputs have been absent for too long."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.since: dict[str, float] = {}  # by digest, for those that it will act on
        self._scheduler = scheduler

    def review(self, now: float) -> None:
        """Fail or repeat the tasks for which that is due."""
        scheduler = self._scheduler
        former = self.since
        self.since = {}
        for digest, keys in list(scheduler.starved.items()):
            tasks = filter(None, map(scheduler.queue.records.live.get, keys))
            task = next((each for each in tasks if each.state is State.WAITING), None)
            owner = self._owner_of(digest, task) if task else None
            if task is None or owner is None:
                continue
            since = self.since[digest] = former.get(digest, now)
            if owner is task or owner.brought:
                self._fail_if_due(digest, owner, now - since)
            elif now - since >= LOST_S:
                self.since[digest] = now
                self._remake(digest, owner)

    def _owner_of(self, digest: str, task: Record) -> Record | None:
        """Return the task that has a content as a file in place, or as a result."""
        if is_in_place(digest):
            return task
        key = self._scheduler.chains.inheritance(parents_of(task)).makers.get(digest)
        return None if key is None else self._scheduler.queue.records[key]

    def _remake(self, digest: str, maker: Record) -> None:
        """Run the task again that produced a content, if its own inputs still exist."""
        scheduler = self._scheduler
        inputs = filter(is_large, maker.needs.files)
        if all(scheduler.is_available(file.digest) for file in inputs):
            scheduler.queue.advance(maker.key, maker.telling_run() or "", Phase.UNDONE)
            scheduler.unstarve(digest)

    def _fail_if_due(self, digest: str, owner: Record, waited_s: float) -> None:
        scheduler = self._scheduler
        homes = (w for w in scheduler.workers.values() if w.node_id == owner.home.node)
        home = scheduler.caller_of(owner) or next(homes, None)
        if home is None:
            del self.since[digest]
            return
        report = scheduler.inventory.report(home.writer, digest)
        changed = report.changed if report else ""
        if waited_s < (CHANGED_S if changed else UNREPORTED_S):
            return
        keys = scheduler.starved.get(digest, set())
        for key in list(islice(sorted(keys), SCAN)):
            keys.remove(key)
            task = scheduler.queue.records.live.get(key)
            large = scheduler.inputs.large_of(task) if task else ()
            files = [file for file in large if file.digest == digest]
            if task is not None and task.state is State.WAITING and files:
                if is_in_place(digest):
                    cause = INPUT_CHANGED.format(_cut(files[0].name))
                else:
                    cause = RESULT_CHANGED.format(_cut(changed or files[0].name))
                scheduler.queue.change(key, "given_up", cause)
            else:
                scheduler.place_later([key])


def _cut(name: str) -> str:
    return name.encode("utf-8", "replace")[-NAME_BYTES_MAX:].decode("utf-8", "ignore")
