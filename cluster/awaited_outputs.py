"""Which outputs the commands at this comrade have yet to print. Pure (D6).

A map prints in the order of its values and no faster than its caller reads, so the
output of a finished task may have to wait for hours. The store keeps such outputs
(output_store.py), and the command copies them here (unread_outputs.py).
"""

from __future__ import annotations

from typing import Callable, Sequence

from records.record import NO_CONTENT, UNFINISHED, Content, Phase, Record, State
from taskqueue import Queue


class OutputReader:
    """The tasks whose output one command prints.

    `streams` has "out", "err" or both. `on_finished` is called with each task that has
    finished, and its outputs.
    """

    def __init__(
        self,
        streams: Sequence[str],
        on_finished: Callable[[Record, Sequence[Content]], None],
    ) -> None:
        self.unread: dict[str, None] = {}  # the tasks, in the order of printing
        self.outputs: dict[str, Sequence[Content]] = {}  # of the finished ones, if any
        self.last = ""  # This task counts as unread until the client has written it.
        self._streams = streams
        self._on_finished = on_finished

    def note(self, record: Record) -> None:
        """Add a task, or follow a change of one."""
        outputs: Sequence[Content] = ()
        if record.state not in UNFINISHED:
            outputs = tuple(filter(_has_bytes, self._printed_by(record)))
        is_new = outputs != self.outputs.pop(record.key, ())
        self.unread[record.key] = None
        if outputs:
            self.outputs[record.key] = outputs
        if is_new:
            self._on_finished(record, outputs)

    def _printed_by(self, record: Record) -> list[Content]:
        run = record.runs.get(record.telling_run() or "")
        if run is None:
            return []
        both = {
            "out": run.detail.get("out", NO_CONTENT),
            "err": run.detail.get("err", NO_CONTENT),
        }
        return [both[which] for which in self._streams]


def _has_bytes(content: Content) -> bool:
    return content.size > 0


class Readers:
    """All commands that are printing outputs."""

    def __init__(self, queue: Queue) -> None:
        self.active: set[OutputReader] = set()
        self._queue = queue

    def on_change(self, record: Record) -> None:
        """Follow one change of the queue."""
        for reader in self.active:
            if record.key in reader.unread:
                reader.note(record)

    def tasks(self) -> set[str]:
        """Return the keys of the tasks whose output has yet to be printed."""
        lasts = {reader.last for reader in self.active if reader.last}
        return lasts.union(*(reader.unread for reader in self.active))

    def digests(self) -> set[str]:
        """Return the outputs that exist and have yet to be printed."""
        by_task = (each for reader in self.active for each in reader.outputs.values())
        return {content.digest for outputs in by_task for content in outputs}

    def need_a_worker(self) -> bool:
        """Return whether a command cannot print until some task is started."""
        firsts = (next(iter(reader.unread), "") for reader in self.active)
        records = filter(None, map(self._queue.records.live.get, firsts))
        return any(
            record.state is State.WAITING
            or any(run.phase is Phase.GRANTED for run in record.runs.values())
            for record in records
        )
