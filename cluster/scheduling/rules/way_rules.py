"""Whether a worker's way would give a task its local result (D20). Pure (D6).

Each function returns its objection, or ''. eligibility.py makes rules of them.
"""

from __future__ import annotations

from cluster.scheduling.jobs.verdicts import ELSEWHERE, INDIRECT
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_choice import CALLER_IS_AWAY, UNLISTED, lacked_by_copy
from records.record import FILES
from records.submitter import SIDE_BY_SIDE, Submitter
from records.ways import (
    Way,
    asks_for_nodes_programs,
    needs_callers_programs,
    obstacle_to_direct,
)


def why_home_only(pairing: Pairing) -> str:
    """Say why no machine but the caller's may run a task."""
    submitter = pairing.needs.submitter
    avoided = pairing.restrictions.avoided
    if submitter is None or submitter.home_only:
        return submitter.home_only if submitter else ""
    if avoided.isdisjoint((ELSEWHERE, INDIRECT)):
        return ""
    findings = pairing.context.verdicts.findings(pairing.record)
    found = findings.avoided if findings else {}
    finding = found.get(INDIRECT) or found.get(ELSEWHERE)
    return finding.void if finding else "it depends on what a direct run has done"


def barred_from_direct(pairing: Pairing) -> str:
    """Say why a task that only a direct run would serve cannot have one."""
    is_needed = INDIRECT in pairing.restrictions.avoided
    obstacle = obstacle_to_direct(pairing.needs) if is_needed else ""
    return obstacle and f"it cannot run directly: {obstacle}"


def awaits_direct_turn(pairing: Pairing) -> str:
    """Say what has to be over before a direct run starts."""
    record = pairing.record
    submitter = pairing.needs.submitter
    if submitter is None or pairing.choice.way is not Way.DIRECT:
        return ""
    earlier = pairing.context.chains.undelivered_before(record)
    if earlier is not None and earlier.may_arrive:
        return "it runs directly, and the results of earlier tasks have not arrived"
    if submitter.direct == SIDE_BY_SIDE or not record.label:
        return ""
    # A result that arrived during the run could overwrite what that has written.
    is_busy = pairing.context.jobs.is_changing_files(record.label)
    return "its job runs directly, one task at a time" if is_busy else ""


def lacks_earlier_result(pairing: Pairing) -> str:
    """Say why a direct run would never find the result of an earlier task."""
    if pairing.choice.way is not Way.DIRECT:
        return ""
    earlier = pairing.context.chains.undelivered_before(pairing.record)
    if earlier is None or earlier.may_arrive:
        return ""
    return (
        f"it has to run directly, but the results of {earlier.shown} have not arrived"
    )


def other_programs(pairing: Pairing) -> str:
    """Say that a task would lack its caller's programs."""
    submitter = pairing.remote_submitter
    adder = pairing.record.adder
    if submitter is None:
        return ""
    if submitter.is_open_ended and pairing.choice is CALLER_IS_AWAY:
        return f"it works for a script on {adder}"
    if pairing.restrictions.is_released or not pairing.uses_other_programs:
        return ""
    is_needed = needs_callers_programs(pairing.needs, submitter)
    return f"the job uses the programs of {adder}" if is_needed else ""


def unseen_files(pairing: Pairing) -> str:
    """Say which files a task would miss without notice.

    A pool's task notices by itself what it lacks, and an untrusted node has its own
    files. The worker looks for the other paths that a task spells out, since each task
    may have its own (node/software/job_setting.py).
    """
    submitter = pairing.needs.submitter
    if submitter is None or pairing.choice.way.has_callers_programs:
        return ""
    is_exempt = submitter.is_pool or not pairing.worker.is_trusted
    unseen = "" if is_exempt else _unseen(pairing, submitter)
    if not unseen:
        return ""
    if pairing.choice is CALLER_IS_AWAY:
        return f"it needs {unseen}, which only {pairing.record.adder} has"
    text = f"it needs {unseen}, which {pairing.choice.way.shown} does not show"
    if pairing.is_at_home:
        text += f", and it cannot run directly: {obstacle_to_direct(pairing.needs)}"
    return text


def _unseen(pairing: Pairing, submitter: Submitter) -> str:
    lacked = lacked_by_copy(submitter, pairing.restrictions)
    if pairing.is_at_home:
        return lacked
    if submitter.is_unlisted and pairing.choice.way is Way.PLAIN:
        return UNLISTED
    if asks_for_nodes_programs(
        pairing.needs, submitter
    ):  # And so for the node's paths.
        return ""
    if lacked and lacked != UNLISTED:
        return lacked
    if pairing.is_local:
        return ""
    if submitter.home and pairing.worker.meets.get(submitter.home) is False:
        return "your home directory"
    is_awaited = FILES in pairing.restrictions.awaits
    return "a file outside the directory" if is_awaited else ""
