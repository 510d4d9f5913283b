"""How a run ended, as its process reports it and as a record keeps it. Pure (D6)."""

from __future__ import annotations

from enum import Enum, auto
from typing import Sequence

from records.compat import NamedTuple
from records.needs import File
from records.record import AWAITS_DISK, NO_CONTENT, Content, Run

# Our own words for a run's `cause` and `why`, and for a task's `given_up` and
# `undelivered`. Records of all formats store them, so they must not change.
HANDED_BACK = "handed back"
DELETED = "deleted"  # Unlike other runs that are stopped, it ends and keeps its files.
LEASE_ENDED = "the allocation ended"  # the cause when a borrowed node must leave
TAKEN_BACK = "it was waiting for files, and an idle machine is sooner"
OUTRUN = "a second copy has finished first"
OUT_OF_MEMORY = "out of memory"
TOO_OLD = "its processor is too old for "  # is followed by a program
TIMED_OUT = "time-out"  # is followed by the limit
NO_MACHINE = "no machine can run it; "  # begins the cause of a task that is given up
HALTED = "cancelled by --halt"  # `given_up` of a task that is also deleted
HOME_IS_GONE = "the directory has been moved or removed"  # ends a delivery's error
HOME_IS_ABSENT = ", so the directory is absent"  # ends that of one which waits
WITHDRAWN = (
    "the run was cancelled, because "  # begins that of one which no longer waits
)


HALF_WRITTEN = "; it ran directly, so files may be half written"  # ends a cause
LEFT_WRITING = "it left a process that was still writing"  # begins a cause
OUT_OF_ROOM = "it has run out of room for files"
INPUT_CHANGED = "{} has changed or gone since the task was added"
RESULT_CHANGED = (
    "{} has changed or gone since its delivery, and no copy was kept "
    "(a larger LEORONIC_COPY_LIMIT keeps more)"
)


class CauseKind(Enum):
    """The stored causes on which a decision or a piece of advice depends."""

    HANDED_BACK = auto()
    LEASE_ENDED = auto()
    TAKEN_BACK = auto()
    OUT_OF_MEMORY = auto()
    TOO_OLD = auto()
    TIMED_OUT = auto()
    NO_MACHINE = auto()
    LEFT_WRITING = auto()
    HOME_IS_GONE = auto()
    OTHER = auto()


_BEGINNINGS = {
    HANDED_BACK: CauseKind.HANDED_BACK,
    LEASE_ENDED: CauseKind.LEASE_ENDED,
    TAKEN_BACK: CauseKind.TAKEN_BACK,
    OUT_OF_MEMORY: CauseKind.OUT_OF_MEMORY,
    TOO_OLD: CauseKind.TOO_OLD,
    TIMED_OUT: CauseKind.TIMED_OUT,
    NO_MACHINE: CauseKind.NO_MACHINE,
    LEFT_WRITING: CauseKind.LEFT_WRITING,
}
_OF_DESTINATION = (
    *(AWAITS_DISK, HOME_IS_GONE, "Permission denied", "Operation not permitted"),
    *("Read-only file system", "No space left", "uota exceeded", "Input/output error"),
    *("No such file or directory", "Stale file handle", "Too many open files"),
)


def classify(stored: str) -> CauseKind:
    """Return the kind of a cause in a record.

    Records have only the text, and no code. This is the one place that interprets it.
    """
    if stored.endswith((HOME_IS_GONE, HOME_IS_ABSENT)):
        return CauseKind.HOME_IS_GONE
    for beginning, kind in _BEGINNINGS.items():
        if stored.startswith(beginning):
            return kind
    return CauseKind.OTHER


def is_repairable(delivery_error: str) -> bool:
    """Return whether a delivery has failed because of its destination.

    Otherwise a part of the result was refused, and would be refused again; or its
    caller no longer expects it.
    """
    is_known = any(text in delivery_error for text in _OF_DESTINATION)
    return is_known and not delivery_error.startswith(WITHDRAWN)


def was_returned(run: Run, kind: CauseKind) -> bool:
    """Return whether a run was handed back for a cause of this kind."""
    return "why" in run.detail and classify(run.detail["why"]) is kind


class Lack(Enum):
    """What a run has lacked that a local bash would have had."""

    PROCESSOR = auto()  # one that is new enough for a program
    FILE = auto()  # one that was not sent, such as a dummy
    PATH = auto()  # a path in the command, outside its directory; known at the start
    CALLER = auto()  # an answer from the caller's machine
    # An answer from that machine about a data file outside the directory.
    CALLERS_FILE = auto()
    CALLERS_PROGRAM = auto()  # an answer from that machine about a part of a program
    HOME = auto()  # something that only a run on the caller's machine can have
    DIRECT = auto()  # something that only a run in the real directory there can have
    REAL_PATH = auto()  # the directory's own path, where a copy has shown another
    NO_VIEW = auto()  # something that cannot be done in a view
    MOUNT = auto()  # a view, which could not be mounted
    SERVER = auto()  # the view's server, which has ended
    VERSION = auto()  # a file as it was at the add; no further run could have it
    INPUT = auto()  # its caller's standard input, which was not sent
    ROOM = auto()  # room for its files
    DISK = auto()  # a disk of the caller's machine, which is away or full for now
    EFFECT = auto()  # an effect outside its results, which a sealed copy must not have


class Void(NamedTuple):
    """Why a run does not count."""

    kind: Lack
    what: str  # a program or a file; for the other kinds, a whole clause
    # Only for Lack.ROOM; see Evidence.
    room: int = 0
    is_crowded: bool = False


class MadeTrace(NamedTuple):
    """A trace that has all programs of a run that has ended; see traces.py."""

    task: str
    run: str
    base: Content | None  # the job's trace until then
    content: Content  # includes `base`, or is the same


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
    waited: float | None = None
    untraced: bool | None = None
    covered: bool | None = None
    whole: tuple[str, ...] | None = None
    connected: bool | None = None
    void: Void | None = None  # for verdicts.py, which decides what it means
