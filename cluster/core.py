"""The core of a comrade: its parts, and the order in which they act.

Pure (D6); base.py explains how a role drives it. The files below are in the subfolders
of cluster/, apart from taskqueue.py.

    queue           all tasks, and how copies of them merge        taskqueue.py
    members         who is present, who leads, who is gone         membership.py
    replicas        what each peer lacks                           replication.py
    disk            what the disk lacks                            persistence.py
    scheduler       which task goes where                          scheduler.py
    _unrunnable     which tasks no machine can run                 unrunnable.py
    _halted         which tasks a failure cancels                  halting.py
    _races          which running tasks get a second copy          racing.py
    executor        what this process offers, and what it runs     worker.py
    local_contents  the contents in this node's store              local_contents.py
    inventory       which node has which large content             inventory.py
    placement       where large contents are copied                placement.py
    acknowledger    when a request is acknowledged                 acknowledging.py
    deliveries      which results are brought home                 due_results.py
    readers         which outputs commands have yet to print       awaited_outputs.py
    ghosts          the ghosts that work through this comrade      clairvoyance.py

Every change of a record passes through `_on_change`, which tells the parts. `_turn`
then acts in an order that matters. First this node's runs are refuted or stopped. Then,
if this node leads, it grants tasks and starts those that it granted to itself. Finally
it sends records, and after them its membership facts.
"""

from __future__ import annotations

from itertools import islice
from typing import Callable, Iterable, Mapping

from cluster.awaited_outputs import Readers
from cluster.base import PAUSE_S, Node
from cluster.clairvoyance import Clairvoyance
from cluster.contents.demand import is_large
from cluster.contents.due_results import Delivery, DueResults
from cluster.contents.inheritance import Inheritance, parents_of
from cluster.contents.traces import Trace
from cluster.contents.unbounded import UnboundedContents
from cluster.effects import Abandon, Acked, OnAcked, Want
from cluster.frames import Fields, Order, Presence, clipped, first_facts, parse_order
from cluster.replication.acknowledging import Acknowledger, AddProgress
from cluster.replication.adding import Adder, IdConflict
from cluster.replication.membership import Membership
from cluster.replication.replication import SendUrgency
from cluster.scheduling.backlog import Matcher
from cluster.scheduling.copying.placement import Placement
from cluster.scheduling.jobs.halting import HaltedJobs
from cluster.scheduling.jobs.verdicts import INDIRECT
from cluster.scheduling.racing import Races
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.timing.end_times import REVIEW_S
from cluster.scheduling.unrunnable import UnrunnableTasks
from cluster.working.releasing import Releases
from cluster.working.worker import Identity
from records.digests import is_in_place
from records.keys import LASTING, NUMBER_MAX, run_order
from records.needs import File
from records.noted_disks import Disks
from records.record import FINAL, SMALL_BYTES, UNFINISHED, NewTask, Phase, Record, State
from taskqueue import OnChange

START_S = 3.0  # after a start, the comrades known from before are awaited this long
MEET_S = 2.0  # a new peer has this long to report which tasks are done
LOOK_S = 1.0  # while tasks wait for a worker, a turn comes this often
COUNTDOWNS, SPEEDS = "countdowns", "speeds"  # the names of their entries on the disk
FORGET = 200  # finished tasks purged in one turn


class Core(Node):
    """One comrade's knowledge of the cluster, and its decisions."""

    def __init__(self, me: Identity, search: Matcher) -> None:
        super().__init__(me)
        queue = self.queue
        inventory = self.inventory
        facts = first_facts(self.executor.offer, me.node_id, me.writer, me.starts)
        self.members = Membership(facts, self)
        self.replicas.hears = self.members.hears
        self.replicas.need_of = self._need_of
        self.replicas.is_routine = self._is_routine
        self.reports.may_wait = self._reports_that_wait
        self.replicas.is_durable = self.members.is_durable
        self.replicas.stores_in_memory = not self.members.is_durable(me.node_id)
        self.scheduler = Scheduler(queue, search, inventory)
        self.chains = self.scheduler.chains
        self.inputs = self.scheduler.inputs
        self.inputs.unneeded_listeners.append(self._on_unneeded)
        self.scheduler.traces.on_demand = self._on_trace_demand
        self.acknowledger = Acknowledger(
            queue, self.replicas, self.members, self.inputs, inventory, self
        )
        self.acknowledger.lacks_room = lambda task: self.scheduler.room.lacks(
            task, self.now
        )
        self.local_contents.sent_listeners.append(self.acknowledger.on_sent)
        self.deliveries = DueResults(
            queue, self.chains, self.local_node, self.executor.mine, self
        )
        self.readers = Readers(queue)
        self.listeners: list[OnChange] = []  # of commands that follow some tasks
        self.attended: list[str] = []  # for the offer; a name for each waiting call
        self.unbounded = UnboundedContents()
        self.placement = Placement(self.scheduler, self._dispatch, self)
        self._clairvoyance = Clairvoyance(self, self.members, self.scheduler)
        self.ghosts = self._clairvoyance.ghosts
        self._unrunnable = UnrunnableTasks(self.scheduler, self.members, self)
        self._halted = HaltedJobs(queue)
        self.adder = Adder(
            queue, self.scheduler.coverage, self.disk, me.writer, me.name, self
        )
        self._releases = Releases(self.pausing, self.scheduler, self)
        self._races = Races(self.scheduler, self.placement.transfers, self)
        self._awaited: dict[str, float] = {}  # a comrade's id -> until when
        self._stored_counts = self._stored_speeds = ""
        self._forget_at = self._take_back_at = 0.0
        self._versions = 0, 0, 0  # at the end of the last turn
        self._version = -1  # of the membership, as the scheduler knows it

    # --- starting and stopping --------------------------------------------------------

    def load(self, rows: Iterable[str], meta: Mapping[str, str]) -> None:
        """Fill the queue from the disk: records as JSON texts, and the meta."""
        self.disk.load(rows, meta)
        self._stored_counts = meta.get(COUNTDOWNS, "")
        self._stored_speeds = meta.get(SPEEDS, "")

    def begin(
        self, former: Iterable[str], known: Iterable[str], now: float, wall: float = 0.0
    ) -> None:
        """Start work. The runs of this node's `former` writers are lost.

        `known` are the ids of the comrades known from before. They are awaited, so that
        this node does not grant what they are running. If none is known, but tasks of
        other writers are here, it waits for the full time.
        """
        self.wake(now)
        if self.scheduler.countdowns is not None:
            self.scheduler.countdowns.resume(self._stored_counts, self.me.node_id, wall)
        self.scheduler.speeds.resume(self._stored_speeds, now)
        self.queue.sort_loaded()
        self.scheduler.jobs.sort_by_end()
        for writer in former:
            self.scheduler.lose(writer)
        self._await(set(known) or self.queue.writers.keys() - set(former), START_S)
        # Continuing the numbers keeps short prefixes of ids unique across restarts.
        self.adder.count = min(self.queue.lamport, NUMBER_MAX // 2)
        self.refresh()

    def _await(self, others: Iterable[str], seconds: float) -> None:
        self._awaited.update(dict.fromkeys(others, self.now + seconds))

    def is_waiting(self) -> bool:
        """Return whether a comrade may yet report runs, so that nothing is granted.

        A linked comrade has reported once its queue has been equal to this one. Any
        other has reported once it is in the component.
        """
        boxes = self.replicas.boxes
        heard = self.members.component
        for node, until in list(self._awaited.items()):
            has_reported = boxes[node].was_equal if node in boxes else node in heard
            if has_reported or self.is_due(until):
                del self._awaited[node]
        return bool(self._awaited)

    def stop(self) -> None:
        """Hand back what runs here and send the ghosts away; Stopped follows."""
        super().stop()
        self.members.tell(stopping=True)
        for peer in self.ghosts:
            self.send(peer, "BYE", {"why": "stopping"})

    # --- a turn -----------------------------------------------------------------------

    def wake(self, now: float) -> None:
        """Set the time. After a suspension, the other comrades are awaited again."""
        gap = now - self.now
        links = self.members.links
        others = {*self.members.component, *links} if gap > PAUSE_S and links else ()
        super().wake(now)
        if gap > LOOK_S:
            self._await({*self._awaited, *others}, START_S)

    def _may_skip_turn(self) -> bool:
        """Most events during a job concern only files, and a turn comes by LOOK_S."""
        is_awaited = self.adder.is_adding or self.replicas.is_waiting()
        is_awaited = is_awaited or self.acknowledger.is_waiting or self.is_waiting()
        return (
            self._versions == self._current_versions()
            and self._is_busy()
            and not (is_awaited or self.ghosts)
            and not (self.executor.changed or self.executor.unshared)
            and self.executor.offer.items() <= self.members.facts.items()
        )

    def _current_versions(self) -> tuple[int, int, int]:
        planned = self.inventory.version if self.members.leads() else 0
        return self.queue.version, self.members.version, planned

    def _turn(self) -> None:
        for peer in self.members.tick(self.replicas.root_for):
            # It withholds its promise, which blocks grants.
            self.close(peer, "stubborn")
        self._sync_membership()
        self._count_down()
        self._store_speeds()
        self.turn_by(self.scheduler.end_preferences(self.now))
        if self.scheduler.scan():
            self.turn_by(self.now)
        self.adder.step()
        local = {ghost.writer: link for link, ghost in self.ghosts.items()}
        local[self.me.writer] = ""
        self._releases.step(local, self.scheduler.workers, self.members.facts_of)
        self._take_back(local)
        self.executor.look()
        is_held = self.is_waiting() or self.executor.is_stopping
        if not is_held and self.members.may_grant():
            self._lead()
        elif not self.members.leads():
            self.placement.reset()
        self.placement.transfers.remove_strays()
        self.executor.look()
        if self.members.has_gap:
            self.members.has_gap = False
            self.replicas.close_gap()
        # Records go before facts: whoever has our promise must know what runs (D2).
        for peer, link in self.members.links.items():
            if link.news:
                self.replicas.hurry(peer)
        self.replicas.flush()
        self.executor.look()  # A routine run starts as soon as its grant is sent.
        self.members.gossip(self.replicas.may_gossip)
        self.reports.flush()
        self._clairvoyance.send_news()
        self.acknowledger.flush()
        self.deliveries.flush()
        if self.scheduler.ready:  # A refusal or a task's patience may expire.
            self.turn_by(self.now + LOOK_S)
        if self._awaited:  # Otherwise `wake` would take the gap for a suspension.
            self.turn_by(self.now + LOOK_S / 2)
        self.turn_by(self.members.refresh_at)  # Facts may have changed in this turn.
        self._versions = self._current_versions()

    def _take_back(self, local: Mapping[str, str]) -> None:
        """Requeue runs of this node and its ghosts that wait for files in vain."""
        workers = filter(None, map(self.scheduler.workers.get, local))
        if any(w.waits for w in workers) and self.is_due(self._take_back_at):
            self._take_back_at = self.now + REVIEW_S
            for worker, run_key in self._races.to_take_back():
                if worker.writer == self.me.writer:
                    self.executor.take_back([run_key])
                elif worker.writer in local:
                    self.send(local[worker.writer], "RELEASE", {"runs": [run_key]})

    def _count_down(self) -> None:
        countdowns = self.scheduler.countdowns
        members = self.members
        if countdowns is None:
            return
        countdowns.step(has_met_others=not self.is_waiting())
        report = countdowns.report()
        if report is not None:
            members.tell(countdowns=report)
        entry = countdowns.entry_to_store(self.executor.is_stopping)
        if entry:
            self.disk.note(COUNTDOWNS, entry)

    def _store_speeds(self) -> None:
        """Store the nodes' speeds once no task is left, or when this node stops.

        That coincides with the last task's end, so an idle node writes nothing.
        """
        scheduler = self.scheduler
        is_busy = scheduler.ready or self.queue.counts[State.RUNNING]
        if self.executor.is_stopping or not is_busy:
            entry = scheduler.speeds.entry_to_store()
            if entry:
                self.disk.note(SPEEDS, entry)

    def _lead(self) -> None:
        """Make a leader's decisions for this turn."""
        members = self.members
        if self.scheduler.unfinished:
            self._unrunnable.close()
        if self._halted.cancel_some():
            self.turn_by(self.now)
            return
        self.scheduler.traces.record_made(self.queue, self.scheduler.is_available)
        self.scheduler.decide(self.now, members.is_gone, members.facts["ballot"])
        self.placement.plan(members.version)
        self.turn_by(self.scheduler.end_times.review_at)
        for key in self._races.decide(members.facts["ballot"]):
            self.replicas.on_second_grant(key)
        if self.now >= self._forget_at:
            self._purge_excess()

    def _sync_membership(self) -> None:
        """Gossip this node's offer, and tell the scheduler who is present."""
        if self.scheduler.wanted or self.scheduler.ready:
            self.executor.check(self.scheduler.wanted)
        has_use = self.scheduler.ready and not self.executor.is_full()
        self.lookups.want(self.scheduler.requirements, has_use)
        members = self.members
        self.executor.offer["securing"] = self.acknowledger.is_waiting
        self.executor.offer["attended"] = clipped(self.attended)
        self.executor.offer["growing"] = clipped(sorted(self.deliveries.growing_jobs()))
        members.tell(**self.executor.offer)
        if self._version == members.version:
            return
        self._version = members.version
        self._clairvoyance.drop_moved()
        self.executor.term = max(self.executor.term, members.facts["ballot"].term)
        names = members.names()
        present = members.present.items()
        self.scheduler.know({w: (members.facts_of(i), names[i]) for w, i in present})
        self.scheduler.share(members.component, members.apart())
        if self.scheduler.countdowns is not None:
            self.scheduler.countdowns.hear(members.facts_of(i) for _, i in present)
        self.inventory.forget_absent(members.present, self.now)
        for peer in members.links:
            self.reports.route(peer, members.relayed_to(peer))

    def _purge_excess(self) -> None:
        """Purge the oldest finished tasks beyond `keep`, unless they are needed."""
        packed = self.queue.records.packed
        keep = self.queue.keep
        count = len(packed) - keep
        is_worthwhile = count > keep / 100  # A purge costs a frame to each peer.
        if not is_worthwhile or any(box.differs for box in self.replicas.comrades):
            return
        excess = list(islice(packed, min(count, FORGET)))
        records = self.queue.records
        may_forget = self.scheduler.may_forget
        needed = {k: None for k in excess if records[k].is_away or not may_forget(k)}
        for key in needed:  # Move it to the end, so that others have their turn.
            packed[key] = packed.pop(key)
        self._forget_at = self.now + len(needed) / FORGET  # Looking costs a few ms.
        self.queue.purge(key for key in excess if key not in needed)

    # --- every change of a record -----------------------------------------------------

    def _on_change(self, record: Record, old: State | None, new: State | None) -> None:
        self._follow_start_time(record, old, new)
        self.scheduler.on_change(record, old, new, self.now)
        self.replicas.on_change(record, is_gone=new is None)
        self.deliveries.on_change(record, is_gone=new is None)
        if new is not None or old in UNFINISHED:  # Otherwise it may lack its runs.
            self.readers.on_change(record)
        for listener in self.listeners:
            listener(record, old, new)
        self.unbounded.on_change(record, new)
        self._races.on_change(record, new)
        self.placement.transfers.strays.on_change(record, old, new)
        self._halted.on_change(record, new)
        self._follow_runs(record)
        self._pass_on_outputs(record, old)
        if new in UNFINISHED and old not in UNFINISHED and not record.needs.keeper:
            for file in record.needs.files:
                if file.digest not in self.local_contents.files and not is_large(file):
                    self.emit(Want(file.digest, file.size, self.replicas.source, True))

    def _follow_runs(self, record: Record) -> None:
        source = self.replicas.source
        for run_key, run in record.runs.items():
            _, term, leader, _ = run_order(run_key)
            if leader != self.me.writer:
                self.members.learn_term(term)
            if run.worker == self.me.writer and run.phase < FINAL:
                self.executor.changed.add(record.key)
            elif source in self.members.links:
                for size, digest in run.spread_outputs:
                    may_wait = self._is_bystander(self.me.node_id, record)
                    self.emit(Want(digest, size, source, False, may_wait))

    def _pass_on_outputs(self, record: Record, old: State | None) -> None:
        """Have the outputs travel with an end that this node or its ghost reports."""
        source = self.replicas.source
        was_finished = old is record.state and old not in UNFINISHED
        if was_finished or source in self.members.links or not self.replicas.comrades:
            return
        for run_key in sorted(record.runs, key=run_order):
            run = record.runs[run_key]
            if run.phase is Phase.ENDED and (source or run.worker == self.me.writer):
                self.replicas.send_outputs(record.key, run)

    def _follow_start_time(
        self, record: Record, old: State | None, new: State | None
    ) -> None:
        scheduler = self.scheduler
        if scheduler.countdowns is None:
            if record.needs.start is None:
                return
            from cluster.scheduling.jobs.countdowns import Countdowns

            scheduler.countdowns = Countdowns(
                self.me.writer, scheduler.place_later, self
            )
            self._version = -1  # So it hears what the others have reported.
        scheduler.countdowns.on_change(record, old, new)

    def _on_trace_demand(self, trace: Trace, is_needed: bool) -> None:
        size, digest = trace.content
        is_caller = trace.caller == self.executor.offer["lasting_id"]
        if not is_caller and digest not in self.local_contents.files:
            want = Want(digest, size, trace.worker, True)
            self.emit(want if is_needed else Abandon(digest))

    def _on_unneeded(self, digest: str) -> None:
        self.executor.stop_awaiting(digest)

    def _need_of(self, peer: str, record: Record) -> SendUrgency:
        """Return when a peer needs a change.

        The leader and the task's workers need it at once. The *first peer* is the one
        peer that has to know of a run before it starts here (D2), and that keeps a
        spare copy of its end. A clairvoyant counts as the worker of its ghosts' runs.
        """
        members = self.members
        links = self.members.links
        if peer == members.facts["ballot"].leader or peer not in links:
            return SendUrgency.NOW
        workers = {
            members.facts_of(run.worker).get("at") or run.worker
            for run in record.runs.values()
        }
        if links[peer].writer in workers:
            return SendUrgency.NOW
        if self.me.writer in workers and peer == self._first_peer():
            is_granted = any(run.phase is Phase.GRANTED for run in record.runs.values())
            is_urgent = is_granted or not self.executor.is_routine(record)
            return SendUrgency.NOW if is_urgent else SendUrgency.SOON
        return (
            SendUrgency.LATER if self._is_bystander(peer, record) else SendUrgency.SOON
        )

    def _is_busy(self) -> bool:
        """Return whether tasks are taking turns, so that frames are worth saving."""
        is_working = self.queue.counts[State.RUNNING] > 0 and self.scheduler.ready
        return is_working and not self.executor.offer["draining"]

    def _is_routine(self, key: str) -> bool:
        """Return whether nothing here waits until a peer has confirmed a change."""
        record = self.queue.records.live.get(key)
        if record is not None:
            workers = {record.runs[run_key].worker for run_key in record.living()}
            is_awaited = self.me.writer in workers and not self.executor.is_routine(
                record
            )
            if is_awaited or self.ghosts or not record.runs:
                return False
        return self._is_busy()

    def _reports_that_wait(self, peer: str) -> set[Presence]:
        """Only the leader and an add that waits need to hear of an arrival at once."""
        if not self._is_busy() or self.members.facts_of(peer).get("securing", True):
            return set()
        is_leader = peer == self.members.facts["ballot"].leader
        return {Presence.COMING} if is_leader else {Presence.COMING, Presence.HERE}

    def _first_peer(self) -> str:
        keepers = self.replicas.keepers()
        return min([box.peer for box in keepers] or self.members.links)

    def _is_bystander(self, node_id: str, record: Record) -> bool:
        """Return whether a node is in no hurry to hear of a task's changes.

        That is so if the task's caller is at another comrade, and more tasks of its job
        are waiting.
        """
        caller = self.scheduler.caller_of(record) if record.runs else None
        if caller is None or self.members.place_of(caller.node_id) == node_id:
            return False
        return bool(record.label) and self.scheduler.groups.waiting(record) > 0

    # --- requests of users ------------------------------------------------------------

    def add(
        self,
        callback: OnAcked,
        tasks: list[NewTask],
        wall: float,
        wait_for_files: bool = True,
        account: str = "",
        wait_for_peer: bool = True,
    ) -> AddProgress:
        """Add tasks, all or none, and empty the list; `wall` is the time, for display.

        With `wait_for_files`, the acknowledgement waits while large inputs are moving
        to a second comrade. The returned object shows how far they are. Without
        `wait_for_peer`, the answer only says that the tasks are on this disk.
        """
        adding = AddProgress()
        files = {f for task in tasks if not task.needs.keeper for f in task.needs.files}
        own = (t for t in tasks if t.needs.keeper in ("", self.me.node_id))
        for file in {f for task in own if not task.origin for f in task.needs.files}:
            if not is_in_place(file.digest):  # That may be on a ghost's machine.
                self.local_contents.on_stored(file.digest, file.size)

        def on_added(
            keys: list[str], are_all_new: bool, error: ValueError | None
        ) -> None:
            if error is not None:
                is_id_taken = isinstance(error, IdConflict)
                self.emit(Acked(callback, [], str(error), is_id_taken=is_id_taken))
                return
            if not wait_for_peer:
                self.emit(Acked(callback, keys, ""))
            self.acknowledger.secure_added(
                callback if wait_for_peer else lambda _: None,
                keys,
                files if are_all_new else None,
                adding if wait_for_peer and wait_for_files else None,
            )

        self.adder.add(tasks, wall, account, on_added)
        return adding

    def is_being_added(self, name: str) -> bool:
        """Return whether a task with this id is on its way into the queue."""
        return self.adder.is_reserved(name)

    def delete(self, keys: Iterable[str], callback: OnAcked | None = None) -> None:
        """Delete tasks, which stops those that are running."""
        keys = [key for key in keys if key in self.queue.records]
        for key in keys:
            self.queue.change(key, "deleted", True)
        self.acknowledger.secure_changed(callback or (lambda acked: None), keys)

    def cancel_in_ranges(self, keys: Iterable[str]) -> list[str]:
        """Cancel those of the given tasks that are in ranges, and return their keys.

        A range reports its ends together, so only its worker knows which tasks have
        finished. The worker deletes the others.
        """
        cancelled = []
        for record in filter(None, map(self.queue.records.live.get, keys)):
            if any(record.runs[key].is_in_range for key in record.living()):
                self.queue.change(record.key, "cancelled", True)
                cancelled.append(record.key)
        self.turn_by(self.now)
        return cancelled

    def release(self, key: str) -> None:
        """Let a task use other programs than those of its absent submitter."""
        self.queue.change(key, "released", True)

    def sync(self, callback: OnAcked) -> None:
        """Call back once everything that is known now is on this disk."""
        self.disk.sync(lambda error: self.emit(Acked(callback, (), error)))

    def refresh(self) -> None:
        """Measure what is free on this machine, because a user is looking."""
        self.executor.check_at = 0.0
        self.executor.check(self.scheduler.wanted)

    def is_safe(self, record: Record, counts_large: bool = True) -> bool:
        """Return whether a task would survive the loss of this machine.

        Without `counts_large`, its large inputs are disregarded.
        """
        trace = self.scheduler.traces.of(record) if record.state in UNFINISHED else None
        if trace is not None and trace.size > SMALL_BYTES:
            if not self.acknowledger.has_other_copy(trace.digest):
                return False
        return self.acknowledger.is_safe(record, counts_large=counts_large)

    def safe_count(self, records: Iterable[Record]) -> int:
        """Return how many of these tasks would survive the loss of this machine."""
        return sum(map(self.is_safe, records))

    # --- inputs and results -----------------------------------------------------------

    def holders(self, digest: str) -> list[str]:
        """Return the other nodes that have a large content; its origin comes last."""
        present = self.members.present
        source_of = self.inventory.source_of
        others = set(self.inventory.holders(digest)) & present.keys() - {self.me.writer}
        ranked = sorted(others, key=lambda w: (not source_of(w, digest), w))
        return [present[writer] for writer in ranked]

    def missing_files(self, record: Record) -> list[File]:
        """Return a task's inputs that neither this node nor a known holder has."""
        if record.needs.keeper and record.state in UNFINISHED:
            if self.scheduler.caller_of(record):
                return []
        files = dict.fromkeys([*record.needs.files, *self.inputs.large_of(record)])
        elsewhere = (
            file for file in files if file.digest not in self.local_contents.files
        )
        return [file for file in elsewhere if not self.holders(file.digest)]

    def needed_contents(self, inputs: Iterable[str]) -> set[str]:
        """Return the digests that this node's store must not evict.

        They are those of some `inputs` that unfinished tasks need, the results that are
        undelivered or that such a task receives, and the inputs that could remake them.
        """
        needed = self.scheduler.traces.needed()
        needed.update(filter(self.inputs.is_needed, inputs))
        for record in self._races.running.values():  # A copy may be about to win.
            good = (run for run in record.runs.values() if run.is_good)
            needed.update(content.digest for run in good for content in run.results)
        ancestors = self.chains.ancestors()
        for result in filter(None, ancestors.values()):
            needed.add(result.left.digest)
            needed.update(file.digest for file in (*result.large, *result.inputs))
        for key in self.deliveries.away:
            record = self.queue.records[key]
            run = record.runs[record.telling_run() or ""]
            needed.update(content.digest for content in run.results)
            is_due = record.awaits_disk or not record.delivery_error
            if is_due or record.root in ancestors:
                needed.update(file.digest for file in record.needs.files)
        return needed

    @property
    def are_tasks_waiting(self) -> bool:
        """Whether any task waits for a worker."""
        return self.scheduler.ready

    def needed_disks(self) -> Disks:
        """Return the disks of this machine that unfinished tasks have noted."""
        offer = self.executor.offer
        return self.scheduler.disks.at(offer["lasting_id"], offer["site"])

    def may_be_input(self, digest: str) -> bool:
        """Return whether an unfinished task needs a content."""
        return self.inputs.is_needed(digest)

    def surplus_among(self, digests: set[str]) -> set[str]:
        """Return the digests that count towards the limit on kept copies.

        The answer is valid for any node. This is a scan.
        """
        if self.adder.is_adding or self.is_waiting():  # The queue is incomplete.
            return set()
        return digests.difference(self.needed_contents(digests), self.unbounded.uses)

    def handed_on(self, record: Record) -> Inheritance:
        """Return the results of all tasks that a task runs after."""
        return self.chains.inheritance(parents_of(record))

    def is_coming(self, record: Record) -> bool:
        """Return whether this comrade is going to deliver a finished task's results."""
        return self.deliveries.is_coming(record.key)

    def on_delivery(
        self, key: str, run_key: str, outcome: Delivery, text: str = ""
    ) -> None:
        """Receive the outcome of a Bring, with a remark or a reason for the user."""
        self.deliveries.on_outcome(key, run_key, outcome, text, INDIRECT)

    def on_result_lost(self, key: str, run_key: str) -> None:
        """Run a finished task again, because no node has what that run produced."""
        self.on_delivery(key, run_key, Delivery.LOST)

    def on_result_missed(self, key: str, run_key: str) -> None:
        """Like `on_result_lost`, unless the result is with a caller that is away."""
        record = self.queue.records.get(key)
        run = record.runs.get(run_key) if record else None
        if record and run and (not run.is_at_home or self.scheduler.caller_of(record)):
            self.on_result_lost(key, run_key)

    def local_node(self, home: str) -> str | None:
        """Return the node that a home means now, if it is this one or its ghost."""
        if home == self.me.node_id:
            return home
        return self._clairvoyance.successor_of(home)

    # --- links ------------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """Start working with a comrade; `peer` is its node id."""
        if self.members.is_held_off(peer):
            self.close(peer, "held off")
            return
        self.replicas.on_link(peer)
        self.members.on_link(peer, writer)
        self._await([peer], MEET_S)

    def on_lost(self, peer: str, why: str) -> None:
        """Forget the link of a comrade or of a ghost."""
        self.replicas.on_lost(peer)
        self.reports.on_lost(peer)
        if peer in self.ghosts:
            self._clairvoyance.on_lost(peer, why)
        elif peer in self.members.links:
            self._awaited.pop(peer, None)
            self.members.on_lost(peer, why)

    def on_dial_refused(self, peer: str) -> None:
        """Learn that nothing listens at a comrade's address."""
        self.members.on_refused(peer)

    def on_moved(self, address: str) -> None:
        """Learn that this machine has another address."""
        self.me = self.me._replace(address=address)
        self.executor.offer["address"] = address
        self.refresh()

    def on_nat(self, is_behind: bool) -> None:
        """Learn whether this machine is behind NAT."""
        if is_behind != self.executor.offer["behind_nat"]:
            self.executor.offer["behind_nat"] = is_behind
            self.refresh()

    def _take(self, peer: str, kind: str, fields: Fields) -> None:
        if kind not in ("GOT", "HEARTBEAT", "HOLDS"):
            self.turn_by(self.now)
        if kind in (GHOST_FRAMES if peer in self.ghosts else FRAMES):
            FRAMES[kind](self, peer, fields)
        else:
            self.replicas.on_frame(peer, kind, fields)

    def _dispatch(self, order: Order) -> None:
        """Obey an order of the leader, or pass it on towards its node."""
        way = self.way_to(order.to)
        if order.to == self.me.writer:
            self.local_contents.obey(order)
        elif way and order.hops:
            self.send(way, "FETCH", order._replace(hops=order.hops - 1)._asdict())

    def way_to(self, node_id: str) -> str | None:
        """Return the link towards a node id or writer; '' for this node, or None."""
        if node_id.startswith(LASTING):
            worker = self.scheduler.by_lasting_id.get(node_id[len(LASTING) :])
            node_id = worker.node_id if worker else node_id
        node_id = self.members.present.get(node_id, node_id)
        if node_id in ("", self.me.node_id):
            return ""
        link = self._clairvoyance.link_of(node_id)
        if link is not None:
            return link
        return self.members.ways().get(self.members.place_of(node_id))

    def on_ghost(self, peer: str, writer: str) -> None:
        """Start working with a ghost; `peer` names this one link."""
        self._clairvoyance.on_link(peer, writer)

    def _on_offer(self, peer: str, fields: Fields) -> None:
        if self._clairvoyance.on_offer(peer, fields):
            self.deliveries.on_ghost_attached()


# The frames that replication.py does not handle, and those that a ghost may send.
FRAMES: dict[str, Callable[[Core, str, Fields], None]] = {
    "FETCH": lambda core, peer, fields: core._dispatch(parse_order(fields)),
    "HOLDS": lambda core, peer, fields: core.reports.on_holds(peer, fields),
    "MEMBER": lambda core, peer, fields: core.members.on_member(peer, fields),
    "OFFER": Core._on_offer,
}
GHOST_FRAMES = frozenset(["HOLDS", "OFFER"])
