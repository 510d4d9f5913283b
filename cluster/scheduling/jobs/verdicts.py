"""What becomes of a run that has ended (D20). Pure (D6).

A run is *void* if it lacked something that a local bash would have had. It is handed
back, and runs again in a way that cannot fail for the same reason:

    a file                the task gets it, from the caller's machine
    a path outside        the job avoids that machine's own files
    a newer processor     the job avoids the programs that it used there
    the caller's machine  the task waits for it, unless it can do without a view
    a disk of the caller  the job waits for it (disk_rules.py)
    room for its files    the task goes where there is more, or gets a machine to itself
    what only home has    the job runs only there
    the directory's path  the job avoids copies at home
    a view                the job avoids that machine's views
    what no view can do   the same; after a view at home, the job runs directly

A void run fails instead if repeating it could do something twice: it was direct, it has
made a connection, or its task has --retries 0. So a run that has made a connection is
not void for lack of its caller, but waits (node/view/worker/view_keeper.py).

A failure on another machine is *suspect*. It does not count until the caller's machine
has *checked* it by running the task, or the leader has *upheld* it; see findings.py.

Nothing loops: each *blame* removes a machine or a way from the job, and a void run
without one counts as a refusal (scheduler.py).

A Python pool learns the blames of its tasks, and applies them to its later ones.
"""

from __future__ import annotations

from cluster.frames import Offer
from records.compat import NamedTuple
from records.ended import HALF_WRITTEN, TOO_OLD, Ended, Lack, Void
from records.features import is_older
from records.needs import Needs
from records.record import DISK, FILES, NO_EVIDENCE, Detail, Evidence
from records.submitter import Submitter
from records.ways import Way, asks_for_nodes_programs, obstacle_to_direct, way_of

ILLEGAL_INSTRUCTION = 128 + 4  # a shell's exit code after SIGILL
ROOM_BITS = 5  # A size is rounded up to so many digits, so that tasks share groups.
SUSPECT = "it ran on another machine"  # Evidence.sign

# Besides a node's lasting id, which stands for its own programs and files, these values
# can be blamed. python/leoronic/pool/remedies.py repeats those that a pool acts on.
INDIRECT = "any way but the direct one"
ELSEWHERE = "any machine but the caller's"
ANY_VIEW = "any view"
COPY_AT_HOME = "a copy on the caller's machine"


def runs_on(machine: str) -> str:
    """Return the blame for every way on the machine with a lasting id."""
    return "any run on " + machine


def full_view_on(machine: str) -> str:
    """Return the blame for the caller's programs on the machine with a lasting id."""
    return "a full view on " + machine


def views_on(machine: str) -> str:
    """Return the blame for all views on the machine with a lasting id."""
    return "a view on " + machine


class RunDecision(NamedTuple):
    """What becomes of a run that has ended here."""

    evidence: Evidence = NO_EVIDENCE
    is_repeated: bool = False  # It is handed back, and does not count as an attempt.
    cause: str = ""  # the cause of its failure, if it is void but not repeated
    exit: int = 0  # in that case, an exit code that replaces its own


def verdict_on(end: Ended, needs: Needs, offer: Offer, grant: Detail) -> RunDecision:
    """Return the verdict on a run."""
    submitter = needs.submitter
    void = end.void
    if submitter is None:
        return RunDecision(cause=void.what if void else "")
    machine = offer["lasting_id"]
    way = way_of(grant)
    if void is not None:
        evidence = _evidence_of(void, needs, submitter, machine, grant)
        cause = _why_final(end, void, needs, submitter, way, evidence.reason)
        if not cause:
            return RunDecision(evidence, is_repeated=True)
        code = ILLEGAL_INSTRUCTION if void.kind is Lack.PROCESSOR else 0
        # The job's other tasks need not fail alike, unless they can have no better way.
        is_spared = not (evidence.blame == INDIRECT and obstacle_to_direct(needs))
        blame = evidence.blame if is_spared and way is not Way.DIRECT else ""
        evidence = Evidence(void=evidence.reason, blame=blame)
        return RunDecision(evidence, cause=cause, exit=code)
    if submitter.is_pool:  # It is not run again as a check.
        is_too_old = is_older(offer["processor"].features, submitter.features)
        if end.exit != ILLEGAL_INSTRUCTION or not (way is Way.FULL or is_too_old):
            return RunDecision()
        why = TOO_OLD + "the script's packages"
        evidence = Evidence(void=why, blame=_programs_in(way, machine))
        return RunDecision(evidence, is_repeated=True)
    if not end.exit or submitter.is_at(machine, offer["site"]):
        return RunDecision()
    if why_unchecked(needs, submitter, bool(end.connected)):
        return RunDecision()
    return RunDecision(Evidence(sign=SUSPECT, blame=runs_on(machine)))


def why_unchecked(needs: Needs, submitter: Submitter, has_connected: bool) -> str:
    """Say why a failure on another machine counts as it is, or return ''."""
    if asks_for_nodes_programs(needs, submitter) or submitter.is_for_one_machine:
        return "the task asks for that machine's programs"
    if not submitter.may_repeat:
        return "it has --retries 0"
    return "it had connected to a server" if has_connected else ""


def _why_final(
    end: Ended, void: Void, needs: Needs, submitter: Submitter, way: Way, reason: str
) -> str:
    """Return the cause with which a void run fails, or '' if it is repeated."""
    kind = void.kind
    if kind in (Lack.VERSION, Lack.INPUT):
        return reason
    if way is Way.DIRECT:
        return reason + HALF_WRITTEN
    if kind is Lack.PATH:  # Its command has not started.
        return ""
    if kind in (Lack.DIRECT, Lack.REAL_PATH) and obstacle_to_direct(needs):
        return f"{reason}, and it cannot run directly: {obstacle_to_direct(needs)}"
    if end.connected:
        return f"{reason}, after it had connected to a server"
    is_stuck = kind is Lack.PROCESSOR or (kind is Lack.ROOM and not void.is_crowded)
    is_stranded = is_stuck and submitter.is_for_one_machine
    return reason if is_stranded or not submitter.may_repeat else ""


def _evidence_of(
    void: Void, needs: Needs, submitter: Submitter, machine: str, grant: Detail
) -> Evidence:
    """Return what the next run must have or avoid, so that it cannot lack the same."""
    kind, what, *_ = void
    way = way_of(grant)
    if kind is Lack.PATH:
        return Evidence(lack=what, blame=machine)
    if kind is Lack.PROCESSOR:
        return Evidence(void=TOO_OLD + what, blame=_programs_in(way, machine))
    if kind is Lack.FILE:
        return Evidence(void=f"it needs {what}, which was not sent", missed=what)
    if kind in (Lack.CALLER, Lack.CALLERS_FILE, Lack.CALLERS_PROGRAM):
        # Only a run that began without the caller is sure to have had the last trace.
        is_beyond = "trace" in grant and "caller" not in grant
        awaits = FILES if kind is Lack.CALLERS_FILE else ""
        return Evidence(void=what, beyond=is_beyond, awaits=awaits)
    if kind is Lack.DISK:
        return Evidence(void=what, awaits=DISK)
    if kind is Lack.ROOM:
        unit = 1 << max(void.room.bit_length() - ROOM_BITS, 0)
        room = -(-void.room // unit) * unit
        return Evidence(void=what, filled=machine, room=room, crowded=void.is_crowded)
    last_resort = ANY_VIEW if obstacle_to_direct(needs) else INDIRECT
    blames = {
        Lack.HOME: last_resort if machine == submitter.node else ELSEWHERE,
        Lack.NO_VIEW: last_resort if way is Way.LOCAL else views_on(machine),
        Lack.MOUNT: views_on(machine),
        Lack.REAL_PATH: COPY_AT_HOME,
        Lack.DIRECT: INDIRECT,
    }
    return Evidence(void=what, blame=blames.get(kind, ""))


def _programs_in(way: Way, machine: str) -> str:
    """Return the blame for the programs that a run has had on a machine."""
    return full_view_on(machine) if way is Way.FULL else machine
