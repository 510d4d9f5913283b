"""How a run ended, as the process that ran it reports it. Pure (D6)."""

from __future__ import annotations

from typing import NamedTuple, Sequence

from records.record import NO_CONTENT, Content, File

LEASE_ENDED = "the allocation ended"  # the cause when a borrowed node must leave
CROWDED = "stored files had taken the disk space that it needed"  # why it is requeued
NO_MACHINE = "no machine can run it; "  # begins the cause of a task that is given up


class Ended(NamedTuple):
    """The end of a run. Most fields become the run's Detail, unless None."""

    run: str  # its key
    exit: int  # 0 to 255
    cause: str  # '', or for example 'signal KILL', or the cause that Kill gave
    at: float  # wall clock
    end: float  # wall clock
    took: float  # seconds
    out: Content = NO_CONTENT
    err: Content = NO_CONTENT
    left: Content | None = None  # the manifest of its results
    large: Sequence[File] | None = None  # the contents that this manifest refers to
    cpu: float | None = None  # seconds of processor time
    peak: int | None = None  # bytes of memory
    # For verdicts.py, which decides what they mean.
    lack: str = ""  # what the submitter has, the run called for, and this machine lacks
    difference: str = ""  # of this machine's software, which may explain a failure
