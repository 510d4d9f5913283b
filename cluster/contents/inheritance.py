"""Chains: the results that a task receives from the tasks that it runs after.

Pure (D6). A task with a workspace is an *heir* of each task in its `queue:after`
conditions, and of everything that those were heirs of. It receives the results of their
newest tries, if these succeeded.

Thousands of tasks may run after the same job, so what they receive is computed once for
each distinct set of conditions, and kept until one of the earlier tasks changes. A step
of a chain continues from what was computed for the step before. Unpacking a record is
slow, so each earlier task is summarized once, preferably while its record is at hand.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter
from fnmatch import fnmatchcase
from itertools import takewhile
from typing import Iterable, Iterator, Sequence, Tuple

from records.compat import NamedTuple
from records.keys import NUMBER_MAX, hash64
from records.needs import File
from records.record import SMALL_BYTES, UNFINISHED, Content, Home, Phase, Record, State
from records.ways import may_write_outside
from taskqueue import Queue

CACHED_MAX = 64  # sets of conditions whose results are remembered
NEVER_NS = 2**63 - 1

Parents = Tuple[str, ...]  # the arguments of a task's `queue:after`: keys and labels


class InheritedResult(NamedTuple):
    """What an earlier task hands on."""

    root: str  # the key of its first try
    key: str  # of the try that succeeded
    run_key: str
    worker: str  # the writer of the process that ran it
    left: Content  # its manifest
    large: tuple[File, ...]  # the contents that the manifest refers to, by path
    inputs: Sequence[File]  # from which it could be made again
    home: Home
    added: float
    ended: float | None
    is_untrusted: bool
    may_write_outside: bool
    stays_at: str  # the lasting id of its node, if `Run.is_at_home`


def parents_of(record: Record) -> Parents:
    """Return the tasks and jobs whose results a task receives directly."""
    after = record.common_needs.after
    return after if after and record.needs.receives_results else ()


def _named_parents(record: Record) -> Parents:
    after = record.common_needs.after
    return after if after and record.needs.workspace is not None else ()


class Ancestor(NamedTuple):
    """What its heirs need to know about one try of a task. They sort by age."""

    order: int
    key: str
    root: str
    parents: Parents
    added: float
    successful_run: str
    result: InheritedResult | None
    # Checksums of the keys of its direct runs, and of those that have ended.
    direct_runs: int
    ended_direct_runs: int


def _ancestor_of(task: Record) -> Ancestor:
    direct_runs = ended_direct_runs = 0
    for key, run in task.runs.items():  # One may outlast a duplicate's success.
        if run.is_direct and run.phase is not Phase.RETURNED:
            checksum = hash64(key) % NUMBER_MAX
            direct_runs += checksum
            ended_direct_runs += checksum if run.phase >= Phase.ENDED else 0
    return Ancestor(
        order=task.order,
        key=task.key,
        root=task.root,
        parents=_named_parents(task),
        added=task.added,
        successful_run=_successful_run(task),
        result=_result_of(task),
        direct_runs=direct_runs,
        ended_direct_runs=ended_direct_runs,
    )


class Ancestry:
    """The direct and indirect ancestors of a task, and what that list depends on."""

    def __init__(self, first: Ancestry | None = None) -> None:
        # By root, each after its own ancestors. The value is None if it left no result.
        self.tasks: dict[str, InheritedResult | None] = {}
        # Labels and roots whose change outdates this. A root has its successful run.
        self.watched: dict[str, str] = {}
        # Checksums of the keys of their direct runs, and of those that have ended.
        self.direct_runs = self.ended_direct_runs = 0
        self.began_ns = NEVER_NS  # when the first was added, by the wall clock
        if first is not None:
            self.direct_runs = first.direct_runs
            self.ended_direct_runs = first.ended_direct_runs
            self.began_ns = first.began_ns
            self.tasks = first.tasks.copy()
            self.watched = first.watched.copy()

    def add(self, task: Ancestor) -> None:
        """Take in the newest try of one more ancestor."""
        self.watched[task.root] = task.successful_run
        self.tasks[task.root] = task.result
        self.began_ns = min(self.began_ns, int(task.added * 1e9))
        self.direct_runs += task.direct_runs
        self.ended_direct_runs += task.ended_direct_runs

    @property
    def direct_seen(self) -> int:
        """The value of Submitter.direct_seen for a step that is added from now on."""
        return self.ended_direct_runs % NUMBER_MAX

    def is_outdated_by(self, record: Record, comes_or_goes: bool) -> bool:
        """Return whether a change of a record may change the answer."""
        if record.root in self.watched:
            return comes_or_goes or self.watched[record.root] != _successful_run(record)
        return record.label in self.watched


class Inheritance:
    """All results that heirs of the same parents receive, oldest first and by path."""

    def __init__(self, ancestry: Ancestry) -> None:
        self.ancestry = ancestry
        self.results = results = list(filter(None, ancestry.tasks.values()))
        self.keys = {result.key for result in results}
        self.roots = [result.root for result in results]
        self.maybe_away = [result.key for result in results]  # see `undelivered_before`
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
        self._paths = sorted(self._below)
        self._makers: dict[str, str] = {}
        at_home = [result for result in results if result.stays_at]
        self.homes = {result.stays_at for result in at_home}
        # The contents that leave their node only for a run.
        self.staying = {file.digest for result in at_home for file in result.large}
        self.staying.update(result.left.digest for result in at_home)

    @property
    def makers(self) -> dict[str, str]:
        """The keys of the tasks, by the digests of their results."""
        if not self._makers:
            for result in self.results:
                digests = result.left.digest, *(file.digest for file in result.large)
                self._makers.update(dict.fromkeys(digests, result.key))
        return self._makers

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
            start, *rest = re.split(r"[*?[]", name)
            if not rest:
                continue
            for path in self._beginning_with(start):
                if path.count("/") == name.count("/") and fnmatchcase(path, name):
                    files += self._below[path]
        return files

    def _beginning_with(self, start: str) -> Iterator[str]:
        indexes = range(bisect_left(self._paths, start), len(self._paths))
        later = map(self._paths.__getitem__, indexes)
        return takewhile(lambda path: path.startswith(start), later)


NOTHING = Inheritance(Ancestry())


class Chains:
    """Answers what tasks receive, and which finished tasks are still needed for it."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._heirs: Counter[Parents] = Counter()  # unfinished tasks, by their parents
        self._named: Counter[str] = Counter()  # how many of those lists have a parent
        self._cache: dict[Parents, Inheritance] = {}
        self._of_all: Ancestry | None = None  # the ancestry of all heirs together
        self._summaries: dict[str, Ancestor] = {}  # by key

    def on_change(self, record: Record, old: State | None, new: State | None) -> None:
        """Follow one change of the queue."""
        if record.needs.conditions and (old in UNFINISHED) != (new in UNFINISHED):
            self._count_heir(parents_of(record), new in UNFINISHED)
        is_summarized = self._summaries.pop(record.key, None) is not None
        if new is not None and (is_summarized or self.has_heirs(record.label)):
            self.summarize(record)
        comes_or_goes = old is None or new is None
        if not (comes_or_goes or State.DONE in (old, new)):
            return
        of_all = self._of_all
        if of_all and of_all.is_outdated_by(record, comes_or_goes):
            if comes_or_goes or record.root in self._queue.tries:
                self._of_all = None
            else:  # Each task of a long job does this, and its ancestors stay the same.
                of_all.tasks[record.root] = _result_of(record)
                of_all.watched[record.root] = _successful_run(record)
        for parents, each in list(self._cache.items()):
            if each.ancestry.is_outdated_by(record, comes_or_goes):
                del self._cache[parents]

    def has_heirs(self, label: str) -> bool:
        """Return whether an unfinished task receives a job's results directly."""
        return bool(label) and self._named[label] > 0

    def summarize(self, record: Record) -> Ancestor:
        """Keep what heirs need to know about a task, so that it is not unpacked."""
        if record.key not in self._summaries:
            self._summaries[record.key] = _ancestor_of(record)
        return self._summaries[record.key]

    def forget(self) -> None:
        """Free all that is remembered, unless an unfinished task needs it."""
        if not self._heirs:
            self._cache = {}
            self._summaries = {}
            self._of_all = None

    def _count_heir(self, parents: Parents, is_unfinished: bool) -> None:
        if not parents:
            return
        was_known = parents in self._heirs
        self._heirs[parents] += 1 if is_unfinished else -1
        if not self._heirs[parents]:
            del self._heirs[parents]
        if was_known != (parents in self._heirs):
            for parent in parents:
                self._named[parent] += -1 if was_known else 1
                if not self._named[parent]:
                    del self._named[parent]
            self._of_all = None

    def inheritance(self, parents: Parents) -> Inheritance:
        """Return the results behind some parents, as far as they have succeeded."""
        if not parents:
            return NOTHING
        found = self._cache.pop(parents, None) or Inheritance(self._walk(parents))
        self._cache[parents] = found  # The most recently used is last.
        if len(self._cache) > CACHED_MAX:
            del self._cache[next(iter(self._cache))]
        return found

    def follows_direct(self, record: Record) -> bool:
        """Return whether a direct run has changed what a task is to see since its add.

        No result describes those changes, so only the real directory has them.
        """
        submitter = record.needs.submitter
        seen = submitter.direct_seen if submitter else 0
        runs = self.ancestry(parents_of(record)).direct_runs
        return runs % NUMBER_MAX not in (0, seen)

    def ancestry(self, parents: Parents) -> Ancestry:
        """Return the ancestors of a task with these parents."""
        return self.inheritance(parents).ancestry

    def undelivered_before(self, record: Record) -> Record | None:
        """Return a task whose result this one is to see, and which is not home yet."""
        keys = self.inheritance(parents_of(record)).maybe_away
        while keys:
            earlier = self._queue.records.get(keys[-1])
            if earlier is not None and earlier.is_away:
                return earlier
            keys.pop()
        return None

    def is_behind(self, record: Record, run_key: str) -> bool:
        """Return whether a run's leader knew of results that this comrade does not.

        The ends of tasks come from their workers, so a later task may overtake them.
        """
        known = self.inheritance(parents_of(record)).results
        return len(known) < record.runs[run_key].detail.get("inherits", 0)

    def ancestors(self) -> dict[str, InheritedResult | None]:
        """Return every task that an unfinished task is an heir of, by its root."""
        if self._of_all is None:
            parents = dict.fromkeys(one for some in self._heirs for one in some)
            self._of_all = self._walk(tuple(parents))
        return self._of_all.tasks

    def _walk(self, parents: Parents) -> Ancestry:
        """Find all ancestors, each after its own, with their results."""
        direct = self._tasks_of(parents)
        ancestry = Ancestry(self._known_ancestry(direct[0]) if direct else None)
        watched = ancestry.watched
        entered: set[str] = set()  # Conditions may form a cycle.
        watched.update((parent, "") for parent in parents if parent not in watched)
        # An explicit stack, since a chain may be longer than Python's recursion limit.
        stack: list[tuple[Ancestor | None, Iterator[Ancestor]]] = [(None, iter(direct))]
        while stack:
            heir, remaining = stack[-1]
            task = next(remaining, None)
            if task is None:
                stack.pop()
                if heir is not None:
                    ancestry.add(heir)
            elif task.root not in entered and task.root not in ancestry.tasks:
                entered.add(task.root)
                new = [p for p in task.parents if "/" not in p or p not in watched]
                watched.update((parent, "") for parent in new if parent not in watched)
                stack.append((task, iter(self._tasks_of(new))))
        return ancestry

    def _known_ancestry(self, task: Ancestor) -> Ancestry | None:
        """Return a task's ancestors, if they are known and it is not among them."""
        known = self._cache.get(task.parents)
        if known is None or task.root in known.ancestry.tasks:
            return None
        return known.ancestry

    def _tasks_of(self, parents: Iterable[str]) -> list[Ancestor]:
        """Return the newest tries of some tasks and jobs, by the age of the first."""
        queue = self._queue
        roots: list[str] = []
        for parent in parents:
            if "/" in parent:
                keys = queue.labels.get(parent, ())
                roots += dict.fromkeys(self._summary(key).root for key in keys)
            else:
                roots.append(parent)
        pairs = []
        for root in roots:
            keys = [k for k in (root, *queue.tries.get(root, ())) if k in queue.records]
            if keys:
                newest = max(map(self._summary, keys))
                pairs.append((self._summary(root) if root in keys else newest, newest))
        return [newest for _, newest in sorted(pairs)]

    def _summary(self, key: str) -> Ancestor:
        return self._summaries.get(key) or self.summarize(self._queue.records[key])


def _successful_run(record: Record) -> str:
    return (record.telling_run() or "") if record.state is State.DONE else ""


def _result_of(record: Record) -> InheritedResult | None:
    run_key = _successful_run(record)
    left = record.result_manifest()
    if not run_key or not left.digest:
        return None
    run = record.runs[run_key]
    submitter = record.needs.submitter
    return InheritedResult(
        root=record.root,
        key=record.key,
        run_key=run_key,
        worker=run.worker,
        left=left,
        large=run.detail.get("large", ()),
        inputs=record.needs.files,
        home=record.home,
        added=record.added,
        ended=run.detail.get("end"),
        is_untrusted=run.is_untrusted,
        may_write_outside=may_write_outside(run),
        stays_at=submitter.node if submitter and run.is_at_home else "",
    )
