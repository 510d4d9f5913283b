"""The types that the rules of eligibility.py are built from. Pure (D6)."""

from __future__ import annotations

from typing import Callable, Iterable, Iterator, Sequence

from cluster.contents.demand import InputDemand
from cluster.contents.disk_demand import DiskDemand
from cluster.contents.inheritance import Chains
from cluster.contents.inventory import Inventory
from cluster.contents.traces import Traces
from cluster.scheduling.capacity import Worker
from cluster.scheduling.jobs.findings import Verdicts
from cluster.scheduling.jobs.job_index import JobIndex
from cluster.scheduling.jobs.peaks import Peaks
from cluster.scheduling.jobs.speeds import Speeds
from cluster.scheduling.rules.preferring import Preferences
from cluster.scheduling.rules.way_choice import NO_VIEWS, choose_way
from cluster.scheduling.waiting_groups import WaitingGroups
from records.compat import NamedTuple, Protocol
from records.needs import File
from records.record import Content, Record
from records.ways import Way, needs_callers_programs

DISK_MARGIN_BYTES = 16 << 20  # A node's store leaves nearly as much to its database.


class RuleContext(Protocol):
    """What the rules need to know beyond one task and one worker.

    Scheduler implements this. Declare here any attribute of it that a rule needs.
    """

    chains: Chains
    disks: DiskDemand
    inputs: InputDemand
    inventory: Inventory
    jobs: JobIndex
    groups: WaitingGroups
    peaks: Peaks
    preferences: Preferences
    speeds: Speeds
    traces: Traces
    verdicts: Verdicts
    workers: dict[str, Worker]

    def caller_of(self, record: Record) -> Worker | None:
        """Return a task's submitter, if it is connected."""

    def trace_of(self, record: Record) -> Content | None:
        """Return the trace of a task's job, if a connected node has it."""

    def held_s(self, record: Record) -> float | None:
        """Return how long --at still holds a task back; None if it does not."""

    def heir_of_units(self, worker: Worker, now: float) -> Record | None:
        """Return the task for which a worker's counted resources are kept."""

    def most_memory_for(self, record: Record) -> int:
        """Return the memory of the largest permanent worker that could run a task."""

    def is_failing(self, worker: Worker, record: Record) -> bool:
        """Return whether a worker keeps failing a job that succeeds elsewhere."""

    def should_try_another(self, worker: Worker, record: Record, now: float) -> bool:
        """Return whether a task failed on a worker, and waits for a different one."""

    def is_available(self, digest: str) -> bool:
        """Return whether a node that is present has a large content."""

    def is_outpaced(self, pairing: Pairing) -> bool:
        """Return whether a job ends sooner if a worker does not start a task now."""


def likeness_of(record: Record) -> object:
    """Return a key that is equal for waiting tasks which the rules treat alike."""
    if record.runs or record.origin or not record.group_shape:
        return record.key
    return id(record.group_shape), record.label or record.key, record.needs.disk >> 20


class Pairing:
    """A task and a worker that might run it: the argument of every rule."""

    __slots__ = (
        *("context", "worker", "record", "now", "needs"),
        *("restrictions", "remote_submitter", "choice"),
    )

    def __init__(
        self, context: RuleContext, worker: Worker, record: Record, now: float
    ):
        self.context = context
        self.worker = worker
        self.record = record
        self.now = now
        self.needs = record.needs
        self.restrictions = context.verdicts.restrictions(record)
        # The task's submitter, unless this worker is the submitter's own node.
        self.remote_submitter = None if self.is_at_home else record.needs.submitter
        self.choice = NO_VIEWS
        if self.needs.submitter is not None:
            is_served = context.caller_of(record) is not None or (
                not self.restrictions.is_beyond_trace
                and context.trace_of(record) is not None
            )
            self.choice = choose_way(worker, self.needs, self.restrictions, is_served)

    @property
    def uses_other_programs(self) -> bool:
        """Whether the task would have other programs than its submitter's."""
        submitter = self.remote_submitter
        if submitter is None or self.choice.way.has_callers_programs:
            return False
        return not (self.is_local and needs_callers_programs(self.needs, submitter))

    @property
    def is_local(self) -> bool:
        """Whether the worker sees the same files as the node that added the task."""
        submitter = self.needs.submitter
        worker = self.worker
        return submitter is not None and submitter.is_at(worker.lasting_id, worker.site)

    @property
    def is_at_home(self) -> bool:
        """Whether the worker is the node that added the task."""
        return self.needs.is_from(self.worker.lasting_id)

    @property
    def disk(self) -> int:
        """The bytes that must be free on the worker, once it has the inputs."""
        if self.choice.way is Way.DIRECT:
            return self.needs.storage
        has_view = self.choice.way is not Way.PLAIN
        return self.needs.disk_on(self.worker.lasting_id, has_view)

    @property
    def whole_inputs(self) -> Sequence[File]:
        """The large inputs that the worker must have. It reads any others in parts."""
        files = self.context.inputs.large_of(self.record)
        if not self.needs.data.divisible or self.choice.way is Way.PLAIN:
            return files
        if self.is_at_home or self.context.caller_of(self.record) is None:
            return files
        return [file for file in files if not self._is_read_in_parts(file)]

    def _is_read_in_parts(self, file: File) -> bool:
        data = self.needs.data
        context = self.context
        worker = self.worker
        if file.digest not in data.divisible:
            return False
        if data.is_large and not context.inputs.is_mostly_read.get(file.digest):
            return True
        is_copied = worker.writer in context.inventory.places(file.digest).all
        return not is_copied and 2 * file.size + DISK_MARGIN_BYTES > worker.free_disk

    def first_against(self, rules: Iterable[Rule]) -> Rule | None:
        """Return the first of the given rules that forbids this pairing."""
        for rule in rules:
            if rule.forbids(self):
                return rule
        return None

    def passes(self, rules: Iterable[Rule]) -> bool:
        """Return whether none of the given rules forbids this pairing."""
        return self.first_against(rules) is None

    def objections(self, rules: Iterable[Rule]) -> Iterator[str]:
        """Yield the messages of those of the given rules that forbid this pairing."""
        for rule in rules:
            if rule.forbids(self):
                yield from rule.explain(self)


Test = Callable[[Pairing], object]  # only the truth of its result counts


def _always(pairing: Pairing) -> bool:
    return True


class Rule(NamedTuple):
    """One reason why a task may not run on a worker."""

    forbids: Test
    message: str | Callable[[Pairing], str | list[str]]
    # Whether a rule that forbids this task also forbids all others in its group.
    covers_group: Test = _always
    # Whether it also forbids the other tasks of the same job in that group.
    covers_job: bool = False
    # How `borrow` describes such tasks, as in "3 tasks needing ..."; {} is the message.
    for_borrow: str = "held back: {}"

    @property
    def is_for_whole_group(self) -> bool:
        """Whether it always treats the tasks of a group alike."""
        return self.covers_group is _always

    def explain(self, pairing: Pairing) -> list[str]:
        """Return the messages for a pairing that it forbids."""
        text = self.message if isinstance(self.message, str) else self.message(pairing)
        return [text] if isinstance(text, str) else text
