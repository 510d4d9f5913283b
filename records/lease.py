"""What a pilot, borrow and the comrade must agree on about a borrowed node."""

from __future__ import annotations

BORROWED = "borrowed"  # the tag of every pilot
JOB_TAG = "slurm-"  # followed by the job id
MARGIN_S_MIN, MARGIN_S_MAX = 10.0, 60.0  # a pilot stops this long before its limit
# Variables that change which jobs Slurm's commands list or cancel, or that make sbatch
# wait or submit several jobs. Others, such as SBATCH_ACCOUNT, stay in effect.
SLURM_PREFERENCES = (
    r"SQUEUE_|SCANCEL_|(SLURM|SBATCH)_CLUSTERS$|SBATCH_(ARRAY_INX|WAIT)$"
)


def session_of(writer: str) -> str:
    """Return the borrow that a pilot belongs to, which is also its lasting id."""
    return writer[8:]


def usable_s(allocated_s: float) -> float:
    """Return how much of an allocation's time is for tasks."""
    return allocated_s - min(max(allocated_s / 20, MARGIN_S_MIN), MARGIN_S_MAX)


def parse_time_left(text: str) -> int:
    """Read squeue's [[DAYS-]HOURS:]MINUTES:SECONDS, or raise ValueError."""
    days, _, rest = text.strip().rpartition("-")
    seconds = 0
    for part in rest.split(":"):
        seconds = 60 * seconds + int(part)
    return 86400 * int(days or 0) + seconds
