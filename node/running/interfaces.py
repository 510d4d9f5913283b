"""What sandbox.py needs from whoever handles a task's files (node/workspace/)."""

from __future__ import annotations

import os
from typing import Mapping, Sequence

from records.compat import NamedTuple, Protocol
from records.ended import Lack
from records.needs import File
from records.record import Record
from records.ways import Way

UNMOUNTED = "its view could not be mounted"


class ViewEntry(NamedTuple):
    """How a task's bash gets into its view; see node/view/entering.py."""

    source: str  # of that module
    server: int  # its pid
    scratch: str  # the directory in which the steps begin
    steps: list[list[str]]
    way: Way


class Witness(Protocol):
    """Learns what a run has lacked, and stops it."""

    lack: str
    parent_pid: int  # of the process that starts its bash

    def note(self, lack: str, kind: Lack = Lack.PROGRAM) -> None:
        """Record a lack, unless there is none or this is not the first."""


class Prepared(NamedTuple):
    """Where and how a task's bash starts."""

    directory: str  # absolute
    command: str
    stdin: str = os.devnull  # a path
    variables: Mapping[str, str | None] = {}  # laid over the node's; None removes one
    umask: int | None = None  # None for the node's
    executables: Mapping[str, str] = {}  # what it may run or load, with digests
    view: ViewEntry | None = None
    workspace: str = ""  # in a view: where the node sees the files of `directory`


class Collected(NamedTuple):
    """The files that a run has left. Contents are given by size and digest."""

    left: tuple[int, str] | None = None  # the result manifest
    large: Sequence[File] = ()  # the contents that it refers to
    small: Mapping[str, bytes] = {}  # by digest; these travel like small outputs
    failure: str = ""  # why results could not be kept: the task fails, and is not rerun


class RunWorkspace(Protocol):
    """The files of one run. Either `collect` or `discard` is called, once."""

    # These are known after `settle`.
    difference: str  # a sign that its view made it fail
    waited_s: float  # for the caller's files, at most
    is_untraced: bool  # see Detail
    is_covered: bool  # likewise

    async def prepare(self) -> Prepared:
        """Put the inputs in place. OSError and ValueError refuse the run.

        It may be interrupted with a ValueError where it waits.
        """

    def fetching_s(self) -> float:
        """Return how long it has waited for its caller's files and programs so far."""

    def drain(self) -> None:
        """Tell its witness about all files that the run has lacked so far."""

    async def settle(self, has_succeeded: bool, errors: str) -> None:
        """Finish that, once its processes are gone. `errors` is its stderr."""

    async def collect(self, wanted: bool, notes: Sequence[str]) -> Collected:
        """Keep wanted results, with notes for the user; then remove what was placed.

        Every process of the run is gone. After an exception the task is requeued.
        """

    def discard(self) -> None:
        """Stop preparing, and remove what was placed: the run never started."""


class Workspaces(Protocol):
    """The files of all runs of a node."""

    def open(self, run_key: str, record: Record, witness: Witness) -> RunWorkspace:
        """Return the workspace of a new run, without touching a disk."""

    def has_file(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_file."""

    def may_place(self, argument: str) -> bool:
        """In a thread: decide the condition worker:may_place."""

    def close(self, wait_s: float) -> None:
        """Remove what was placed for any run, waiting at most this long."""
