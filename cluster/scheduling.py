"""Which task goes to which worker, and when: needs, conditions, room, order.

Rules. Pure (D6). The only author of GRANTED, LOST and given_up, and only when the core
says that this node may be (membership.py). Each comrade follows all this, so that any
of them can go on. Remembers nothing that matters when it stops.

How it works. Tasks that ask the same of a worker (`Shape`) stand in one line, by age.
The lines themselves stand in `ready`, by priority and the age of their first. `pick`
goes through them until something fits, so placing a task costs the same with 100,000
waiting as with 100. A task with a condition that doesn't hold stands in no line. It is
looked at again when the condition may have changed.

Who goes first:
- Priority, then age. Smaller tasks may pass a big one that has no room. After
  PATIENCE_S a worker is kept free for it (backfill, as in Slurm).
- While comrades are missing, a side of a split begins with its own share of the tasks,
  by rendezvous hashing (Thaler and Ravishankar, 1998). So fewer run twice.
- What a worker refused isn't offered to it for 1 s, then 2 s, ...; nor is what
  needs a file that it still awaits.
- A task that failed goes to a worker where it hasn't failed, if there is one.
- A worker on which all fails, while others do well, gets one task each DOUBT_S.
- A task that lost its worker twice runs alone; after LOSSES_MAX it is given up.

What waits for a task waits for its newest try.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import deque, namedtuple
from functools import lru_cache
from itertools import chain, islice
from operator import attrgetter
from typing import Any, Callable, Dict, Iterable, Iterator, Optional, Tuple

import conditions
from taskqueue import LIVING, UNFINISHED, Needs, Phase, Queue, Record, State, hash64

PATIENCE_S = 60.0  # a big task is passed so long; a retry waits for another node
REFUSED_FIRST_S, REFUSED_MOST_S = 1.0, 600.0  # not offered again for so long
SCAN = 500  # tasks looked at in one go: for a new REGEX, or where the first may not go
STREAK, DOUBT_S = 5, 10.0  # runs that failed one behind the other; then one each 10 s
LOSSES_MAX = 5  # attempts that lost their worker; then a task is given up (as in Slurm)
RUNS_MOST = 300  # of a task; refusals add some, and two partitions' come together


def short_of(what: str, needed: int, found: int, where: str) -> list[str]:
    """Say that there is too little of something; empty: it is enough."""
    if needed <= found:
        return []
    unit, one = ("M", 1 << 20) if needed < 1 << 30 else ("G", 1 << 30)
    unit, one = ("K", 1 << 10) if needed < 1 << 20 else (unit, one)
    unit, one = ("", 1) if what == "cores" else (unit, one)
    sizes = ["%g%s" % (round(n / one, 1), unit) for n in (needed, max(found, 0))]
    return ["%s: needs %s, %s %s" % (what, *sizes, where)]


Runs = Dict[str, Record]  # living ones -> their tasks


class Worker:
    """What a worker offers (`know`), and what it was given. Sizes are in bytes."""

    def __init__(self, writer: str, runs: Runs) -> None:
        self.writer = writer
        self.machine = [self]  # all that offer the same one
        self.runs = runs
        self.fresh: set[str] = set()  # runs younger than free_memory
        # Task -> until when it isn't offered here again, the delay, and why.
        self.refused: dict[str, tuple[float, float, str]] = {}
        self.kept_for = ""  # the big task that it is kept free for
        self.failed = 1  # runs one behind the other; 0: the last one ended well
        self.next_at = 0.0  # in doubt it gets the next one then

    def know(self, offer: dict[str, Any], name: str) -> None:
        """Learn what it offers now (membership.OFFER)."""
        self.name, self.holds = name, frozenset(offer["holds"])  # `worker:` conditions
        self.cores, self.memory = offer["cores"], offer["memory"]
        # Of memory None is all that it offers.
        self.free_memory, self.free_disk = offer["free_memory"], offer["free_disk"]
        self.draining, self.stuck = offer["draining"], offer["stuck"]
        self.awaits = frozenset(offer["awaits"])
        self.fresh.clear()

    def free(self) -> tuple[int, int, int]:
        """Give the cores, memory and disk that the runs on this machine leave."""
        cores, memory, disk = self.cores, self.memory, self.free_disk
        for worker in self.machine:
            for record in worker.runs.values():
                cores -= record.needs.cores
                memory -= record.needs.memory
                disk -= record.needs.disk
        if self.free_memory is not None:
            fresh = sum([self.runs[run_key].needs.memory for run_key in self.fresh])
            memory = min(memory, self.free_memory - fresh)
        return cores, memory, disk

    def lacks(self, needs: Needs) -> list[str]:
        """Say why such a task can't ever run here as things are; empty: it could."""
        here = filter(conditions.is_worker, needs.conditions)
        found = [text for text in here if text not in self.holds]
        found += ["waits for " + f.name for f in needs.files if f.digest in self.awaits]
        found += short_of("cores", needs.cores, self.cores, "there")
        found += short_of("memory", needs.memory, self.memory, "there")
        return found + short_of("disk", needs.disk, self.free_disk, "free")

    def busy_with(self, needs: Needs, is_alone: bool) -> list[str]:
        """Say what such a task must wait for here now; empty: there is room."""
        cores, memory, disk = self.free()
        found = []
        if self.runs and is_alone:
            found.append("wants the node for itself: %d there" % len(self.runs))
        if any(map(Record.is_alone, self.runs.values())):
            found.append("a task has the node for itself")
        found += short_of("cores", needs.cores, cores, "free")
        found += short_of("memory", needs.memory, memory, "free")
        return found + short_of("disk", needs.disk, disk, "free")

    def is_full(self) -> bool:
        """Say whether it gets nothing at all now."""
        if self.draining or self.stuck or len(self.runs) >= self.cores:
            return True
        return any(map(Record.is_alone, self.runs.values()))


# What a task asks of a worker (`here`: its `worker:` conditions), and whom it passes
# (`is_foreign`: it is of the share of another side of a split).
Shape = namedtuple("Shape", "priority cores memory storage here is_alone is_foreign")
_shape = lru_cache(maxsize=256)(Shape)  # one object for the many tasks of a line
Known = Optional[State]  # None: it isn't in the queue
Rank = Tuple[int, bool, int, str]  # -priority, is another side's, order, key


class Search:
    """The tasks that a condition on many still waits for, by their first tries."""

    def __init__(self, keys: list[str]) -> None:
        self.roots: set[str] = set()
        self.left: Iterator[str] | None = iter(keys)  # not looked at yet


def waits_for(text: str, newest: Record | None) -> bool:
    """Say whether a condition waits for a task, by its newest try; None: purged."""
    if newest is None or newest.state in UNFINISHED:
        return newest is not None
    is_enough = text.partition(" ")[0].endswith("done")  # that it has ended
    return newest.state is not State.DONE and not is_enough


class Scheduler:
    """One comrade's index over the queue, and what a leader decides with it."""

    def __init__(self, queue: Queue, search: Callable[[str, str], bool]) -> None:
        self.queue = queue
        self.search = search  # (regex, command); TimeoutError: undecided
        self.workers: dict[str, Worker] = {}  # by writer; those that are present
        self.runs: dict[str, Runs] = {}  # by writer, also of who isn't present
        # Comrades that are here, and those that are on other sides of a split.
        self.here: set[str] = set()
        self.apart: set[str] = set()
        self._unplaced: deque[Record] = deque()  # to be put in lines anew
        self._lines: dict[Shape, deque[Record]] = {}  # by age
        self.ready: list[tuple[Rank, Shape]] = []  # sorted: the first of each line
        # Conditions -> waiting tasks that have them: those of workers, and others.
        self.wanted: dict[str, set[str]] = {}
        self._awaited: dict[str, set[str]] = {}
        self._held: set[str] = set()  # conditions that hold on some worker
        self.searches: dict[str, Search] = {}
        self.passed: dict[str, float] = {}  # task -> since when others pass it
        self.unfinished: deque[Record] = deque()  # by age
        self._purged = 0
        self._grants = 0  # counts run keys (D8)

    # --- following the queue ----------------------------------------------------------

    def on_change(self, record: Record, old: Known, new: Known, now: float) -> None:
        """Follow one change of the queue."""
        for run_key in record.runs:
            self._follow(record, run_key, new is None, now)
        if old is not new:
            for text in record.needs.conditions:
                self._want(text, record.key, new is State.WAITING)
            if (new in UNFINISHED) != (old in UNFINISHED):
                _put(self.unfinished, record, new in UNFINISHED)
            for text in list(self.searches):
                self._note(text, record, is_new=old is None)
        if new is State.WAITING:
            self.place(record)
        elif old is State.WAITING or new not in UNFINISHED:
            self._let_go(record)
        if new not in UNFINISHED and self._awaited:
            over = ("queue:done " + record.root, "queue:after " + record.root)
            for text in (*over, conditions.IS_FIRST):
                self._reopen(text)

    def _follow(self, record: Record, run_key: str, is_gone: bool, now: float) -> None:
        """Count at each worker what it holds; learn how its runs end."""
        run = record.runs[run_key]
        runs = self.runs.setdefault(run.worker, {})
        worker = self.workers.get(run.worker)
        if run.phase in LIVING and not is_gone:
            if worker is not None and run_key not in runs:
                worker.fresh.add(run_key)
            runs[run_key] = record
        elif runs.pop(run_key, None) is not None and worker is not None:
            worker.fresh.discard(run_key)
            if run.phase is Phase.ENDED and record.state is not State.DELETED:
                worker.failed = 0 if run.is_good else worker.failed + 1
            elif run.phase is Phase.RETURNED:
                is_everywhere = len(record.runs) > RUNS_MOST / 6  # else they run out
                for one in self.workers.values() if is_everywhere else [worker]:
                    self._refuse(one, record.key, run.detail.get("why", ""), now)

    def _refuse(self, worker: Worker, key: str, why: str, now: float) -> None:
        _, delay, _ = worker.refused.get(key, (0.0, 0.0, ""))
        delay = min(max(2 * delay, REFUSED_FIRST_S), REFUSED_MOST_S)
        worker.refused[key] = (now + delay, delay, why)

    def _want(self, text: str, key: str, is_waiting: bool) -> None:
        index = self.wanted if conditions.is_worker(text) else self._awaited
        keys = index.setdefault(text, set())
        keys.add(key) if is_waiting else keys.discard(key)
        if not keys:
            del index[text]
            self.searches.pop(text, None)

    def _let_go(self, record: Record) -> None:
        """Forget what was kept of a task while it waited."""
        self._stand(record, None)
        self.passed.pop(record.key, None)
        for worker in self.workers.values():
            if record.state not in UNFINISHED:
                worker.refused.pop(record.key, None)
            if worker.kept_for == record.key:
                worker.kept_for = ""

    def know(self, workers: dict[str, tuple[dict[str, Any], str]]) -> None:
        """Know who is present, by writer: what each offers, and its name."""
        self.workers = {w: one for w, one in self.workers.items() if w in workers}
        self.runs = {w: runs for w, runs in self.runs.items() if runs or w in workers}
        places: dict[str, list[Worker]] = {}
        for writer, (offer, name) in workers.items():
            if writer not in self.workers:
                self.workers[writer] = Worker(writer, self.runs.setdefault(writer, {}))
            worker = self.workers[writer]
            worker.know(offer, name)
            kept = self.queue.records.live.get(worker.kept_for)
            if kept and (worker.draining or worker.stuck or worker.lacks(kept.needs)):
                worker.kept_for = ""  # Another may be kept free instead.
            place = offer["address"] if offer["whole"] else writer
            worker.machine = places.setdefault(place, [])
            worker.machine.append(worker)
        former = self._held
        self._held = set().union(*(worker.holds for worker in self.workers.values()))
        for text in sorted(self._held - former):
            self._reopen(text)

    def share(self, here: set[str], apart: set[str]) -> None:
        """While comrades are missing, begin with this side's share of the tasks."""
        if apart != self.apart or (apart and here != self.here):
            self._unplaced.extend(chain.from_iterable(self._lines.values()))
        self.here, self.apart = here, apart

    # --- lines ------------------------------------------------------------------------

    def place(self, record: Record) -> None:
        """Put a waiting task in its line, or in none while a condition doesn't hold."""
        needs = record.needs
        if not all(self.is_met(text, record) for text in needs.conditions):
            self._stand(record, None)
            return
        here = tuple(filter(conditions.is_worker, needs.conditions))
        size = (needs.priority, needs.cores, needs.memory, needs.storage)
        is_foreign = self.is_foreign(record.key)
        self._stand(record, _shape(*size, here, record.is_alone(), is_foreign))

    def _stand(self, record: Record, shape: Shape | None) -> None:
        """Let a task stand in that line, or in none, and keep the lines in order."""
        former, record.line = record.line, shape
        for one in (former, shape) if former != shape else ():
            if one is None:
                continue
            line = self._lines.setdefault(one, deque())
            if line:
                del self.ready[bisect_left(self.ready, (_rank(one, line[0]), one))]
            _put(line, record, one is shape)
            if line:
                insort(self.ready, (_rank(one, line[0]), one))
            else:
                del self._lines[one]

    def _reopen(self, text: str, only: Iterable[str] | None = None) -> None:
        """Look again at tasks with a condition that stand in no line, or at some."""
        keys = self.wanted.get(text) or self._awaited.get(text, set())
        if text == conditions.IS_FIRST:
            only = [record.key for record in islice(self.unfinished, 1)]
        keys = keys if only is None else keys.intersection(only)
        found = [self.queue.records.live[key] for key in keys]
        found = [record for record in found if record.line is None]
        found.sort(key=attrgetter("order", "key"))  # Each goes to the end of its line.
        self._unplaced.extend(found[SCAN:])
        for record in found[:SCAN]:
            self.place(record)

    # --- conditions of the queue ------------------------------------------------------

    def is_met(self, text: str, record: Record) -> bool:
        """Say whether a condition of a task holds, for a `worker:` one somewhere."""
        if conditions.is_worker(text):
            return text in self._held
        if text == conditions.IS_FIRST:
            return bool(self.unfinished) and self.unfinished[0] is record
        search = self.search_of(text)
        if search is not None:
            return search.left is None and search.roots <= {record.root}
        root = text.partition(" ")[2]
        other = self.queue.newest(root)
        is_known = other is not None or self.queue.purged.covers(root)
        return is_known and not waits_for(text, other)

    def search_of(self, text: str) -> Search | None:
        """Give the search of a condition on many tasks; None: it is on one."""
        verb, _, argument = text.partition(" ")
        is_label = verb == "queue:after" and "/" in argument
        if not (is_label or verb.startswith("queue:all_")):
            return None
        if text not in self.searches:
            keys = self.queue.labels.get(argument, [])
            if not is_label:
                heads = self.queue.records.heads()
                keys = [key for _, key, state in heads if state is not State.DONE]
            self.searches[text] = Search([*keys])
        return self.searches[text]

    def _matches(self, text: str, record: Record) -> bool:
        verb, _, argument = text.partition(" ")
        if verb == "queue:after":
            return record.label == argument
        try:
            return self.search(argument, record.command)
        except TimeoutError:  # It is better to wait too long than too short.
            return True

    def _note(self, text: str, record: Record, is_new: bool) -> None:
        """Wait for a task that matches, or no longer."""
        search, root = self.searches[text], record.root
        if root not in search.roots and not (is_new and self._matches(text, record)):
            return
        if waits_for(text, self.queue.newest(root)):
            search.roots.add(root)
            return
        search.roots.discard(root)
        if len(search.roots) <= 1:
            self._reopen(text, self._tries(search.roots) or None)

    def _tries(self, roots: set[str]) -> list[str]:
        later = self.queue.tries
        return [key for root in roots for key in (root, *later.get(root, ()))]

    def scan(self) -> bool:
        """Go on with new searches and lines; say whether more is to be done."""
        live = self.queue.records.live
        for _ in range(min(SCAN, len(self._unplaced))):
            record = self._unplaced.popleft()
            if live.get(record.key) is record and record.state is State.WAITING:
                self.place(record)
        if self._purged != self.queue.purged.changes:  # also what never was here
            self._purged = self.queue.purged.changes
            for text in list(self._awaited):
                self._reopen(text)
        for text, search in list(self.searches.items()):
            if search.left is None:
                continue
            some = list(islice(search.left, SCAN))
            for record in filter(None, map(self.queue.records.get, some)):
                self._note(text, record, is_new=waits_for(text, record))
            if len(some) == SCAN:
                return True
            search.left = None
            self._reopen(text)
        is_searching = any(one.left is not None for one in self.searches.values())
        return is_searching or bool(self._unplaced)

    # --- picking ----------------------------------------------------------------------

    def pick(self, worker: Worker, now: float) -> Record | None:
        """Give the first task, by priority and age, that fits a worker now."""
        record = self._first_of_all(worker, now)
        while record is not None:
            if all(self.is_met(text, record) for text in record.needs.conditions):
                worker.next_at = now + DOUBT_S
                break
            self.place(record)  # Something has come that it waits for, too.
            record = self._first_of_all(worker, now)
        return record

    def _first_of_all(self, worker: Worker, now: float) -> Record | None:
        is_doubted = self.is_failing(worker) and (worker.runs or now < worker.next_at)
        if is_doubted or worker.is_full():
            return None
        found: tuple[Rank, Record] | None = None
        for rank, shape in self.ready:
            if found is not None and found[0] < rank:
                break
            one = self._first_for(worker, shape, now)
            if one is not None:
                place = _rank(shape, one), one
                found = min(found or place, place)
            kept = (self.queue.records.live.get(w.kept_for) for w in worker.machine)
            if any(one is not None and one.line == shape for one in kept):
                break  # what follows mustn't pass it any more
        return None if found is None else found[1]

    def _first_for(self, worker: Worker, shape: Shape, now: float) -> Record | None:
        """Give the first of a line that may go there."""
        for record in islice(self._lines[shape], SCAN):
            if not self.may_go(worker, record, now):
                continue
            if worker.lacks(record.needs):
                if record.needs.disk == shape.storage:
                    break  # so does each behind it
            elif worker.busy_with(record.needs, shape.is_alone):
                self._be_patient(worker, record.key, now)
                if record.needs.disk == shape.storage or worker.kept_for == record.key:
                    break  # else the next one may have smaller files
            else:
                return record
        return None

    def is_foreign(self, key: str) -> bool:
        """Say whether a task is of the share of another side of a split.

        All sides agree, and who comes or goes changes only its own share.
        """
        nodes = [*self.here, *self.apart] if self.apart else []
        return max(nodes, key=lambda n: hash64(n + key), default="") in self.apart

    def may_go(self, worker: Worker, record: Record, now: float) -> bool:
        """Say whether a task may be offered: not refused, nor failed there of late."""
        if worker.refused.get(record.key, (0.0,))[0] > now:
            return False
        if worker.awaits and any(f.digest in worker.awaits for f in record.needs.files):
            return False  # `lacks` says so too, but each turn asks this of many.
        failed = self._failed_on(record) if record.runs or record.origin else ()
        if worker.writer not in failed:
            return True
        others = [w for w in self.workers.values() if w.writer not in failed]
        if all(w.draining or w.stuck or w.lacks(record.needs) for w in others):
            return True
        return now >= self.passed.setdefault(record.key, now) + PATIENCE_S

    def _failed_on(self, record: Record) -> set[str]:
        """Give the workers on which a task, or an earlier try of it, has failed."""
        tries = [record]
        if record.origin:
            found = map(self.queue.records.get, self._tries({record.origin}))
            tries = [one for one in found if one is not None]
        runs = chain.from_iterable(one.runs.values() for one in tries)
        return {r.worker for r in runs if r.phase is Phase.ENDED and not r.is_good}

    def is_failing(self, worker: Worker) -> bool:
        """Say whether the last runs on a worker failed, while another does well."""
        if worker.failed < STREAK:
            return False
        # Who has just come and runs something does well until it shows.
        others = self.workers.values()
        return any(not w.failed or (w.failed == 1 and w.runs) for w in others)

    def _be_patient(self, worker: Worker, key: str, now: float) -> None:
        """Keep a worker free for a task that was passed for long enough."""
        since = self.passed.setdefault(key, now)
        if not any(w.runs for w in worker.machine):  # What takes its room isn't ours.
            if worker.kept_for == key:
                worker.kept_for = ""
                self.passed[key] = now
        elif now - since >= PATIENCE_S:
            if all(w.kept_for != key for w in self.workers.values()):
                worker.kept_for = key

    # --- what a leader decides --------------------------------------------------------

    def decide(self, now: float, is_gone: Callable[..., bool], ballot: Any) -> None:
        """Call the runs of who is gone lost; grant tasks, most idle workers first."""
        for writer in [w for w, runs in self.runs.items() if runs and is_gone(w)]:
            self.lose(writer)
        free = list(self.workers.values())
        while free and self.ready:
            free = [worker for worker in free if not worker.is_full()]
            if free[1:]:
                free.sort(key=lambda w: (-w.free()[0], w.name, w.writer))
            free = [worker for worker in free if self._serve(worker, now, ballot)]

    def lose(self, writer: str) -> None:
        """Call all that a process runs lost."""
        for run_key, record in list(self.runs.get(writer, {}).items()):
            run = record.runs.get(run_key)  # A mad peer may have changed its worker.
            if run is not None and run.phase in LIVING:
                self.queue.advance(record.key, run_key, Phase.LOST)

    def _serve(self, worker: Worker, now: float, ballot: Any) -> bool:
        """Grant a worker the next task, if there is one, or give that up for good."""
        record = self.pick(worker, now)
        if record is None:
            return False
        if len(record.runs) >= RUNS_MOST:
            self.queue.change(record.key, "given_up", "handed back too often")
        elif len(record.attempts(Phase.LOST)) >= LOSSES_MAX:
            cause = f"lost its node {LOSSES_MAX} times"
            self.queue.change(record.key, "given_up", cause)
        else:
            self._grants += 1
            numbers = record.next_attempt(), ballot[0], ballot[2], self._grants
            run_key = "%d.%d.%s.%d" % numbers
            self.queue.grant(record.key, run_key, worker.writer, worker.name)
        return True

    def may_forget(self, key: str) -> bool:
        """Say whether nothing waits to hear that a task has succeeded."""
        record = self.queue.records[key]
        named = ("queue:after " + record.root, "queue:after " + (record.label or "-"))
        return not any(text in self._awaited for text in named)


def _rank(shape: Shape, record: Record) -> Rank:
    return -shape.priority, shape.is_foreign, record.order, record.key


def _put(line: deque[Record], record: Record, is_in: bool) -> None:
    """Take a task into a line that is sorted by age, or out of it."""
    if not is_in and line[0] is record:
        line.popleft()
    elif not is_in:
        del line[bisect_left(line, record)]
    elif line and record < line[-1]:
        insort(line, record)
    else:
        line.append(record)
