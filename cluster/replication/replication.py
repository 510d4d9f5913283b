"""Keeping copies of the queue equal: what is sent to whom, and what is confirmed.

Pure (D6). This module knows records and peers, but not who should run what.

Each peer has an Outbox of the tasks that it lacks, those with live runs first. At most
WINDOW frames are unanswered, and only BULK_WINDOW of those have waiting tasks, so that
a grant is never far behind. A peer that does not wait for a change gets it together
with others (`SendUrgency`), since a frame costs it more than a record does. A *mark*
asks whether the peer has everything before it on disk; a link keeps its order, so one
answer covers all of that. What can wait goes along with the peer's next frame, which is
a heartbeat at the latest.

Where copies may differ (on a new link, or when heartbeats show another root hash), each
side sends its 256 branch hashes, receives the leaves of those that differ (Merkle,
1987), and sends its records in those leaves. The cost follows the difference. A
comrade that is catching up does not compare, or all others would send it the same.

A ghost is a peer that lacks only the tasks that it runs, or whose `keeper` it is. It
uses this class too, with its clairvoyant as the only peer.

D1   The small outputs of a run that has ended here precede its end on each link.
     Otherwise a power cut would leave a finished task whose output no node has. Those
     of a run on its caller's node stay there (D26).
D2   A grant by this process to itself or to its ghosts takes effect once another
     comrade knows of it. Otherwise nobody would, if this process died.
D10  `keep` calls back once tasks are on this disk and on another comrade's, or when no
     other comrade has confirmed them PATIENCE_S after all were asked. A comrade that
     stores in memory says so in its answer, since its facts may come later.
"""

from __future__ import annotations

from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import Callable, Iterable

from cluster import frames
from cluster.effects import Push
from cluster.frames import Fields, Mark
from cluster.owner import Owner
from cluster.replication.outbox import COMPARE, Entries, Outbox
from cluster.replication.persistence import Persistence
from records.hashtree import FAN
from records.keys import NUMBER_MAX
from records.record import Record, Run
from taskqueue import Queue

WINDOW, BULK_WINDOW = 8, 3  # unanswered frames to one peer
CATCHING_UP_S = 2.0  # after a frame that says that more waiting tasks follow
SOON_S, LATER_S = 0.05, 1.0  # changes that a peer does not wait for collect this long
FRAME_RECORDS = 200  # in one frame, but no more than about ...
FRAME_BYTES = 32768  # ... this many bytes: 5 ms of a 64 Mbit/s link
FRAME_INTERVALS = 200  # in one PURGED frame, though a writer's are never split
FRAME_FILES = 1000  # digests in one MARK frame
FRAME_BRANCHES = 16  # in one LEAF frame: 70 KB for a long queue
DIFFERS = 3  # heartbeats in a row with another root hash, before copies are compared
MOVING = 0.2  # ... of which one counts this much if the hash has changed since the last
COPY_S = 3.0  # a grant waits this long for another comrade to know of it
PATIENCE_S = 1.9  # for another comrade's disk: 2 s including a turn

# Receives this disk's error or '', and whether another comrade has confirmed.
OnKept = Callable[[str, bool], None]


class SendUrgency(Enum):
    """When a peer needs a change."""

    NOW = auto()
    SOON = auto()
    LATER = auto()


class PendingAck:
    """A request that is acknowledged once its tasks are stored as D10 requires."""

    def __init__(
        self,
        keys: list[str],
        mark: Mark,
        then: OnKept,
        deadline: float,
        in_memory: bool,
    ) -> None:
        self.keys = keys
        self.mark = mark
        self.then = then
        self.deadline = deadline
        self.in_memory = in_memory  # whether a copy in a comrade's memory is enough
        self.error: str | None = None  # this disk's answer; None: not yet
        self.answers: dict[str, bool] = {}  # peer -> whether it has them on disk

    def on_written(self, error: str) -> None:
        """Receive this disk's answer."""
        self.error = error


class Replication:
    """Keeps the peers' copies of the queue equal to this node's."""

    def __init__(
        self, queue: Queue, disk: Persistence, files: set[str], owner: Owner
    ) -> None:
        self._queue = queue
        self._disk = disk
        self._owner = owner
        self._files = files  # the digests in this node's store
        # A comrade replaces these five with what its membership knows.
        self.hears: Callable[[str, str], bool] = lambda peer, source: False
        self.need_of: Callable[[str, Record], SendUrgency] = lambda peer, record: (
            SendUrgency.NOW
        )
        self.is_durable: Callable[[str], bool] = lambda peer: True
        self.is_routine: Callable[[str], bool] = lambda key: False  # No GOT is awaited.
        self.stores_in_memory = False  # this node itself
        self.boxes: dict[str, Outbox] = {}  # by peer
        self.comrades: list[Outbox] = []  # the boxes that are not ghosts'
        self.living: dict[str, float] = {}  # tasks with live runs -> since when
        self.keeping: list[PendingAck] = []
        self.source = ""  # the peer whose records are being merged
        self.addressed: set[str] = set()  # the peers that get a frame in this turn
        self._marks = 0
        self._alone_since = -1.0
        self._caught_up_at = 0.0

    # --- peers ------------------------------------------------------------------------

    def on_link(self, peer: str, ghost: str = "") -> None:
        """Start replicating to a comrade, or to the ghost with that writer."""
        box = self.boxes[peer] = Outbox(peer, ghost)
        self.comrades = [box for box in self.boxes.values() if not box.ghost]
        for key in self.living:
            if box in self._recipients(self._queue.records[key]):
                box.first[key] = None
        if not ghost:
            for keeping in self.keeping:
                self._ask(box, keeping)

    def on_lost(self, peer: str) -> None:
        """Forget what was under way to a peer."""
        box = self.boxes.pop(peer, None)
        self.comrades = [box for box in self.boxes.values() if not box.ghost]
        if box is not None and not (box.ghost or self.comrades):
            self._alone_since = self._owner.now

    def _recipients(self, record: Record) -> list[Outbox]:
        """Return the boxes of all comrades, and of the ghosts that have its inputs."""
        workers = (run.worker for run in record.runs.values())
        ghosts = {"", record.common_needs.keeper, *workers}
        return [box for box in self.boxes.values() if box.ghost in ghosts]

    def on_change(self, record: Record, is_gone: bool) -> None:
        """Queue a changed record for the disk and for the peers."""
        key = record.key
        self._disk.dirty[key] = None
        if not is_gone and record.runs and record.living():
            self.living.setdefault(key, self._owner.now)
        else:
            self.living.pop(key, None)
        if not self.boxes:
            return
        for box in self.boxes.values() if is_gone else self._recipients(record):
            if is_gone:
                box.drop(key)
            elif not (self.source and self.hears(box.peer, self.source)):
                self._send_by(box, self.need_of(box.peer, record))
                self._put(box, key)

    def send_outputs(self, key: str, run: Run) -> None:
        """After `on_change`: send the comrades a run's small outputs before its end."""
        small = run.spread_outputs
        for box in self.comrades if small else ():
            box.put_ahead(key, small)

    def _send_by(self, box: Outbox, need: SendUrgency) -> None:
        pause_s = LATER_S if need is SendUrgency.LATER and box.was_equal else SOON_S
        due = 0.0 if need is SendUrgency.NOW else self._owner.now + pause_s
        box.quiet_until = min(box.quiet_until, due) if box.first or box.rest else due

    def hurry(self, peer: str) -> None:
        """Send a peer its changes now, because facts are waiting behind them."""
        self.boxes[peer].quiet_until = 0.0

    def _put(self, box: Outbox, key: str, is_old: bool = False) -> None:
        """Queue a task for a peer; one that runs or just ended goes before facts (D2).

        Otherwise a new leader could have our promise and not know that the task ran.
        """
        record = self._queue.records.live.get(key)
        has_just_run = not is_old and (record is None or bool(record.runs))
        if has_just_run or key in self.living:
            box.rest.pop(key, None)
            box.first[key] = None
        else:  # If it is queued already it keeps its place: a mark may follow it.
            box.rest[key] = None

    def close_gap(self) -> None:
        """Make up for frames lost with a link: resend live runs, compare the rest."""
        for box in self.comrades:
            box.first.update(dict.fromkeys(self.living))
            box.rest[COMPARE] = None

    def on_second_grant(self, key: str) -> None:
        """Wait for a peer again, because a running task has got another run."""
        self.living[key] = self._owner.now

    def is_shared(self, key: str, is_routine: bool = False) -> bool:
        """Return whether a grant is known elsewhere, or need not be (D2).

        A routine one need only be on its way. It then arrives even if this process is
        killed, and if the machine fails instead, the run ends with it.
        """
        since = self.living.get(key, 0.0)
        # A comrade that was linked at the time of the grant may be back at once.
        if self.comrades or since <= self._alone_since:
            lacks = Outbox.holds if is_routine else Outbox.lacks
            is_known = any(not lacks(box, key) for box in self.comrades)
            return is_known or self._owner.is_due(since + COPY_S)
        # A task that crashes this node at each start must be counted, on the disk.
        disk = self._disk
        return not disk.is_new() or disk.is_clean() or disk.is_stuck or bool(disk.error)

    def may_gossip(self, peer: str) -> bool:
        """Return whether a peer has been sent every task with a live run."""
        return not self.boxes[peer].first

    def is_sent(self, peer: str) -> bool:
        """Return whether a peer has confirmed everything that it should have."""
        box = self.boxes[peer]
        is_behind = box.purged < self._queue.purged.changes or box.differing
        return not (is_behind or box.first or box.rest or box.flying)

    # --- sending ----------------------------------------------------------------------

    def flush(self) -> None:
        """Send and write whatever is due."""
        for _, box in sorted(self.boxes.items()):
            if box.differing:
                self._put_differing(box)
            for mark in list(box.asked):
                if self._files.issuperset(mark.files):
                    box.asked.remove(mark)
                    self._disk.sync(partial(self._answer, box, mark.n))
            has_more = box.peer in self.addressed or self._is_due(box)
            while has_more and self.has_window(box.peer):
                has_more = self._send_next(box)
        self._settle()
        self._disk.flush(is_alone=lambda: not self.comrades)

    def _put_differing(self, box: Outbox) -> None:
        """Queue the tasks of the leaves that differ: finished ones, then by age."""
        records = self._queue.records
        keys = [k for leaf in box.differing for k in self._queue.hashes.keys_in(*leaf)]
        box.differing = set()
        for key in sorted(keys, key=lambda k: (k in records.live, records.head(k)[:2])):
            self._put(box, key, is_old=True)

    def is_waiting(self) -> bool:
        """Return whether an acknowledgement here or at a peer awaits some event."""
        return bool(self.keeping) or any(box.asked for box in self.comrades)

    def _is_due(self, box: Outbox) -> bool:
        return not (box.first or box.rest) or self._owner.is_due(box.quiet_until)

    def end_turn(self) -> None:
        """Add the answers that were put off to the frames of this turn."""
        for box in self.comrades:
            if box.owed and box.peer in self.addressed:
                self._owner.send(box.peer, "GOT", {"n": box.owed})
                box.owed = 0
        self.addressed.clear()

    def confirm(self, peer: str, fields: Fields) -> None:
        """Answer a numbered frame. That may wait for a heartbeat if it says `later`."""
        box = self.boxes[peer]
        box.owed = frames.parse_number(fields)
        if box.ghost or fields.get("later") is not True:
            self._owner.send(peer, "GOT", {"n": box.owed})
            box.owed = 0

    def has_window(self, peer: str) -> bool:
        """Return whether another numbered frame may be sent to a peer."""
        return len(self.boxes[peer].flying) < WINDOW

    def send_numbered(
        self,
        peer: str,
        kind: str,
        fields: Fields,
        keys: Iterable[str] = (),
        may_wait: bool = False,
    ) -> None:
        """Send a frame that the peer answers with GOT; `keys` are the tasks in it."""
        box = self.boxes[peer]
        box.sent += 1
        box.sent_at = self._owner.now
        box.flying[box.sent] = list(keys)
        if may_wait and not box.ghost and len(box.flying) <= WINDOW // 2:
            fields = {**fields, "later": True}
        self._owner.send(peer, kind, {**fields, "n": box.sent})

    def _send_next(self, box: Outbox) -> bool:
        """Send the next frame, if any; return whether there may be another."""
        entries = box.first or box.rest
        head = next(iter(entries), None)
        if box.purged < self._queue.purged.changes:
            self._send_purged(box)
        elif isinstance(head, str):
            has_room = bool(box.first) or len(box.bulk) < BULK_WINDOW
            return has_room and self._send_records(box, entries)
        elif head is not None:
            del entries[head]
            self._send_mark(box, head)
        return bool(box.first or box.rest)

    def _send_purged(self, box: Outbox) -> None:
        purged = self._queue.purged
        intervals: dict[str, list[list[int]]] = {}
        for change, writer in purged.since(box.purged):
            if sum(map(len, intervals.values())) >= FRAME_INTERVALS:
                break
            box.purged = change
            intervals[writer] = purged.intervals[writer]
        self.send_numbered(box.peer, "PURGED", {"w": intervals})

    def _send_mark(self, box: Outbox, mark: Mark) -> None:
        if mark == COMPARE:
            hashes = [self._queue.hashes.branch_hash(branch) for branch in range(FAN)]
            self._owner.send(box.peer, "TREE", {"t": hashes})
            return
        files = list(mark.files)
        while len(files) > FRAME_FILES:
            self._owner.send(box.peer, "MARK", {"n": 0, "files": files[:FRAME_FILES]})
            del files[:FRAME_FILES]
        self._owner.send(box.peer, "MARK", {"n": mark.n, "files": files})

    def _send_records(self, box: Outbox, entries: Entries) -> bool:
        """Send the next tasks; return whether any left the outbox."""
        texts: dict[str, str] = {}
        outputs: list[str] = []
        size = 0
        count_before = len(entries)
        for key in list(islice(entries, FRAME_RECORDS)):
            if isinstance(key, Mark) or size >= FRAME_BYTES:
                break
            if box.ghost and not self.is_shared(key):
                continue
            del entries[key]
            if key in self._queue.records:
                texts[key] = self._queue.records.text(key)
                size += len(texts[key])
            for output in box.ahead.pop(key, ()):
                outputs.append(output.digest)
                size += output.size
        if outputs:
            self._owner.emit(Push(box.peer, outputs))
        if texts:
            fields: dict[str, object] = {"r": list(texts.values())}
            is_bulk = entries is box.rest
            if is_bulk and len(entries) > FRAME_RECORDS:
                fields["more"] = True
            may_wait = not is_bulk and all(map(self.is_routine, texts))
            self.send_numbered(box.peer, "RECORDS", fields, texts, may_wait)
            box.bulk += [box.sent] if is_bulk else []
        if not entries:
            entries.clear()  # Only this gives the dictionary's memory back.
        return len(entries) < count_before

    # --- receiving --------------------------------------------------------------------

    def on_frame(self, peer: str, kind: str, fields: Fields) -> None:
        """Handle a frame of a kind in FRAMES; an exception is the peer's fault."""
        FRAMES[kind](self, self.boxes[peer], fields)

    def _on_records(self, box: Outbox, fields: Fields) -> None:
        frames.parse_number(fields)
        texts = frames.parse_records(fields)
        if fields.get("more") is True and not box.ghost:
            self._caught_up_at = self._owner.now + CATCHING_UP_S
        self.source = box.peer
        try:
            merged = self._queue.merge(texts)
        finally:
            self.source = ""
        for key, is_equal in merged:
            if box.ghost:
                box.came[key] = None
            if is_equal:  # Do not echo it.
                box.drop(key)
            elif key in self._queue.records:
                # Others may be as far behind as this peer.
                for other in self._recipients(self._queue.records[key]):
                    self._put(other, key)
        self.confirm(box.peer, fields)

    def _on_purged(self, box: Outbox, fields: Fields) -> None:
        number = frames.parse_number(fields)
        self._queue.cover(frames.parse_purged(fields))
        if box.purged == NUMBER_MAX:  # Only a ghost that sends this frame gets it too.
            box.purged = 0
        self._owner.send(box.peer, "GOT", {"n": number})

    def _on_got(self, box: Outbox, fields: Fields) -> None:
        number = frames.parse_number(fields)
        if box.rest or not self.has_window(box.peer):
            self._owner.turn_by(self._owner.now)
        box.flying = {n: keys for n, keys in box.flying.items() if n > number}
        box.bulk = [n for n in box.bulk if n > number]

    def _on_mark(self, box: Outbox, fields: Fields) -> None:
        part = frames.parse_mark(fields)
        box.files.update(part.files)
        if not part.n:
            return
        mark = Mark(part.n, tuple(box.files))
        box.files = set()
        if box.ghost:  # Its ends are stored as safely as an add (D10).
            came = box.came
            box.came = {}
            self.keep(came, partial(self._answer, box, mark.n))
        else:
            box.asked.append(mark)

    def _answer(self, box: Outbox, n: int, error: str, has_copy: bool = True) -> None:
        if self.boxes.get(box.peer) is box:  # A later link numbers its own marks.
            answer = {"n": n, "ok": not error}
            if self.stores_in_memory and not box.ghost:  # For a ghost, `keep` has run.
                answer["in_memory"] = True
            self._owner.send(box.peer, "MARKED", answer)

    def _on_marked(self, box: Outbox, fields: Fields) -> None:
        number, is_stored, in_memory = frames.parse_marked(fields)
        for keeping in self.keeping:
            if keeping.mark.n == number:
                is_enough = keeping.in_memory or not in_memory
                keeping.answers[box.peer] = is_stored and is_enough

    # --- comparing --------------------------------------------------------------------

    def root_for(self, peer: str) -> str:
        """Return the root hash for a heartbeat, or '' while more is under way."""
        return "%x" % self._queue.root if self._may_compare(peer) else ""

    def _may_compare(self, peer: str) -> bool:
        return self.is_sent(peer) and self._owner.now >= self._caught_up_at

    def _on_heartbeat(self, box: Outbox, fields: Fields) -> None:
        """Compare copies if the peer's root hash keeps differing."""
        root = frames.parse_heartbeat(fields)
        if root == "%x" % self._queue.root:
            box.differs = 0
            box.was_equal = True
        elif root:  # While tasks run, some change is nearly always on its way.
            box.differs += 1 if box.root in ("", root) else MOVING
        box.root = root or box.root
        if box.differs >= DIFFERS and self._may_compare(box.peer):
            box.differs = 0
            box.rest[COMPARE] = None

    def _on_tree(self, box: Outbox, fields: Fields) -> None:
        """Answer with the leaves of each branch that differs."""
        ours = self._queue.hashes
        theirs = frames.parse_tree(fields)[:FAN]
        differing = [i for i, text in enumerate(theirs) if text != ours.branch_hash(i)]
        for start in range(0, len(differing), FRAME_BRANCHES):
            branches = differing[start : start + FRAME_BRANCHES]
            leaves = {str(branch): ours.leaf_hashes(branch) for branch in branches}
            self._owner.send(box.peer, "LEAF", {"k": leaves})

    def _on_leaf(self, box: Outbox, fields: Fields) -> None:
        """Note the leaves that differ; `flush` queues their records."""
        for branch, theirs in frames.parse_leaves(fields).items():
            for leaf, ours in self._queue.hashes.leaf_hashes(branch).items():
                if theirs.get(leaf) != ours:
                    box.differing.add((branch, int(leaf)))

    # --- acknowledging (D10) ----------------------------------------------------------

    def keepers(self, in_memory: bool = False) -> list[Outbox]:
        """Return the boxes of the comrades with disks, or with `in_memory` of all."""
        return [b for b in self.comrades if in_memory or self.is_durable(b.peer)]

    def keep(
        self,
        tasks: Iterable[str],
        then: OnKept,
        files: Iterable[str] = (),
        is_saved: bool = False,
        patience_s: float = PATIENCE_S,
        in_memory: bool = False,
    ) -> None:
        """Call `then` once tasks, and the files with these digests, are stored safely.

        `is_saved` says that the tasks are new and already on this disk. With
        `in_memory`, a copy in a comrade's memory counts too.
        """
        self._marks += 1
        mark = Mark(self._marks, tuple(sorted(files)))
        deadline = self._owner.now + patience_s
        keeping = PendingAck(list(tasks), mark, then, deadline, in_memory)
        self.keeping.append(keeping)
        for box in self.keepers(in_memory):
            # New tasks are queued or sent already, unless a comparison must find them.
            self._ask(box, keeping, is_sent=is_saved and box.was_equal)
        if is_saved:
            keeping.on_written("")
        else:
            self._disk.save(keeping.keys, keeping.on_written)

    def _ask(self, box: Outbox, keeping: PendingAck, is_sent: bool = False) -> None:
        # They go ahead of any backlog, unless they are so many that facts would wait.
        entries = box.first if len(keeping.keys) <= FRAME_RECORDS else box.rest
        for key in keeping.keys:
            if is_sent and not box.holds(key):
                continue
            if entries is box.first:
                box.rest.pop(key, None)
            entries[key] = None  # If it is there it keeps its place: marks follow it.
        entries[keeping.mark] = None
        box.quiet_until = 0.0

    def _settle(self) -> None:
        """Answer each request that is confirmed, or will not be."""
        for keeping in list(self.keeping):
            mark = keeping.mark
            error = keeping.error
            keepers = self.keepers(keeping.in_memory)
            for box in keepers:
                if box.holds(mark):  # Not asked yet: wait while its outbox moves.
                    keeping.deadline = max(keeping.deadline, box.sent_at + PATIENCE_S)
            has_copy = any(keeping.answers.values())
            is_late = self._owner.is_due(keeping.deadline)
            if error is None:
                is_settled = is_late and has_copy
            else:
                all_answered = all(box.peer in keeping.answers for box in keepers)
                is_settled = is_late or all_answered or (has_copy and not error)
            if is_settled:
                self.keeping.remove(keeping)
                for box in self.comrades:
                    box.drop(mark)
                keeping.then("it does not answer" if error is None else error, has_copy)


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
