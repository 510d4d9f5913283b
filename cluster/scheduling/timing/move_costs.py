"""What it costs to move a task away from its caller's machine. Pure (D6).

Processor times are for a pace of 1 (speeds.py). They are rough: one figure stands for
programs as different as those that tests/bench/views.py measures.
"""

from __future__ import annotations

from typing import Sequence

from cluster.scheduling.capacity import Worker
from cluster.scheduling.rules.pairing import Pairing
from records.compat import NamedTuple
from records.needs import File
from records.record import SMALL_BYTES
from records.submitter import Submitter
from records.ways import Way

USUAL_BYTES_S = 11.5e6  # 100 Mbit/s, for a link that has not been timed
TRIP_S_MIN = 0.002  # through two busy nodes
BYTE_S = 15e-9  # of processor time at each end, for a byte that travels
PACKED_BYTE_S = 5e-8  # at a worker, to expand a byte of programs and show it to a task


class StepCost(NamedTuple):
    """What one step takes of a link, and of the worker's processor."""

    size: float = 0.0
    round_trips: int = 0
    processor_s: float = 0.0


GRANT = StepCost(round_trips=2)
VIEW = StepCost(round_trips=4, processor_s=0.25)  # starting its server
SAME_PROGRAMS = StepCost(round_trips=40, processor_s=0.1)  # They are only compared.
UNKNOWN_PROGRAMS = StepCost(10e6, 30, 1.3)  # with its part in packing them


def is_beside(worker: Worker, caller: Worker) -> bool:
    """Return whether a worker is on the caller's own machine."""
    return worker is caller or bool(worker.site and worker.site == caller.site)


def is_alike(worker: Worker, submitter: Submitter) -> bool:
    """Return whether a worker's programs are the same files as a caller's."""
    has_builds = all(map(worker.meets.get, submitter.likeness))
    return has_builds and worker.system == submitter.system


def lacks_programs(pairing: Pairing) -> bool:
    """Return whether the caller's programs would have to travel."""
    submitter = pairing.remote_submitter
    worker = pairing.worker
    if submitter is None or pairing.choice.way is not Way.FULL:
        return False
    return not is_alike(worker, submitter)


def absent_packs(pairing: Pairing) -> list[File]:
    """Return the large packs of a job's programs that a worker would have to fetch."""
    context = pairing.context
    writer = pairing.worker.writer
    return [
        File("", digest, size, 0)
        for size, digest in context.traces.packs_of(pairing.record)
        if size > SMALL_BYTES and not context.inventory.has(writer, digest)
        if context.is_available(digest) and lacks_programs(pairing)
    ]


def input_bytes(pairing: Pairing, files: Sequence[File]) -> int:
    """Return how much of some inputs has yet to travel to a worker."""
    inventory = pairing.context.inventory
    writer = pairing.worker.writer
    absent = (file for file in files if not inventory.has(writer, file.digest))
    return sum([inventory.travel(file, writer).size for file in absent])


def divided_bytes(pairing: Pairing) -> int:
    """Return the bytes yet to travel of the inputs that a task reads in parts."""
    if not pairing.needs.data.divisible:
        return 0
    files = set(pairing.context.inputs.large_of(pairing.record))
    return input_bytes(pairing, list(files.difference(pairing.whole_inputs)))


def transfer(size: float) -> StepCost:
    """Return the cost of an input or of a result."""
    return StepCost(size, 0, size * BYTE_S)


def cold_start(pairing: Pairing, has_run_command: bool) -> list[StepCost]:
    """Return what a worker's first task of a job costs more than a later one."""
    if pairing.choice.way is not Way.FULL:
        return [] if pairing.choice.way is Way.PLAIN else [VIEW]
    if not lacks_programs(pairing):
        return [VIEW, SAME_PROGRAMS]
    context = pairing.context
    packs = (
        File("", digest, size, 0)
        for size, digest in context.traces.packs_of(pairing.record)
    )
    packed = sum([context.inventory.travel(pack).size for pack in packs])
    if not packed:
        return [VIEW, SAME_PROGRAMS if has_run_command else UNKNOWN_PROGRAMS]
    absent = 0 if has_run_command else input_bytes(pairing, absent_packs(pairing))
    return [VIEW, transfer(absent), StepCost(processor_s=packed * PACKED_BYTE_S)]


def duration_s(
    costs: Sequence[StepCost], worker: Worker, caller: Worker, pace: float
) -> float:
    """Return how long steps take. A worker's processor works while bytes arrive."""
    bytes_s = caller.rates.get(worker.node_id, USUAL_BYTES_S)
    trip_s = max(worker.round_trip_s, caller.round_trip_s, TRIP_S_MIN)
    return sum(
        [
            max(size / bytes_s, processor_s * pace) + round_trips * trip_s
            for size, round_trips, processor_s in costs
        ]
    )
