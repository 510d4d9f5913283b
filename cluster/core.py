"""The core of a comrade: what it is told, what it decides, and in which order.

Rules. Pure (D6), told and asked as node.py says.

    queue       all tasks, and how copies of them merge        taskqueue.py
    members     who is there, who leads, who is gone           membership.py
    replicas    what each peer and the disk lack               replication.py
    scheduler   which task goes where                          scheduling.py
    executor    what this process offers, and what it runs     worker.py

How it works. Each change of a record goes through `_on_change`, which tells the parts.
Then `tick` does what is due, in an order that matters: this node's runs are refuted or
stopped, a leader decides, what it granted to this node starts, records leave
(those with living runs first), then facts, and the disk is written.

A ghost attached here is a peer that gets only what it runs. What it offers is told to
all comrades, so it is a worker like any other.
"""

from __future__ import annotations

from collections import namedtuple
from functools import partial
from itertools import islice
from typing import Any, Callable, Iterable, Iterator

import taskqueue
from cluster import worker
from cluster.membership import ATTACH, Facts, Membership, check, in_order
from cluster.node import PAUSE_S, Node
from cluster.scheduling import Scheduler
from taskqueue import FINAL, UNFINISHED, NewTask, Phase, Record, State, run_order

START_S = 3.0  # after a start from disk known nodes are waited for so long
MEET_S = 2.0  # a new peer has so long to tell what is done already
LOOK_S = 1.0  # while tasks wait for a worker, it is looked for so often
SLICE = 250  # tasks of a long list handled in one turn of the loop: some ms
COMING_MAX = 4  # tasks whose files come home at once
HOME_AGAIN_S = 5.0  # until files are brought again to a ghost that wasn't reached
FORGET = 200  # finished tasks forgotten in one turn
NEEDS_BYTES_MAX = 150000  # as JSON: with the longest command it fits into a frame
TOO_LONG = "CONDITIONS and names in FILES are too long for one task; split it"
SILENT = "this node's disk doesn't answer"
ONLY_HERE = "it is kept on this node only so far; no other comrade %s; "
ONLY_HERE += "it is copied once one is there"


# An effect, as in worker.py: what a ticket asked for is kept, or `error` says why it
# didn't happen. `note` is for the user all the same: that this is the only copy so far.
Acked = namedtuple("Acked", "ticket keys error note", defaults=("",))

# A ghost's link. `session` counts its links, and is 0 until it has offered; `former`:
# its writers at earlier starts.
Ghost = namedtuple("Ghost", "writer session former", defaults=((),))


class Core(Node):
    """One comrade's view of the cluster, and its decisions."""

    def __init__(self, me: worker.Identity, search: Callable[[str, str], bool]) -> None:
        super().__init__(me, self._on_change)
        self.members = Membership(me.node_id, me.writer, me.starts, self)
        self.members.tell(**self.executor.offer)
        self.load, self.on_dial_refused = self.replicas.load, self.members.on_refused
        self.replicas.hears = self.members.hears
        self.replicas.may_wait = self._may_wait
        self.scheduler = Scheduler(self.queue, search)
        self.ghosts: dict[str, Ghost] = {}  # by link
        self._told: dict[str, Any] = {}  # ghosts
        self._adds: list[Iterator[bool]] = []  # what is being added
        self._names: dict[str, str] = {}  # users' own ids in that -> keys
        # Nodes -> tasks that are over, and whose files aren't home on that node.
        self.away: dict[str, dict[str, None]] = {}
        self._coming: set[str] = set()  # tasks whose files are on their way
        self._bring_at = self._forget_at = 0.0
        self._tasks = 0  # counts keys (D8)
        self._malformed = 0  # records set aside that the log tells of
        # Who may yet tell what runs, or is done -> until when that is waited for.
        self._awaited: dict[str, float] = {}
        self._version = -1  # of the membership, as the scheduler knows it

    # --- start and stop ---------------------------------------------------------------

    def begin(self, former: Iterable[str], known: Iterable[str], now: float) -> None:
        """Start work. What this node's former processes ran is lost: they are dead.

        `known` are the ids of the nodes known before. They are waited for, so that this
        one doesn't grant what others run. So are those whose tasks are here, while word
        of them isn't: they are never met, and so waited for as long as may be.
        """
        self.wake(now)
        for writer in former:
            self.scheduler.lose(writer)
        self._wait(set(known) or self.queue.writers.keys() - set(former), START_S)
        # 1- is one task, also after a restart. A mad peer may have said the highest.
        self._tasks = min(self.queue.lamport, taskqueue.NUMBER_MAX // 2)
        self.refresh()

    def _wait(self, others: Iterable[str], seconds: float) -> None:
        self._awaited.update(dict.fromkeys(others, self.now + seconds))

    def is_waiting(self) -> bool:
        """Say whether somebody may yet tell what runs, or is done: nothing is granted.

        Who is linked has told all once its copy was equal; others, once they are heard.
        """
        boxes, heard = self.replicas.boxes, self.members.component
        for one, until in list(self._awaited.items()):
            is_met = boxes[one].was_equal if one in boxes else one in heard
            if is_met or self.is_due(until):
                del self._awaited[one]
        return bool(self._awaited)

    def stop(self) -> None:
        super().stop()
        self.members.tell(stopping=True)
        for peer in self.ghosts:
            self.send(peer, "BYE", {"why": "stopping"})

    # --- time -------------------------------------------------------------------------

    def wake(self, now: float) -> None:
        gap, links = now - self.now, self.members.links
        others = {*self.members.component, *links} if gap > PAUSE_S and links else ()
        super().wake(now)
        if gap > LOOK_S:  # It may have slept while they called.
            self._wait({*self._awaited, *others}, START_S)

    def _turn(self) -> None:
        for peer in self.members.tick(self.replicas.root_for):
            self.close(peer, "stubborn")
        self._look_around()
        self._go_on()
        self.executor.look()
        is_busy = self.is_waiting() or self.executor.is_stopping
        if not is_busy and self.members.may_grant():
            ballot = self.members.facts["ballot"]
            self.scheduler.decide(self.now, self.members.is_gone, ballot)
            if self.now >= self._forget_at:
                self._forget()
        self.executor.look()
        if self.members.has_gap:
            self.members.has_gap = False
            self.replicas.close_gap()
        # Who has our promise is to know what runs: so facts leave behind records (D2).
        self.replicas.flush()
        self.members.gossip(self.replicas.may_gossip)
        if self.ghosts:
            self._tell_ghosts()
        self._bring_home()
        if self.scheduler.ready:  # refused, or passed: some time is up soon
            self.turn_by(self.now + LOOK_S)
        if self._awaited:  # else `wake` would think that it had slept
            self.turn_by(self.now + LOOK_S / 2)
        self.turn_by(self.members.refresh_at)  # something may have changed meanwhile

    def _forget(self) -> None:
        """Purge finished tasks that are too many, but for those still needed."""
        packed, keep = self.queue.records.packed, self.queue.keep
        count = len(packed) - keep
        is_many = count > keep / 100  # A purge costs a frame to each peer.
        if is_many and all(box.differs == 0 for box in self.replicas.comrades):
            excess = list(islice(packed, min(count, FORGET)))
            records, may_forget = self.queue.records, self.scheduler.may_forget
            kept = (k for k in excess if records[k].is_away or not may_forget(k))
            needed = dict.fromkeys(kept)
            for key in needed:  # Others have their turn before it.
                packed[key] = packed.pop(key)
            self._forget_at = self.now + len(needed) / FORGET  # some ms to look at
            self.queue.purge(key for key in excess if key not in needed)

    def _go_on(self) -> None:
        """Do a part of what takes several turns."""
        has_more = self.scheduler.scan()
        for add in list(self._adds):
            step = next(add, None)
            has_more |= bool(step)
            if step is None:
                self._adds.remove(add)
        if has_more:
            self.turn_by(self.now)

    # --- every change of a record -----------------------------------------------------

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        self.scheduler.on_change(record, old, new, self.now)
        self.replicas.on_change(record, is_gone=new is None)
        if record.home:
            away = self.away.setdefault(record.home.partition(":")[0], {})
            if new is not None and record.is_away:
                away[record.key] = None
            else:
                away.pop(record.key, None)
        source = self.replicas.source
        for run_key, run in record.runs.items():
            _, term, leader, _ = run_order(run_key)
            if leader != self.me.writer:
                self.members.learn_term(term)
            if run.worker == self.me.writer and run.phase < FINAL:
                self.executor.changed.add(record.key)
            elif source in self.members.links:
                small = (o for o in run.outputs if o[0] <= worker.SMALL_OUTPUT_BYTES)
                for size, digest in small:
                    self.emit(worker.Want(digest, size, source, False))
        for file in record.needs.files if new in UNFINISHED else ():
            if file.digest not in self.executor.files:  # all comrades keep them
                self.emit(worker.Want(file.digest, file.size, source, True))

    def _may_wait(self, peer: str, record: Record) -> bool:
        """Say whether a peer needn't know of a change at once: it neither leads nor
        runs the task, nor is it the one that is to know of what starts here (D2)."""
        links, (_, leader, _) = self.members.links, self.members.facts["ballot"]
        if peer == leader or peer not in links:
            return False
        workers = {run.worker for run in record.runs.values()}
        is_witness = self.me.writer in workers and peer == min(links)
        return links[peer].writer not in workers and not is_witness

    # --- files that tasks leave -------------------------------------------------------

    def _here(self, home: str) -> str | None:
        """Give the node that files go to, if it is this one or a ghost of it."""
        if home == self.me.node_id:
            return home
        ghosts = (ghost for ghost in self.ghosts.values() if ghost.session)
        found = (g.writer for g in ghosts if home in (g.writer, *g.former))
        return next(found, None)

    def is_coming(self, record: Record) -> bool:
        """Say whether files that a task has left are on their way to here."""
        home = record.home.partition(":")[0]
        return record.key in self.away.get(home, ()) and self._here(home) is not None

    def _bring_home(self) -> None:
        for home, keys in self.away.items() if self.is_due(self._bring_at) else ():
            node = self._here(home) if keys else None
            waiting = (key for key in keys if key not in self._coming)
            room = COMING_MAX - len(self._coming) if node is not None else 0
            for key in list(islice(waiting, room)):
                record = self.queue.records[key]
                self._coming.add(key)
                self.emit(worker.Bring(record, record.telling_run() or "", str(node)))

    def on_brought(self, key: str, run_key: str, how: str | None) -> None:
        """The files of a task are home, or `how` says why they never will be.

        '': they are lost, and it runs again. None: home isn't reached just now.
        """
        self._coming.discard(key)
        record = self.queue.records.get(key)
        if how is None:
            self._bring_at = self.now + HOME_AGAIN_S
            for home in [h for h, keys in self.away.items() if key in keys]:
                self.away[home] = self.away.pop(home)  # Others have their turn before.
        elif record is not None and how:
            self.queue.change(key, "brought", how[: taskqueue.WORDS_CHARS])
        elif record is not None:
            self.queue.advance(key, run_key, Phase.VOID)

    # --- users, and this machine ------------------------------------------------------

    def add(self, ticket: Any, tasks: list[NewTask], wall: float) -> None:
        """Add tasks, all or none; Acked follows. `wall` is the time for display.

        The list is used up: of 100,000 that saves 10 MiB.
        """
        self._adds.append(self._add(ticket, tasks, wall))

    def _add(self, ticket: Any, tasks: list[NewTask], wall: float) -> Iterator[bool]:
        """Do a part in each turn of the loop; False: it waits for the disk."""
        keys: list[str] = []
        new: dict[str, Record] = {}
        label, size = "/%d-%s" % (self._tasks + 1, self.me.writer), 0
        tasks.reverse()
        try:
            while tasks:
                record = self._record(tasks.pop(), label, wall)
                keys.append(record.key)
                if record.key not in new and record.key not in self.queue.records:
                    new[record.key], self._names[record.name] = record, record.key
                    size += len(record.command + taskqueue.encode_needs(record.needs))
                if len(keys) % SLICE == 0:
                    yield True
            yield from self._write(new, size)
        except ValueError as problem:
            self.emit(Acked(ticket, [], str(problem)))
        else:
            for number, record in enumerate(new.values(), 1):
                self.queue.join(record)
                if not record.name:  # Else a failed add of the same may drop its row.
                    self.replicas.dirty.pop(record.key, None)
                if number % SLICE == 0:
                    yield True
            then = partial(self._on_kept, ticket, keys)
            self.replicas.keep(keys, then, len(new) == len(keys))
        for record in new.values():
            self._names.pop(record.name, None)

    def _write(self, new: dict[str, Record], size: int) -> Iterator[bool]:
        """Write tasks that nobody knows of yet, in one transaction; or ValueError."""
        said: list[str] = []  # by the disk: what is wrong, or ''
        began = self.now
        self.replicas.write(new, said.append, size)
        while not (said or self.replicas.is_late(began)):
            yield False
        if said != [""]:
            self.replicas.save(new, bool)  # It may get them after all: drop them.
            raise ValueError(said[0] if said else SILENT)

    def _record(self, task: NewTask, label: str, wall: float) -> Record:
        """Make the record of a new task; ValueError says why it can't be added."""
        self.executor.files.update(file.digest for file in task.needs.files)
        if len(taskqueue.encode_needs(task.needs)) > NEEDS_BYTES_MAX:
            raise ValueError(TOO_LONG)
        if task.label and "/" not in task.label:
            task = task._replace(label=task.label + label)
        if task.name:
            key = self.queue.named_key(task)
            coming = self._names.get(task.name, key)
            if key not in (self.queue.names.get(task.name) or [coming]):
                text = "ID is %s; it belongs to another task; choose another"
                raise ValueError(text % task.name)
        else:
            self._tasks += 1
            key = "%d-%s" % (self._tasks, self.me.writer)
        taskqueue.split_key(key)  # A mad peer may have used up all numbers.
        return self.queue.new(key, task, self.me.name, wall)

    def _on_kept(self, ticket: Any, keys: Any, error: str, has_copy: bool) -> None:
        """Answer a ticket: what it asked for is kept as D10 says, or can't be."""
        note = ""
        if error and has_copy:
            error, note = "", "kept by other comrades, not on this disk: " + error
        elif not error and not has_copy and self.members.links:
            note = ONLY_HERE % "confirmed it in time"
        elif not error and not has_copy and self.members.apart():
            note = ONLY_HERE % "is reachable"
        self.emit(Acked(ticket, [] if error else keys, error, note))

    def delete(self, ticket: Any, keys: Iterable[str]) -> None:
        """Take tasks out of the queue; running ones are stopped. Acked follows."""
        keys = [key for key in keys if key in self.queue.records]
        for key in keys:
            self.queue.change(key, "deleted", True)
        self.replicas.keep(keys, partial(self._on_kept, ticket, keys))

    def sync(self, ticket: Any) -> None:
        """Acked follows when all that is known now is on this disk."""
        self.replicas.sync(lambda error: self.emit(Acked(ticket, (), error)))

    def refresh(self) -> None:
        """Find out what is free here: somebody looks, and it may be long ago."""
        self.executor.check_at = 0.0
        self.executor.check(self.scheduler.wanted)

    def on_moved(self, address: str) -> None:
        """This machine has another address now."""
        self.me = self.me._replace(address=address)
        self.executor.offer["address"] = address
        self.refresh()

    # --- links ------------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """A comrade has proved that it has the cookie: its node id and its writer."""
        if self.members.is_held_off(peer):
            return self.close(peer, "held off")
        self.replicas.on_link(peer)
        self.members.on_link(peer, writer)
        self._wait([peer], MEET_S)

    def on_lost(self, peer: str, why: str) -> None:
        """A link is gone: stopping | closing (it said so), eof | silent | broken.

        Of a ghost's also relay: this side's relay has ended, the ghost hasn't.
        """
        self.replicas.on_lost(peer)
        if peer in self.ghosts:
            self._lose_ghost(peer, why)
        elif peer in self.members.links:
            self._awaited.pop(peer, None)
            self.members.on_lost(peer, why)

    def _take(self, peer: str, kind: str, fields: Facts) -> None:
        if kind in (GHOST_FRAMES if peer in self.ghosts else FRAMES):
            FRAMES[kind](self, peer, fields)
        else:
            self.replicas.on_frame(peer, kind, fields)
        for why in self.queue.malformed[self._malformed :]:
            self.emit(worker.Log("a record of %s is set aside: %.300s" % (peer, why)))
        self._malformed = len(self.queue.malformed)

    # --- ghosts -----------------------------------------------------------------------

    def on_ghost(self, peer: str, writer: str) -> None:
        """A ghost has proved that it has the cookie; `peer` names this link alone."""
        for old in [link for link, g in self.ghosts.items() if g.writer == writer]:
            self.close(old, "replaced")
        self.ghosts[peer] = Ghost(writer, 0)
        self.replicas.on_link(peer, ghost=writer)
        if self.executor.is_stopping:
            self.send(peer, "BYE", {"why": "stopping"})

    def _lose_ghost(self, peer: str, why: str) -> None:
        writer, session, _ = self.ghosts.pop(peer)
        self._told.pop(peer, None)
        if not self.ghosts:
            self.executor.tag(remove=[worker.CLAIRVOYANT])
        if session:
            offer = self.members.members[writer]
            self.members.write_ghost(writer, "", offer, session)
            if why in ("eof", "stopping"):
                self.members.note_dead(writer, has_said=why == "stopping")

    def _on_offer(self, peer: str, fields: Facts) -> None:
        """A ghost tells what it offers; by the first of a link it is attached."""
        writer, link = self.ghosts[peer].writer, check(fields, ATTACH)
        if writer in self.members.comrades():
            raise ValueError("a comrade is no ghost")
        session = link["session"]
        self.members.learn_term(link["term"], is_ghosts=True)
        for former in link["former"]:  # What they ran died with them.
            self.members.note_dead(former, has_said=True)
        self.members.write_ghost(writer, self.me.writer, fields["offer"], session)
        self.ghosts[peer] = Ghost(writer, session, link["former"])
        self.executor.tag([worker.CLAIRVOYANT])

    def _tell_ghosts(self) -> None:
        """Tell ghosts what tasks wait for, where else to go, and the newest term."""
        comrades, wanted = self.members.comrades().values(), self.scheduler.wanted
        news = {
            "name": self.me.name,
            "addresses": in_order({str(facts["address"]) for facts in comrades}),
            "term": self.members.facts["ballot"][0],
            "conditions": worker.clipped(wanted),
            "on": bool(wanted or self.scheduler.ready),
        }
        for peer, ghost in self.ghosts.items():
            if ghost.session and self._told.get(peer) != news:
                self._told[peer] = news
                self.send(peer, "NEWS", news)

    # --- who is there -----------------------------------------------------------------

    def _look_around(self) -> None:
        """Let the scheduler know the workers that are present, if that has changed."""
        if self.scheduler.wanted or self.scheduler.ready:
            self.executor.check(self.scheduler.wanted)
        members = self.members
        members.tell(**self.executor.offer)
        if self._version == members.version:
            return
        self._version = members.version
        for peer, ghost in list(self.ghosts.items()):
            newest = members.members.get(ghost.writer, {"starts": 0})
            if newest["starts"] > ghost.session > 0:
                self.close(peer, "moved")  # it is attached elsewhere
        self.executor.term = max(self.executor.term, members.facts["ballot"][0])
        names, present = members.names(), members.present.items()
        self.scheduler.know({w: (members.facts_of(i), names[i]) for w, i in present})
        self.scheduler.share(members.component, members.apart())

    def way_to(self, node_id: str) -> str | None:
        """Give the link to a node, or a writer; '': it is this one; None: none is."""
        node_id = self.members.present.get(node_id, node_id)
        if node_id in ("", self.me.node_id):
            return ""
        own = [link for link, ghost in self.ghosts.items() if ghost.writer == node_id]
        place = self.members.place_of(node_id)
        return own[0] if own else self.members.ways().get(place)


FRAMES: dict[str, Callable[[Core, str, Facts], None]] = {  # others are replication's
    "MEMBER": lambda core, peer, fields: core.members.on_member(peer, fields),
    "OFFER": Core._on_offer,
}
GHOST_FRAMES = frozenset(["OFFER"])  # the only one of them that a ghost may send
