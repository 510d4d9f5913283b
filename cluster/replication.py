"""Keeping copies equal: what each peer and the disk lack, and what they have confirmed.

Rules. Pure (D6). Knows records and peers, nothing of who runs what. Only here is it
decided what is sent to whom, and what is written when.

How it works. Each peer has an `Outbox`: the ordered set of tasks that it lacks, those
with living runs first. A record becomes bytes when it is sent, so bursts coalesce and a
slow peer costs a bounded set; WINDOW frames may be unanswered. Whom a change doesn't
concern (`may_wait`) gets it within SOON_S, with others. A *mark* among them asks
"have you all before this, with these files, on disk?" A link is a pipe, so the answer
speaks for everything. The disk is one more such set, `dirty`.

Where copies may differ (a new link, or heartbeats that show another root) each shows
the other 256 hashes, is told the 256 below each that differs (Merkle, 1987), and sends
what it has there. So the cost follows the difference.

A ghost is a peer that lacks only what it runs. Its own side uses this class, too, with
its clairvoyant as the only peer.

D2   What this process grants, to itself or to its ghosts, is acted on once another
     comrade knows of it: else nobody would, if this process died now.
D10  `keep` calls back once something is on this disk and on another comrade's, or if
     nobody else has confirmed it PATIENCE_S after all were asked.
"""

from __future__ import annotations

import json
from collections import namedtuple
from functools import partial
from itertools import islice
from typing import Any, Callable, Dict, Iterable, Mapping

from taskqueue import FAN, NUMBER_MAX, Queue, Record, canonical, leaf_of

WINDOW = 8  # frames under way to a peer
SOON_S = 0.05  # what nobody waits for gathers so long before it is sent or written
ALONE_S = 0.01  # ... on a lone node: if it is killed, only its disk knows of its runs
FRAME_RECORDS = 200  # in one frame, and no more than ...
FRAME_BYTES = 32768  # ... about this many bytes: 5 ms of a 64 Mbit/s link
INTERVALS = 200  # of PURGED, in one frame; but all of a writer
FILES = 1000  # digests of a mark, in one frame
FAN_A_FRAME = 16  # branches shown with all that is below: 70 KB of a long queue
DIFFERS = 3  # heartbeats in a row with another root, then copies are compared again
FIRST_WRITES = 30  # of a lone node: till then it begins only what the disk knows of
COPY_S = 3.0  # a grant waits so long for another comrade that knows of it
PATIENCE_S = 1.9  # for another comrade's disk: 2 s with a turn
DISK_RETRY_S = 2.0  # after a write that failed
STUCK_S = 1.9  # a disk that owes an answer this long hangs: a busy one takes 0.1 s
BYTES_S = 400e3  # ... once it had the time to write at this rate: a poor USB stick
ROWS_A_WRITE = 1000  # records in one batch: some ms to serialise
PURGED = "purged/"  # in the meta that goes with a batch: a writer's intervals as JSON

Fields = Dict[str, Any]  # of a frame
OnWritten = Callable[[str], object]  # gets an error, or ''
Then = Callable[[str, bool], None]  # gets what this disk said, and if others have it
NEVER = float("inf")


# A question among what is sent to a peer; the files (digests) are to be there, too.
Mark = namedtuple("Mark", "n files", defaults=((),))
COMPARE = Mark(0)  # begin to compare hashes
Entries = Dict[Any, None]  # an ordered set of tasks' keys, and marks among them


class Outbox:
    """What one peer lacks."""

    def __init__(self, peer: str, ghost: str) -> None:
        self.peer = peer
        self.ghost = ghost  # its writer; '': it is a comrade, and gets everything
        self.first: Entries = {}  # ordered sets; these go before facts
        self.rest: Entries = {}
        self.quiet_until = 0.0  # nothing in them is needed before
        # Changes of PURGED that it was sent; a ghost needs none.
        self.purged = NUMBER_MAX if ghost else 0
        self.sent, self.sent_at = 0, 0.0  # frames, and when the last one was
        self.flying: dict[int, list[str]] = {}  # those not answered -> tasks in them
        self.came: dict[str, None] = {}  # tasks that it told of since its last mark
        self.files: set[str] = set()  # that it names for its next mark
        self.asked: list[Mark] = []  # by it; their files aren't here
        self.differing: set[tuple[int, int]] = set()  # leaves of the queue's hashes
        self.differs = 0  # heartbeats in a row that showed another root
        self.was_equal = False  # one has shown the same

    def lacks(self, key: str) -> bool:
        """Say whether it may not have a task as it is now."""
        is_flying = any(key in keys for keys in self.flying.values())
        return is_flying or key in self.first or key in self.rest

    def drop(self, key: str) -> None:
        """Send a task no longer: the peer has it, or nobody does."""
        self.first.pop(key, None), self.rest.pop(key, None)


class Keeping:
    """Something to be acknowledged once it is kept as D10 says."""

    def __init__(self, keys: list[str], mark: Mark, then: Then, now: float) -> None:
        self.keys, self.mark, self.then = keys, mark, then
        self.deadline = now + PATIENCE_S
        self.error: str | None = None  # what this disk said; None: nothing yet
        self.said: dict[str, bool] = {}  # peer -> whether it has it on disk


class Replication:
    """The copies of one queue: its peers', and the disk's."""

    def __init__(self, queue: Queue, files: set[str], node: Any) -> None:
        self.queue = queue
        self.files = files  # digests in this node's store
        self.node = node  # node.Node: what time it is
        self.send, self.is_due = node.send, node.is_due
        # (peer, source): the peer hears from the source itself.
        self.hears: Callable[[str, str], bool] = lambda peer, source: False
        # (peer, record): it needn't know of a change at once.
        self.may_wait: Callable[[str, Record], bool] = lambda peer, record: False
        self.boxes: dict[str, Outbox] = {}  # by peer
        self.comrades: list[Outbox] = []  # of them: those that keep everything
        self.living: dict[str, float] = {}  # tasks with living runs -> since when
        self.dirty: dict[str, None] = {}  # tasks that the disk doesn't have as they are
        self.keeping: list[Keeping] = []
        self.source = ""  # the peer whose records are being merged
        self.error = ""  # of the disk, at its last write
        self._marks = self._writes = self._failures = 0
        # Writes under way, the oldest first: since when, tasks, who is told, and what
        # of PURGED the disk had before.
        self._under_way: dict[int, tuple[float, Fields, OnWritten, int]] = {}
        self._purged = 0  # changes of PURGED that the disk has
        self._write_at = 0.0  # what nobody waits for; NEVER: such a write is under way
        self._size = 0  # bytes of the longest write since the disk was idle
        self.is_stuck = False  # the disk hangs
        self._alone_since = -1.0

    # --- peers ------------------------------------------------------------------------

    def on_link(self, peer: str, ghost: str = "") -> None:
        """Begin with a peer: a comrade, or a ghost with that writer."""
        box = self.boxes[peer] = Outbox(peer, ghost)
        self.comrades = [box for box in self.boxes.values() if not box.ghost]
        for key in self.living:
            if box in self._concerned(self.queue.records[key]):
                box.first[key] = None
        for keeping in self.keeping if not ghost else ():
            self._ask(box, keeping)

    def on_lost(self, peer: str) -> None:
        """Forget what was under way to a peer."""
        box = self.boxes.pop(peer, None)
        self.comrades = [box for box in self.boxes.values() if not box.ghost]
        if box is not None and not (box.ghost or self.comrades):
            self._alone_since = self.node.now

    def _concerned(self, record: Record) -> list[Outbox]:
        """Give who is to have a record: comrades, and the ghosts that run it."""
        workers = {"", *(run.worker for run in record.runs.values())}
        return [box for box in self.boxes.values() if box.ghost in workers]

    def on_change(self, record: Record, is_gone: bool) -> None:
        """Note that a record changed: the disk and the peers are to have it."""
        key = record.key
        self.dirty[key] = None
        if not is_gone and record.runs and record.living():
            self.living.setdefault(key, self.node.now)
        else:
            self.living.pop(key, None)
        for box in self._concerned(record) if self.boxes else ():
            if is_gone:
                box.drop(key)
            elif not (self.source and self.hears(box.peer, self.source)):
                if not self.may_wait(box.peer, record):
                    box.quiet_until = 0.0
                elif not (box.first or box.rest):
                    box.quiet_until = self.node.now + SOON_S
                self._put(box, key)

    def _put(self, box: Outbox, key: str, is_old: bool = False) -> None:
        """Let a peer have a task: what runs, or has just ended, goes before facts (D2).

        Else another leader may hear our promise, and not that its task is over.
        """
        record = self.queue.records.live.get(key)
        is_over = not is_old and (record is None or bool(record.runs))
        if is_over or key in self.living:
            box.rest.pop(key, None)
            box.first[key] = None
        else:  # What waits already keeps its place: a mark may be behind it.
            box.rest[key] = None

    def close_gap(self) -> None:
        """Links have changed: see to it that no comrade lacks what another has told.

        All tasks with living runs are sent once more; for others copies are compared.
        """
        for box in self.comrades:
            box.first.update(dict.fromkeys(self.living))
            box.rest[COMPARE] = None

    def is_shared(self, key: str) -> bool:
        """Say whether another comrade has a task as it is, or none answers (D2)."""
        since = self.living.get(key, 0.0)
        # Who was there when it was granted may be back at once, and run it, too.
        if self.comrades or since <= self._alone_since:
            is_known = any(not box.lacks(key) for box in self.comrades)
            return is_known or self.is_due(since + COPY_S)
        # It may kill this node: so the disk is to know of the first ones, if it works.
        is_first = self._writes < FIRST_WRITES
        return not is_first or self.is_clean() or self.is_stuck or bool(self.error)

    def may_gossip(self, peer: str) -> bool:
        """Say whether a peer has been sent every task with a living run."""
        return not self.boxes[peer].first

    def is_sent(self, peer: str) -> bool:
        """Say whether a peer has answered all that it is to have."""
        box = self.boxes[peer]
        is_behind = box.purged < self.queue.purged.changes or box.differing
        return not (is_behind or box.first or box.rest or box.flying)

    # --- sending ----------------------------------------------------------------------

    def flush(self) -> None:
        """Send and write what may be."""
        for _, box in sorted(self.boxes.items()):
            leaves, box.differing = box.differing, set()
            for key in self.queue.records if leaves else ():  # 0.05 s for 100,000
                if leaf_of(key) in leaves:
                    self._put(box, key, is_old=True)
            for mark in list(box.asked):
                if self.files.issuperset(mark.files):
                    box.asked.remove(mark)
                    self.sync(partial(self._answer, box, mark.n))
            if self.is_due(box.quiet_until):
                while len(box.flying) < WINDOW and self._send_next(box):
                    pass
        self._settle()
        self._write_dirty()

    def _send_next(self, box: Outbox) -> bool:
        purged, entries = self.queue.purged, box.first or box.rest
        head = next(iter(entries), None)
        if box.purged < purged.changes:
            intervals: dict[str, list[list[int]]] = {}
            for change, writer in purged.since(box.purged):
                if sum(map(len, intervals.values())) >= INTERVALS:
                    break
                box.purged, intervals[writer] = change, purged.intervals[writer]
            self._number(box, "PURGED", {"w": intervals}, [])
        elif isinstance(head, str):
            return self._send_records(box, entries)
        elif head is not None:
            del entries[head]
            if head == COMPARE:
                tops = [self._top(i) for i in range(FAN)]
                self.send(box.peer, "TREE", {"t": tops})
            else:
                files = list(head.files)
                while len(files) > FILES:  # 0: the question itself follows
                    self.send(box.peer, "MARK", {"n": 0, "files": files[:FILES]})
                    del files[:FILES]
                self.send(box.peer, "MARK", {"n": head.n, "files": files})
        return bool(box.first or box.rest)

    def _send_records(self, box: Outbox, entries: Entries) -> bool:
        texts: dict[str, str] = {}
        size, left = 0, len(entries)
        for key in list(islice(entries, FRAME_RECORDS)):
            if isinstance(key, Mark) or size >= FRAME_BYTES:
                break
            if box.ghost and not self.is_shared(key):
                continue
            del entries[key]
            if key in self.queue.records:
                texts[key] = self.queue.records.text(key)
                size += len(texts[key])
        if texts:
            self._number(box, "RECORDS", {"r": list(texts.values())}, list(texts))
        return len(entries) < left

    def _number(self, box: Outbox, kind: str, fields: Fields, keys: list[str]) -> None:
        box.sent, box.sent_at = box.sent + 1, self.node.now
        box.flying[box.sent] = keys
        self.send(box.peer, kind, dict(fields, n=box.sent))

    # --- receiving --------------------------------------------------------------------

    def on_frame(self, peer: str, kind: str, fields: Fields) -> None:
        """Take a frame of FRAMES; what it raises is the peer's fault."""
        FRAMES[kind](self, self.boxes[peer], fields)

    def _on_records(self, box: Outbox, fields: Fields) -> None:
        self.source = box.peer
        try:
            merged = self.queue.merge(fields["r"])
        finally:
            self.source = ""
        for key, is_just_so in merged:
            box.came.update({key: None} if box.ghost else {})
            if is_just_so:  # no echo
                box.drop(key)
            elif key in self.queue.records:  # Others may know as little as this peer.
                for other in self._concerned(self.queue.records[key]):
                    self._put(other, key)
        self.send(box.peer, "GOT", {"n": fields["n"]})

    def _on_purged(self, box: Outbox, fields: Fields) -> None:
        self.queue.cover(fields["w"])
        self.send(box.peer, "GOT", {"n": fields["n"]})

    def _on_got(self, box: Outbox, fields: Fields) -> None:
        box.flying = {n: keys for n, keys in box.flying.items() if n > fields["n"]}

    def _on_mark(self, box: Outbox, fields: Fields) -> None:
        box.files.update(fields["files"])
        if not fields["n"]:
            return
        mark, box.files = Mark(fields["n"], tuple(box.files)), set()
        if box.ghost:  # What it told of is to be kept as an add would be (D10).
            came, box.came = box.came, {}
            self.keep(came, partial(self._answer, box, mark.n))
        else:
            box.asked.append(mark)

    def _answer(self, box: Outbox, n: int, error: str, has_copy: bool = True) -> None:
        if self.boxes.get(box.peer) is box:  # A later link has marks of its own.
            self.send(box.peer, "MARKED", {"n": n, "ok": not error})

    def _on_marked(self, box: Outbox, fields: Fields) -> None:
        for keeping in self.keeping:
            if keeping.mark.n == fields["n"]:
                keeping.said[box.peer] = bool(fields["ok"])

    # --- comparing --------------------------------------------------------------------

    def root_for(self, peer: str) -> str:
        """Give what a heartbeat tells of this queue: '' while more is under way."""
        return "%x" % self.queue.root if self.is_sent(peer) else ""

    def _on_heartbeat(self, box: Outbox, fields: Fields) -> None:
        """Compare copies if the peer's root differs again and again."""
        if fields["root"] == "%x" % self.queue.root:
            box.differs, box.was_equal = 0, True
        elif fields["root"]:
            box.differs += 1
        if box.differs >= DIFFERS and self.is_sent(box.peer):
            box.differs = 0
            box.rest[COMPARE] = None

    def _below(self, i: int) -> dict[str, str]:
        leaves = self.queue.leaves.get(i, ())
        return {str(j): "%x" % leaf for j, leaf in enumerate(leaves) if leaf}

    def _top(self, i: int) -> str:
        return "%x" % sum(self.queue.leaves.get(i, ()))

    def _on_tree(self, box: Outbox, fields: Fields) -> None:
        """Compare the upper hashes; answer what is below those that differ."""
        ours = [i for i, top in enumerate(fields["t"][:FAN]) if top != self._top(i)]
        for part in range(0, len(ours), FAN_A_FRAME):
            below = {str(i): self._below(i) for i in ours[part : part + FAN_A_FRAME]}
            self.send(box.peer, "LEAF", {"k": below})

    def _on_leaf(self, box: Outbox, fields: Fields) -> None:
        """Compare the lower ones; send what is here in those that differ."""
        for i, theirs in fields["k"].items():
            for j, leaf in self._below(int(i)).items():
                if theirs.get(j) != leaf:
                    box.differing.add((int(i), int(j)))

    # --- the disk ---------------------------------------------------------------------

    def load(self, rows: Iterable[str], meta: Mapping[str, str]) -> None:
        """Take what the disk had: records as JSON texts, and the meta."""
        for name, value in meta.items():
            if name.startswith(PURGED):
                self.queue.cover({name[len(PURGED) :]: json.loads(value)})
        for row in rows:
            self.queue.merge([row])
        self.dirty.clear()
        self._purged = self.queue.purged.changes

    def write(self, rows: Fields, then: OnWritten, size: int) -> None:
        """Write rows of Persist, about so many bytes; `then` gets an error or ''."""
        purged, self._writes = self.queue.purged, self._writes + 1
        self._size = max(size + 100 * len(rows), self._size if self._under_way else 0)
        self._under_way[self._writes] = self.node.now, rows, then, self._purged
        # What is purged is on disk in the very batch that drops its rows, or before.
        changed = purged.since(self._purged) if self._purged < purged.changes else []
        self._purged = purged.changes
        meta = {PURGED + w: canonical(purged.intervals[w]) for _, w in changed}
        self.node.persist(self._writes, rows, meta)

    def is_late(self, began: float) -> bool:
        """Say whether the disk should have answered a write that began then."""
        return bool(self.is_due(began + STUCK_S + self._size / BYTES_S))

    def save(self, keys: Iterable[str], then: OnWritten) -> None:
        """Write tasks as they are, or drop the rows of those that are gone."""
        records = self.queue.records
        rows = {key: records.text(key) if key in records else "" for key in keys}
        for key in rows:
            self.dirty.pop(key, None)
        self.write(rows, then, sum(map(len, rows.values())))

    def sync(self, then: OnWritten) -> None:
        """Call `then` once all that is known now is on disk, or couldn't be written."""
        failures = self._failures

        def written(error: str) -> None:
            is_whole = self._failures == failures  # writes end in the order they began
            then(error or ("" if is_whole else "a write before it failed"))

        self.save(self.dirty, written)

    def on_written(self, number: int, error: str) -> None:
        """Take the disk's answer to a write; what it hasn't taken is dirty again."""
        _, keys, then, purged = self._under_way.pop(number)
        self.error = error
        if error:
            self.dirty.update(dict.fromkeys(keys))
            self._purged, self._failures = min(self._purged, purged), self._failures + 1
        then(error)

    def _write_dirty(self) -> None:
        """Write what changed and nobody waits for, a batch at a time."""
        is_behind = self.dirty or self._purged < self.queue.purged.changes
        if is_behind and self.is_due(self._write_at):
            self._write_at = NEVER
            self.save(islice(self.dirty, ROWS_A_WRITE), self._rest)
        since = next(iter(self._under_way.values()), (NEVER,))[0]
        if self.is_late(since) != self.is_stuck:
            self.is_stuck = not self.is_stuck
            self.node.on_stuck(self.is_stuck)

    def _rest(self, error: str) -> None:
        pause = SOON_S if self.comrades else ALONE_S * (self._writes >= FIRST_WRITES)
        self._write_at = self.node.now + (DISK_RETRY_S if error else pause)

    def is_clean(self) -> bool:
        """Say whether the disk has everything."""
        is_behind = self._purged < self.queue.purged.changes
        return not (is_behind or self.dirty or self._under_way)

    # --- what is promised -------------------------------------------------------------

    def keep(self, tasks: Any, then: Then, is_saved: bool = False) -> None:
        """Call `then` once tasks are kept (D10); `is_saved`: this disk has them."""
        keys, self._marks = list(tasks), self._marks + 1
        records = filter(None, map(self.queue.records.get, keys))
        files = {file.digest for record in records for file in record.needs.files}
        mark = Mark(self._marks, tuple(sorted(files)))
        keeping = Keeping(keys, mark, then, self.node.now)
        self.keeping.append(keeping)
        for box in self.comrades:
            # New tasks have been sent, or wait for it, where a comparison isn't needed.
            self._ask(box, keeping, is_sent=is_saved and box.was_equal)
        if is_saved:
            keeping.error = ""
        else:
            self.save(keys, partial(setattr, keeping, "error"))

    def _ask(self, box: Outbox, keeping: Keeping, is_sent: bool = False) -> None:
        # Ahead of all else that a peer may lack; but a long list would hold up facts.
        entries = box.first if len(keeping.keys) <= FRAME_RECORDS else box.rest
        for key in keeping.keys:
            if is_sent and key not in box.first and key not in box.rest:
                continue
            if entries is box.first:
                box.rest.pop(key, None)
            entries[key] = None  # What is there keeps its place: marks are behind it.
        entries[keeping.mark], box.quiet_until = None, 0.0

    def _settle(self) -> None:
        """Tell what is kept, or can't be."""
        for keeping in list(self.keeping):
            mark, error = keeping.mark, keeping.error
            for box in self.comrades:  # not asked yet: its turn comes, if that moves on
                if mark in box.first or mark in box.rest:
                    keeping.deadline = max(keeping.deadline, box.sent_at + PATIENCE_S)
            has_copy = any(keeping.said.values())
            is_late = self.is_due(keeping.deadline)
            if error is not None:  # Of this disk only time tells that.
                is_late |= keeping.said.keys() >= {box.peer for box in self.comrades}
            if has_copy and error == "" or is_late and (has_copy or error is not None):
                self.keeping.remove(keeping)
                for box in self.comrades:  # Who hasn't been asked yet needn't be.
                    box.first.pop(mark, None), box.rest.pop(mark, None)
                keeping.then("it doesn't answer" if error is None else error, has_copy)


FRAMES: dict[str, Callable[[Replication, Outbox, Fields], None]] = {
    "GOT": Replication._on_got,
    "HEARTBEAT": Replication._on_heartbeat,
    "LEAF": Replication._on_leaf,
    "MARK": Replication._on_mark,
    "MARKED": Replication._on_marked,
    "PURGED": Replication._on_purged,
    "RECORDS": Replication._on_records,
    "TREE": Replication._on_tree,
}
