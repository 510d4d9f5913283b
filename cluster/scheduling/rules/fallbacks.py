"""Whether a task may run without a full view (D20). Pure (D6).

A weaker way is allowed only where a miss would be noticed. Stubs notice a missing
program, and dummies a file that was not sent. Nothing would notice these:

- that `..` or `~` is another folder;
- that a file is absent from a directory which is too large for dummies;
- that a job has changed programs halfway, because its caller was switched off.

A task that uses a server at localhost runs on no other machine in any way.

The worker itself looks for the other paths that a task spells out, since each task may
have its own (node/software/job_setting.py). These rules do not apply on an untrusted
node, which never has a view, nor to a task that monitors itself and so sees every miss.
But an open-ended task is of no use without its caller, so it waits for its view.

Each function returns its objection, or ''. eligibility.py makes rules of them.
"""

from __future__ import annotations

from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_choice import CALLER_IS_AWAY, choose_way
from records.record import FILES, PROGRAMS
from records.submitter import Submitter
from records.ways import Way, asks_for_nodes_programs

UNLISTED = "the whole directory"


def _submitter_at_risk(pairing: Pairing) -> Submitter | None:
    submitter = pairing.needs.submitter
    if submitter is None or pairing.choice.way.has_callers_programs:
        return None
    # A pool's task notices by itself what it lacks.
    is_exempt = not pairing.worker.is_trusted or submitter.is_pool
    return None if is_exempt and not submitter.lacks_neighbours else submitter


def unseen_files(pairing: Pairing) -> str:
    """Say which files, or which server, a task would miss without notice."""
    remote_submitter = pairing.remote_submitter
    worker = pairing.worker
    if (
        remote_submitter
        and remote_submitter.home_only
        and not (worker.site and worker.site == remote_submitter.site)
    ):
        return f"only {pairing.record.adder} may run it: {remote_submitter.home_only}"
    submitter = _submitter_at_risk(pairing)
    unseen = _unseen(pairing, submitter) if submitter else ""
    if not unseen:
        return ""
    if pairing.choice is CALLER_IS_AWAY:
        return f"it needs {unseen}, which only {pairing.record.adder} has"
    return f"it needs {unseen}, which {pairing.choice.way.shown} does not show"


def _unseen(pairing: Pairing, submitter: Submitter) -> str:
    worker = pairing.worker
    choice = pairing.choice
    if submitter.lacks_neighbours:
        return "your compiler with its headers"
    is_unlisted = submitter.is_unlisted and choice.way is Way.PLAIN
    if asks_for_nodes_programs(pairing.needs, submitter):
        return UNLISTED if is_unlisted and choice is CALLER_IS_AWAY else ""
    if pairing.is_at_home and not submitter.needs_view:
        return ""
    if submitter.above or is_unlisted:
        return submitter.above or UNLISTED
    if pairing.is_at_home or (worker.site and worker.site == submitter.site):
        return ""
    if submitter.home and worker.meets.get(submitter.home) is False:
        return "your home directory"
    return (
        "a file outside the directory" if FILES in pairing.restrictions.awaits else ""
    )


def other_programs(pairing: Pairing) -> str:
    """Say that a task waits for the programs with which its job has begun."""
    if pairing.remote_submitter and pairing.remote_submitter.is_open_ended:
        is_cut_off = pairing.choice is CALLER_IS_AWAY
        return f"it works for a script on {pairing.record.adder}" if is_cut_off else ""
    submitter = _submitter_at_risk(pairing)
    record = pairing.record
    if submitter is None or pairing.context.caller_of(record) is not None:
        return ""
    if pairing.restrictions.is_released or asks_for_nodes_programs(
        pairing.needs, submitter
    ):
        return ""
    if PROGRAMS in pairing.restrictions.awaits or _would_change(pairing, submitter):
        return f"the job uses the programs of {record.adder}"
    return ""


def _would_change(pairing: Pairing, submitter: Submitter) -> bool:
    worker = pairing.worker
    used = pairing.context.programs.used_by(pairing.record)
    if not used.has_callers or (worker.site and worker.site == submitter.site):
        return False
    if worker.name in used.nodes:  # It has a share of the job with its own in any case.
        usual = choose_way(worker, pairing.needs, pairing.restrictions)
        if not usual.way.has_callers_programs:
            return False
    likeness = submitter.likeness
    is_alike = worker.system == submitter.system and all(
        map(worker.meets.get, likeness)
    )
    return bool(likeness) and not is_alike
