"""When a request is acknowledged, and which tasks would survive this machine (D10).

Pure (D6). A task is *safe* once another comrade has its record and its inputs. Records
and small inputs are confirmed by a mark (replication.py). Large inputs are copied when
placement.py orders it, and the inventory shows when they have arrived. An add waits for
them as long as their bytes keep moving.

A copy in a comrade's memory makes nothing safe, so no add waits for it. It is followed
all the same, because such comrades can finish a job while this machine is off.
"""

from __future__ import annotations

from functools import partial
from typing import Callable, Iterable, Sequence

from cluster.contents.demand import InputDemand, is_large
from cluster.contents.inventory import Inventory, Places
from cluster.effects import Acked, OnAcked
from cluster.frames import Holding, Presence
from cluster.owner import NEVER, Owner
from cluster.replication.membership import Membership
from cluster.replication.replication import PATIENCE_S, Replication
from records.needs import File
from records.record import UNFINISHED, Record
from taskqueue import Queue

ASK_FIRST_S, ASK_MOST_S = 1.0, 60.0  # between marks for small inputs, doubling
ONLY_HERE = (
    "it is kept on this node only so far; no other comrade %s; "
    "it is copied once one is there"
)
ONLY_IN_MEMORY = "it is kept in memory only so far; no comrade has it on a disk"
FILES_ONLY_HERE = (
    "its input files are on this node only so far; they are copied in the background. "
    "See: leoronic_jobs"
)


NO_ROOM_FOR_FILES = (
    "the other machines have no room for its input files. "
    "Keep this machine on until it has finished"
)


class AddProgress:
    """The progress of an add's large inputs towards a second comrade."""

    def __init__(self) -> None:
        self.total_bytes = self.copied_bytes = 0
        self.remaining: dict[str, int] = {}  # digest -> bytes; removed when it is safe
        self.deadline = NEVER  # for the next sign of progress
        self.task: Record | None = None  # any unfinished task of the add

    def advance(self, digest: str, size: int, now: float) -> None:
        """Count more bytes of one input as copied."""
        size = min(size, self.remaining[digest])
        self.remaining[digest] -= size
        self.copied_bytes += size
        self.deadline = now + PATIENCE_S

    def finish(self, digest: str, now: float) -> None:
        """Stop waiting for one input."""
        self.advance(digest, self.remaining[digest], now)
        del self.remaining[digest]


class Unconfirmed:
    """Small inputs that no other comrade is known to have; see `Replication.keep`."""

    def __init__(self, replicas: Replication, owner: Owner, in_memory: bool) -> None:
        self.digests: set[str] = set()
        self._replicas = replicas
        self._owner = owner
        self._in_memory = in_memory
        self._ask_at = 0.0
        self._ask_pause = ASK_FIRST_S

    def add(self, digests: set[str]) -> None:
        """Note the inputs of an add, whose own mark usually confirms them."""
        self.digests |= digests
        if self._ask_at != NEVER:
            self._ask_at = self._owner.now + PATIENCE_S + ASK_FIRST_S

    def ask(self) -> None:
        """Ask the comrades about them, if that is due."""
        owner = self._owner
        replicas = self._replicas
        in_memory = self._in_memory
        if self.digests and replicas.keepers(in_memory) and owner.is_due(self._ask_at):
            self._ask_at = NEVER
            asked = set(self.digests)
            on_asked = partial(self._on_asked, asked)
            replicas.keep([], on_asked, asked, is_saved=True, in_memory=in_memory)
            owner.turn_by(owner.now)

    def _on_asked(self, digests: set[str], error: str, has_copy: bool) -> None:
        if has_copy:
            self.digests -= digests
        doubled = min(2 * self._ask_pause, ASK_MOST_S)
        self._ask_pause = ASK_FIRST_S if has_copy else doubled
        self._ask_at = self._owner.now + self._ask_pause


class Acknowledger:
    """Decides when one comrade acknowledges its users' adds and changes."""

    def __init__(
        self,
        queue: Queue,
        replicas: Replication,
        members: Membership,
        inputs: InputDemand,
        inventory: Inventory,
        owner: Owner,
    ) -> None:
        self._queue = queue
        self._replicas = replicas
        self._members = members
        self._inputs = inputs
        self._inventory = inventory
        self._owner = owner
        # The adds that wait for large inputs, each with the answer that it will get.
        self._waiting: dict[AddProgress, Acked] = {}
        # Returns whether the other comrades lack room for the inputs of a task's job.
        self.lacks_room: Callable[[Record], bool] = lambda task: False
        self._not_on_disk = Unconfirmed(replicas, owner, in_memory=False)
        self._not_copied = Unconfirmed(replicas, owner, in_memory=True)
        inventory.listeners.append(self._on_holding)
        inputs.unneeded_listeners.append(self._on_unneeded)

    # --- acknowledging ----------------------------------------------------------------

    def secure_added(
        self,
        ticket: OnAcked,
        keys: list[str],
        files: set[File] | None,
        adding: AddProgress | None,
    ) -> None:
        """Acknowledge added tasks once they are safe.

        Their `files` are given if all tasks are new, and so on this disk. The large
        ones are waited for only if there is an `adding` to track them.
        """
        is_saved = files is not None
        if files is None:
            files = {f for task in self._unfinished(keys) for f in task.needs.files}
        small = {file.digest for file in files if not is_large(file)}
        self._not_on_disk.add(small)
        self._not_copied.add(small)
        large = {file.digest: file.size for file in files if is_large(file)}

        def on_kept(error: str, has_copy: bool) -> None:
            answer = self._answer(ticket, keys, error, has_copy)
            if has_copy:
                self._not_on_disk.digests -= small
            if has_copy and adding is not None:
                adding.task = next(iter(self._unfinished(keys)), None)
                self._wait_for_copies(adding, large, answer)
            else:
                self._owner.emit(answer)

        self._replicas.keep(keys, on_kept, small, is_saved)

    def secure_changed(self, ticket: OnAcked, keys: list[str]) -> None:
        """Acknowledge a change to tasks once another comrade has it on disk."""

        def on_kept(error: str, has_copy: bool) -> None:
            self._owner.emit(self._answer(ticket, keys, error, has_copy))

        self._replicas.keep(keys, on_kept)

    def _unfinished(self, keys: Iterable[str]) -> list[Record]:
        records = filter(None, map(self._queue.records.live.get, keys))
        return [record for record in records if record.state in UNFINISHED]

    def _answer(
        self, ticket: OnAcked, keys: Sequence[str], error: str, has_copy: bool
    ) -> Acked:
        if error and not has_copy:
            return Acked(ticket, [], error)
        note = ""
        if error:
            note = "kept by other comrades, not on this disk: " + error
        elif not has_copy and self._replicas.stores_in_memory:
            note = ONLY_IN_MEMORY
        elif not has_copy and self._replicas.keepers():
            note = ONLY_HERE % "confirmed it in time"
        elif not has_copy and self._members.misses_a_comrade():
            note = ONLY_HERE % "is reachable"
        return Acked(ticket, keys, "", note)

    # --- waiting for large inputs -----------------------------------------------------

    def _wait_for_copies(
        self, adding: AddProgress, sizes: dict[str, int], answer: Acked
    ) -> None:
        adding.remaining = {
            digest: size
            for digest, size in sizes.items()
            if self._inputs.is_needed(digest) and not self.has_other_copy(digest)
        }
        if adding.remaining:
            adding.total_bytes = sum(adding.remaining.values())
            adding.deadline = self._owner.now + PATIENCE_S
            self._waiting[adding] = answer
        else:
            self._owner.emit(answer)

    @property
    def is_waiting(self) -> bool:
        """Whether any add waits for large inputs."""
        return bool(self._waiting)

    def on_sent(self, digest: str, size: int) -> None:
        """Count bytes that this node has sent as progress."""
        for adding in self._waiting:
            if digest in adding.remaining:
                adding.advance(digest, size, self._owner.now)

    def _on_holding(self, writer: str, digest: str, holding: Holding) -> None:
        for adding in self._waiting:
            if digest in adding.remaining and holding.presence is Presence.HERE:
                if self.has_other_copy(digest):
                    adding.finish(digest, self._owner.now)
                else:  # It is on a ghost or in memory now, and a disk is next.
                    adding.advance(digest, 0, self._owner.now)

    def _on_unneeded(self, digest: str) -> None:
        self._not_on_disk.digests.discard(digest)
        self._not_copied.digests.discard(digest)
        for adding in self._waiting:
            if digest in adding.remaining:
                adding.finish(digest, self._owner.now)

    def flush(self) -> None:
        """Answer the adds that are safe or make no progress; ask about the others."""
        owner = self._owner
        for adding, answer in list(self._waiting.items()):
            if self._is_going_to_ghost(adding):
                adding.deadline = owner.now + PATIENCE_S
            if adding.remaining and adding.task and self.lacks_room(adding.task):
                del self._waiting[adding]
                owner.emit(answer._replace(note=NO_ROOM_FOR_FILES))
            elif not adding.remaining or owner.is_due(adding.deadline):
                del self._waiting[adding]
                note = FILES_ONLY_HERE if adding.remaining else answer.note
                owner.emit(answer._replace(note=note))
        self._not_on_disk.ask()
        if self._not_copied.digests and self._has_peer_in_memory():
            self._not_copied.ask()

    def _has_peer_in_memory(self) -> bool:
        return not all(map(self._members.is_durable, self._members.links))

    def _is_going_to_ghost(self, adding: AddProgress) -> bool:
        # The relay may be sending it, and this process does not see those bytes.
        members = self._members
        return any(
            digest in adding.remaining
            and writer in members.present
            and members.is_ghost(writer)
            for writer, digest in self._inventory.incoming
        )

    # --- what would survive -----------------------------------------------------------

    def has_other_copy(self, digest: str, in_memory: bool = False) -> bool:
        """Return whether another comrade has a large content; see `is_safe`."""
        return self._is_copied(self._inventory.places(digest), in_memory)

    def _is_copied(self, places: Places, in_memory: bool = False) -> bool:
        members = self._members
        return any(
            writer != members.writer
            and writer in members.present
            and not members.is_ghost(writer)
            and (in_memory or members.is_durable(members.present[writer]))
            for writer in places.holders
        )

    def unsent_count(self, in_memory: bool = False) -> float:
        """Return how many tasks may lack a copy of a record or a small input."""
        unconfirmed = self._not_copied if in_memory else self._not_on_disk
        boxes = (box for box in self._replicas.keepers(in_memory) if box.was_equal)
        count = min((box.backlog for box in boxes), default=NEVER)
        return NEVER if unconfirmed.digests else count

    def uncopied_count(self, label: str) -> int:
        """Return how many tasks of a job may lack a copy of a large input."""
        inputs = self._inputs.jobs.get(label)
        return inputs.uncopied_uses(self._is_copied) if inputs else 0

    def is_safe(
        self, record: Record, in_memory: bool = False, counts_large: bool = True
    ) -> bool:
        """Return whether a task could finish, or has, if this machine were lost now.

        Only with `in_memory` do the copies of comrades without durable storage count.
        """
        if record.state not in UNFINISHED:
            return True
        if record.needs.data.unlisted_bytes or record.needs.keeper:
            return False
        synced = (box for box in self._replicas.keepers(in_memory) if box.was_equal)
        if all(box.lacks(record.key) for box in synced):
            return False
        unconfirmed = self._not_copied if in_memory else self._not_on_disk
        if any(file.digest in unconfirmed.digests for file in record.needs.files):
            return False
        large = self._inputs.large_of(record) if counts_large else ()
        return all(self.has_other_copy(file.digest, in_memory) for file in large)
