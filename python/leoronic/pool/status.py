"""What the node tells a pool about the cluster and the pool's tasks (pool_status)."""

from __future__ import annotations

import json
import math
import time
from typing import Container, NamedTuple

from .pool_options import PoolOptions

STUCK_S = 3.0  # nodes need a moment to evaluate a new task's conditions
BORROWED = "borrowed"  # the tag of borrowed nodes


class NodeStatus(NamedTuple):
    """A node that takes tasks."""

    name: str
    address: str
    cores: int
    tags: list[str]
    is_borrowed: bool  # it has no control port, so it cannot have warm workers

    def is_called(self, word: str) -> bool:
        """Return whether a word is this node's name or address."""
        host = self.name.partition("@")[0]
        return (
            word.lower()
            in f"{host} {self.address} {host}@{self.address}".lower().split()
        )


class TaskStatus(NamedTuple):
    """One of the pool's tasks."""

    id: str
    state: str
    calls: str  # the end of its command; given only the first time
    is_lost: bool  # a run of it was lost or handed back
    obstacle: str  # why it cannot start as things are
    rival: int | None  # the highest priority of other work that waits for its node
    must_leave: bool  # its node is draining or paused
    is_paused: bool


class PoolStatus:
    """The latest news."""

    def __init__(self, options: PoolOptions) -> None:
        self.nodes: list[NodeStatus] = []  # that the options allow
        self.home = ""  # the name of the script's own node, if it is one of those
        self.slots = 1  # how many calls can run at once
        self.own_slots = 1  # of those, on nodes that are not borrowed
        self.tasks: dict[str, TaskStatus] = {}
        self._voids: dict[str, list[str]] = {}  # by task: why, and a missed dummy
        self._blames: dict[str, str] = {}  # likewise: what its next run avoids
        self.connected: dict[str, bool] = {}  # likewise: whether that run has
        self._places: dict[str, str] = {}  # by task: the node that has got it
        self.home_slots = 0  # how many calls the script's node can run at once
        self._paces: dict[str, float] = {}  # by node; a greater one is slower
        self.resting: set[str] = set()  # the tasks at home that hardly compute
        self.calls_compute = True  # Otherwise a slow node is no slower.
        self.ended_at = math.inf  # when the tasks of the pool's previous run ended
        self._options = options
        self._names: dict[str, str] = {}  # what `name_of` has found
        self._stuck_since: dict[str, float] = {}

    def update(self, line: bytes | str) -> list[TaskStatus]:
        """Read a line of pool_status, and return the tasks that are new."""
        news = json.loads(line)
        options = self._options
        self.nodes = [
            node
            for node in (NodeStatus(**fields) for fields in news["nodes"])
            if node.cores >= options.cores
            and all(
                node.is_called(w) or w in node.tags for w in options.given.get("on", ())
            )
        ]
        self._names = {}
        self.home = next((n.name for n in self.nodes if n.name == news.get("home")), "")
        self.slots = self._count_slots(self.nodes) or 1
        borrowed = [node for node in self.nodes if node.is_borrowed]
        own = [node for node in self.nodes if not node.is_borrowed]
        has_own_only = not borrowed and BORROWED not in options.given.get("on", ())
        self.own_slots = self.slots if has_own_only else self._count_slots(own)
        self._voids.update(news.get("voids", {}))
        self._blames.update(news.get("blames", {}))
        self.connected.update(news.get("connected", {}))
        self._places.update(news.get("places", {}))
        self.home_slots = self._count_slots([n for n in own if n.name == self.home])
        self._paces = news.get("paces", {})
        self.resting.difference_update(task["id"] for task in news["tasks"])
        self.resting.update(news.get("resting", ()))
        self.ended_at = news.get("ended") or math.inf
        changed = [TaskStatus(**fields) for fields in news["tasks"]]
        new = [task for task in changed if task.id not in self.tasks]
        for task in changed:
            self.tasks[task.id] = task._replace(calls="")
            if task.obstacle:
                self._stuck_since.setdefault(task.id, time.monotonic())
            else:
                self._stuck_since.pop(task.id, None)
        return new

    def take_void(self, task: str) -> tuple[str, str, str, str]:
        """Return why a run was void, the dummy that it opened, its blame and node."""
        why, missed = self._voids.pop(task, ("", ""))
        return why, missed, self._blames.pop(task, ""), self._places.get(task, "")

    def sent_to_absent_home(self, blames: Container[str]) -> list[str]:
        """Return the waiting tasks with some blames, if this machine takes no calls."""
        known = () if self.home else self._blames.items()
        return [t for t, its in known if its in blames and self.state(t) == "waiting"]

    def _count_slots(self, nodes: list[NodeStatus]) -> int:
        options = self._options
        is_alone = "alone" in options.given
        slots = sum(1 if is_alone else node.cores // options.cores for node in nodes)
        return min(slots, options.max_workers or slots)

    def name_of(self, word: str) -> str:
        """Return the name of the node that a task knows as $LEORONIC_NODE."""
        if word not in self._names:
            names = [node.name for node in self.nodes if node.is_called(word)]
            self._names[word] = word if word in names or len(names) != 1 else names[0]
        return self._names[word]

    def pace(self, node: str) -> float:
        """Return how many times as long as at home a call takes on a node."""
        node = self.name_of(node)
        if not self.calls_compute or node not in self._paces:
            return 1.0
        return self._paces[node] / self._paces.get(self.home, min(self._paces.values()))

    def is_away(self, task: str) -> bool:
        """Return whether a task has been given to another node than the script's."""
        return self.name_of(self._places.get(task, self.home)) != self.home

    def is_paused(self, task: str) -> bool:
        """Return whether a task is frozen, because its node's owner needs it."""
        return task in self.tasks and self.tasks[task].is_paused

    def state(self, task: str) -> str:
        """Return a task's state; "" if the node has not told of it yet."""
        return self.tasks[task].state if task in self.tasks else ""

    def stuck(self) -> list[TaskStatus]:
        """Return the tasks that have been unable to start for a while."""
        limit = time.monotonic() - STUCK_S
        return [
            self.tasks[task] for task, at in self._stuck_since.items() if at < limit
        ]

    def is_everywhere(self, nodes: list[str]) -> bool:
        """Return whether these are all the nodes that the pool may use."""
        return bool(self.nodes) and all(
            any(map(n.is_called, nodes)) for n in self.nodes
        )
