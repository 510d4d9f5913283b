"""Whether a machine is to blame for a streak of failures. Pure (D6).

Failing is quick, so a broken machine would use up a job before the others had done much
of it. But many jobs fail by nature, as grep does on a file without a match. A streak is
therefore compared only with the runs of the same job on another machine.
"""

from __future__ import annotations

from cluster.scheduling.capacity import JobOutcomes, Worker
from cluster.scheduling.waiting_groups import job_for_turns
from records.record import Record

STREAK, DOUBT_S = 5, 10.0  # after so many failures in a row: one task each 10 s
CHANCE_MAX = 1e-4  # A streak that is likelier than this is put down to the job.
RUNS_MAX = 200  # Beyond so many, earlier outcomes count half.
JOBS_MAX = 32  # that are remembered for one worker


def note_outcome(worker: Worker, record: Record, is_good: bool, now: float) -> None:
    """Count a run that has ended."""
    job = job_for_turns(record)
    good, bad, streak, _ = worker.outcomes.pop(job, JobOutcomes())
    if good + bad > RUNS_MAX:
        good = good / 2
        bad = bad / 2
    if is_good:
        worker.outcomes[job] = JobOutcomes(good + 1, bad + streak, 0, now)
    else:
        worker.outcomes[job] = JobOutcomes(good, bad, streak + 1, now)
    if len(worker.outcomes) > JOBS_MAX:
        del worker.outcomes[next(iter(worker.outcomes))]


def has_streak(worker: Worker, job: str) -> bool:
    """Return whether a worker's last runs of a job have all failed."""
    return job in worker.outcomes and worker.outcomes[job].streak >= STREAK


def does_better(other: Worker, worker: Worker, job: str, is_named: bool) -> bool:
    """Return whether another worker shows that a streak is not the job's own.

    Tasks without a name count as one job, although they may have nothing in common.
    """
    own = worker.outcomes[job]
    theirs = other.outcomes.get(job)
    if theirs is None:  # Its first run of the job will tell.
        is_doubtful = _is_running(other, job) or _was_to_blame(worker, other)
        return other.is_open and not own.good and is_doubtful
    # One that takes no tasks cannot show that the rest of the job fails everywhere.
    if not other.is_open and (own.good or not is_named):
        return False
    return _is_beyond_chance(own, theirs)


def _was_to_blame(worker: Worker, other: Worker) -> bool:
    """Return whether a worker has had no success since it alone failed another job."""
    for job, own in reversed(list(worker.outcomes.items())):
        if _is_beyond_chance(own, other.outcomes.get(job, JobOutcomes())):
            return True
        if own.good:
            break
    return False


def _is_beyond_chance(own: JobOutcomes, theirs: JobOutcomes) -> bool:
    if not (theirs.good and theirs.streak < STREAK <= own.streak):
        return False
    bad = own.bad + theirs.bad + theirs.streak
    return (bad / (bad + own.good + theirs.good)) ** own.streak < CHANCE_MAX


def may_try_again(worker: Worker, job: str, now: float) -> bool:
    """Return whether a worker that is held back is due for another task of a job."""
    is_due = now >= worker.outcomes[job].ended_at + DOUBT_S
    return is_due and not _is_running(worker, job)


def _is_running(worker: Worker, job: str) -> bool:
    return job in map(job_for_turns, worker.runs.values())
