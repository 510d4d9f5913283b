"""Effects: what a core asks its process to do. Pure (D6).

A core performs no I/O. Its `tick` returns these values, and the role (comrade.py,
ghost.py) or the simulator performs them. Each docstring names the method that reports
the outcome to the core.
"""

from __future__ import annotations

from typing import Callable, Mapping, Sequence, Union

from conditions import Condition
from records.compat import NamedTuple
from records.encoding import LazyText
from records.record import Record

Rows = Mapping[str, Union[str, LazyText]]  # a task's key -> its text; '' drops the row


class Send(NamedTuple):
    """Send a frame to a peer. BYE also ends the link."""

    peer: str
    kind: str
    fields: dict[str, object]


class Persist(NamedTuple):
    """Write the `str` of each row, and the meta, in one transaction: `on_written`."""

    number: int
    rows: Rows
    meta: Mapping[str, str]


class Check(NamedTuple):
    """Find out which conditions hold here, and what is free: `executor.on_found`."""

    conditions: Sequence[Condition]


class LookUp(NamedTuple):
    """Find out which requirements this machine meets: `lookups.on_looked_up`."""

    requirements: Sequence[str]


class Start(NamedTuple):
    """Run a task here: `executor.on_refused`, or `on_started` and `on_ended`.

    A run of a range waits for its turn, or else gets `on_unstarted`.
    """

    run: str
    record: Record
    attempt: int
    units: Mapping[str, Sequence[int]]  # its indices of each counted resource


class Kill(NamedTuple):
    """Stop a run, with TERM and after the grace period KILL: `executor.on_ended`.

    Without a grace period it is frozen and killed, so none of its handlers runs.
    """

    run: str
    cause: str
    grace_s: float


class Want(NamedTuple):
    """Get a content from any node, trying `peer` first.

    An input (`is_file`) is tried until it arrives: `local_contents.on_stored`. Anything
    else is a small output of a run on another node, and needs no report.
    """

    digest: str
    size: int
    peer: str
    is_file: bool
    may_wait: bool = False  # for others from that peer, to be fetched together


class Fetch(NamedTuple):
    """Copy a large content from one node, now and in one attempt.

    The source may itself still be receiving it. The outcome goes to
    `local_contents.on_stored` or `local_contents.on_fetch_failed`.
    """

    digest: str
    size: int
    source: str  # a node id
    is_spare: bool  # no run waits for it, so it must leave room on the disk
    is_direct: bool = False  # over a link of its own between two ghosts


class Abandon(NamedTuple):
    """Stop the Want or Fetch of a content that nothing needs any more."""

    digest: str
    is_stray: bool = (
        False  # Remove it if it has arrived; the store reports if it stays.
    )


class Bring(NamedTuple):
    """Deliver a run's results to this node or to one of its ghosts: `on_delivery`."""

    record: Record
    run: str
    node: str


class Acked(NamedTuple):
    """Answer a request: call `ticket` with this value.

    The tasks in `keys` are stored as D10 requires, unless `error` says why the request
    failed. `note` is a warning for the user, such as that there is only one copy.
    """

    ticket: Callable[[Acked], object]
    keys: Sequence[str]
    error: str
    note: str = ""
    is_id_taken: bool = False  # whether the error is that another task has an id


class Dial(NamedTuple):
    """Connect this ghost to a comrade: `on_link` or `choice.on_failed`."""

    address: str


class Push(NamedTuple):
    """Send small outputs in one frame, ahead of the records that name them."""

    peer: str
    digests: Sequence[str]


class Log(NamedTuple):
    """Write a line to the log."""

    text: str


class Stopped(NamedTuple):
    """End the process: every run is handed back and everything is on disk."""


Effect = Union[
    Abandon,
    Acked,
    Bring,
    Check,
    Dial,
    Fetch,
    Kill,
    Log,
    LookUp,
    Persist,
    Push,
    Send,
    Start,
    Stopped,
    Want,
]
OnAcked = Callable[[Acked], object]
