"""Machines as a terminal shows them: a table if there is room, and otherwise a grid."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from cluster.scheduling.capacity import Runs
from commands.following import fetches, idleness
from commands.machines.nodes import NodeRow, node_rows
from commands.port.columns import GAP, cut, table_lines, width_of
from commands.port.short_names import ShortNames
from commands.port.wording import counted
from node.terminal import printable
from records.units import format_size

if TYPE_CHECKING:
    from cluster.core import Core

HEADINGS = ("MACHINE", "CORES", "MEMORY", "NOW")
ABSENT = ("suspect", "lost")
NAME_COLUMNS_MIN, NAME_COLUMNS_MAX = 8, 24
REASON_COLUMNS_MAX = 24  # in the grid


class MachineTable:
    """The nodes at one moment, with the absent ones last."""

    def __init__(self, core: Core, width: int) -> None:
        self._core = core
        self._width = width
        rows = node_rows(core).items()
        self._rows = dict(sorted(rows, key=lambda item: item[1]["state"] in ABSENT))
        workers = filter(fetches.is_fetching, core.scheduler.workers.values())
        self._fetchers = {worker.node_id: worker for worker in workers}
        self._names = ShortNames(printable(row["name"]) for row in self._rows.values())
        self._idle_reasons = idleness.idle_reasons_now(core)

    def summary(self) -> str:
        """Return "5 of 6 cores busy; 4 machines (1 lost)"."""
        workers = self._core.scheduler.workers.values()
        busy = sum(task.needs.cores for w in workers for task in w.runs.values())
        # Nodes on one machine offer the same cores.
        cores = {id(w.machine): max(x.cores for x in w.machine) for w in workers}
        states = Counter(row["state"] for row in self._rows.values())
        unusual = ", ".join(f"{n} {x}" for x, n in states.items() if x != "ready")
        machines = counted(len(self._rows), "machine") + (unusual and f" ({unusual})")
        return f"{busy} of {counted(sum(cores.values()), 'core')} busy; {machines}"

    def lines(self, wanted: int, room: int) -> list[str]:
        """Return a table of at most `wanted` lines, or a grid of at most `room`."""
        if len(self._rows) >= wanted:
            return self.grid(room)
        cells = [self._cells(node_id, row) for node_id, row in self._rows.items()]
        return table_lines(HEADINGS, cells, self._width)

    def _cells(self, node_id: str, row: NodeRow) -> list[str]:
        name = self._names.fit(printable(row["name"]), NAME_COLUMNS_MAX)
        if row["state"] in ABSENT:
            return [name, "-", "-", row["state"]]
        writer = self._core.members.facts_of(node_id)["writer"]
        runs = self._core.scheduler.runs.get(writer, Runs())
        names = [task.label.name or task.shown for task in runs.values()]
        for task in runs.copies.values():
            names.append(f"a second copy for {task.label.name or task.shown}")
        jobs = Counter(names).most_common()
        doing = ", ".join(job if n == 1 else f"{job} x{n}" for job, n in jobs)
        state = f"paused: {row['paused']}" if row["paused"] else row["state"]
        fetcher = self._fetchers.get(node_id)
        fetching = fetches.activity([fetcher]) if fetcher else ""
        unusual = state if state != "ready" else ""
        now = "; ".join(filter(None, [unusual, fetching, doing]))
        free = format_size(row["memory_free"]) + " free"
        idle_reason = self._idle_reasons.get(node_id)
        now = now or (idle_reason.in_present if idle_reason else "idle")
        return [name, _busy(row), free, printable(now)]

    def _brief_state(self, node_id: str, row: NodeRow) -> str:
        if row["state"] != "ready":
            return row["state"]
        fetcher = self._fetchers.get(node_id)
        return fetches.activity([fetcher], is_brief=True) if fetcher else _busy(row)

    def grid(self, room: int) -> list[str]:
        """Put several machines on each line. Names are cut before any is left out."""
        states = {i: self._brief_state(i, row) for i, row in self._rows.items()}
        reasons = {
            node_id: cut(printable(idle_reason.brief), REASON_COLUMNS_MAX)
            for node_id, idle_reason in self._idle_reasons.items()
        }
        lines = self._grid(list({**states, **reasons}.values()), len(states))
        return lines if len(lines) <= room else self._grid(list(states.values()), room)

    def _grid(self, states: list[str], room: int) -> list[str]:
        rows = list(self._rows.values())
        room = max(room, 1)
        names = [printable(row["name"]) for row in rows]
        state_size = max(map(len, states))
        width = self._width + len(GAP)
        around = len(" ") + state_size + len(GAP)
        size = min(max(map(width_of, names)), NAME_COLUMNS_MAX)
        while size > NAME_COLUMNS_MIN and width // (size + around) * room < len(rows):
            size -= 1
        across = max(width // (size + around), 1)
        cells = [
            f"{name}{' ' * (size - width_of(name))} {state:{state_size}}"
            for name, state in zip((self._names.fit(x, size) for x in names), states)
        ]
        starts = range(0, len(cells), across)
        lines = [GAP.join(cells[at : at + across]).rstrip() for at in starts]
        if len(lines) > room:
            hidden = counted(len(rows) - across * (room - 1), "more machine")
            lines[room - 1 :] = [f".. and {hidden}: leoronic_nodes"]
        return lines


def _busy(row: NodeRow) -> str:
    return f"{row['cores'] - row['cores_free']}/{row['cores']} busy"
