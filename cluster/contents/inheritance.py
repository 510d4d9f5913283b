"""Chains: the results that a task receives from the tasks that it runs after.

Pure (D6). A task with a workspace is an *heir* of each task in its `queue:after`
conditions, and of everything that those were heirs of. It receives the results of their
newest tries, if these succeeded.

Thousands of tasks may run after the same job, so what they receive is computed once for
each distinct set of conditions, and kept until one of the earlier tasks changes.
"""

from __future__ import annotations

from collections import Counter
from fnmatch import fnmatchcase
from typing import Iterable, Iterator, Tuple

from records.compat import NamedTuple
from records.needs import File
from records.record import SMALL_BYTES, UNFINISHED, Content, Record, State
from taskqueue import Queue

CACHED_MAX = 64  # sets of conditions whose results are remembered

Parents = Tuple[str, ...]  # the arguments of a task's `queue:after`: keys and labels


class InheritedResult(NamedTuple):
    """What an earlier task hands on."""

    root: str  # the key of its first try
    key: str  # of the try that succeeded
    run_key: str
    worker: str  # the writer of the process that ran it
    left: Content  # its manifest
    large: tuple[File, ...]  # the contents that the manifest refers to, by path


def parents_of(record: Record) -> Parents:
    """Return the tasks and jobs whose results a task receives directly."""
    return () if record.needs.workspace is None else record.needs.after


class Inheritance:
    """All results behind one set of parents, oldest first, indexed by path."""

    def __init__(self, results: list[InheritedResult]) -> None:
        self.results = results
        self._manifests = [
            File("results of " + result.key, result.left.digest, result.left.size, 0)
            for result in results
            if result.left.size > SMALL_BYTES
        ]
        self._by_path = {f.name: f for result in results for f in result.large}
        self._below: dict[str, list[File]] = {}  # a path -> the files at or below it
        for path, file in self._by_path.items():
            while path:
                self._below.setdefault(path, []).append(file)
                path = path.rpartition("/")[0]

    def large_inputs(self, named: Iterable[str]) -> list[File]:
        """Return the large contents that an heir is certain to need.

        An heir whose `named` matches no result at all receives all of them. Only the
        manifests could tell that, so in that case its worker fetches them on demand.
        """
        files = list(self._manifests)
        if not named:
            return files + list(self._by_path.values())
        for name in named:
            files += self._below.get(name.rstrip("/"), ())
            if any(sign in name for sign in "*?["):
                for path, below in self._below.items():
                    if path.count("/") == name.count("/") and fnmatchcase(path, name):
                        files += below
        return files


class Chains:
    """Answers what tasks receive, and which finished tasks are still needed for it."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._heirs: Counter[Parents] = Counter()  # of the unfinished tasks
        self._cache: dict[Parents, Inheritance] = {}
        self._ancestors: dict[str, InheritedResult | None] | None = (
            None  # of all heirs, by root
        )
        # What the cached answers depend on: labels, and roots with their good run.
        self._watched: dict[str, str] = {}

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if record.needs.conditions and (old in UNFINISHED) != (new in UNFINISHED):
            self._count_heir(parents_of(record), new in UNFINISHED)
        if not self._watched:
            return
        if record.root in self._watched:
            is_stale = self._watched[record.root] != _successful_run(record)
            is_stale = is_stale or old is None or new is None
        else:
            is_stale = record.label in self._watched
        if is_stale:
            self._cache.clear()
            self._watched.clear()
            self._ancestors = None

    def _count_heir(self, parents: Parents, is_unfinished: bool) -> None:
        if not parents:
            return
        was_known = parents in self._heirs
        self._heirs[parents] += 1 if is_unfinished else -1
        if not self._heirs[parents]:
            del self._heirs[parents]
        if was_known != (parents in self._heirs):
            self._ancestors = None

    def inheritance(self, parents: Parents) -> Inheritance:
        """Return the results behind some parents, as far as they have succeeded."""
        if parents not in self._cache:
            results = [result for result in self._walk(parents).values() if result]
            if len(self._cache) >= CACHED_MAX:
                del self._cache[next(iter(self._cache))]
            self._cache[parents] = Inheritance(results)
        return self._cache[parents]

    def ancestors(self) -> dict[str, InheritedResult | None]:
        """Return every task that an unfinished task is an heir of, by its root."""
        if self._ancestors is None:
            parents = dict.fromkeys(one for some in self._heirs for one in some)
            self._ancestors = self._walk(tuple(parents))
        return self._ancestors

    def _walk(self, parents: Parents) -> dict[str, InheritedResult | None]:
        """Return all ancestors by root, each after its own, with their results."""
        ancestors: dict[str, InheritedResult | None] = {}
        seen: set[str] = set()  # keys and labels; conditions may form a cycle
        # An explicit stack, since a chain may be longer than Python's recursion limit.
        stack: list[tuple[Record | None, Iterator[Record]]]
        stack = [(None, self._tasks_of(parents, seen))]
        while stack:
            heir, remaining = stack[-1]
            parent = next(remaining, None)
            if parent is not None:
                stack.append((parent, self._tasks_of(parents_of(parent), seen)))
                continue
            stack.pop()
            if heir is not None:
                self._watched[heir.root] = _successful_run(heir)
                ancestors[heir.root] = _result_of(heir)
        return ancestors

    def _tasks_of(self, parents: Parents, seen: set[str]) -> Iterator[Record]:
        """Yield the newest tries of the parents not seen yet, oldest first."""
        tasks: list[Record] = []
        for parent in parents:
            if parent in seen:
                continue
            self._watched.setdefault(parent, "")
            if "/" in parent:
                seen.add(parent)
                tasks += self._queue.job_of(parent)
            else:
                tasks += filter(None, [self._queue.newest(parent)])
        for task in sorted(tasks, key=self._first_try):
            if task.root not in seen:
                seen.add(task.root)
                yield task

    def _first_try(self, task: Record) -> Record:
        return self._queue.records.get(task.origin, task) if task.origin else task


def _successful_run(record: Record) -> str:
    return (record.telling_run() or "") if record.state is State.DONE else ""


def _result_of(record: Record) -> InheritedResult | None:
    run_key, left = _successful_run(record), record.left()
    if not run_key or not left.digest:
        return None
    run = record.runs[run_key]
    large = run.detail.get("large", ())
    return InheritedResult(record.root, record.key, run_key, run.worker, left, large)
