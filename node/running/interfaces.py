"""What sandbox.py needs from whoever handles a task's files (node/workspace/)."""

from __future__ import annotations

import os
from typing import Mapping, Sequence

from records.compat import NamedTuple, Protocol
from records.needs import File
from records.record import Record


class Prepared(NamedTuple):
    """Where and how a task's bash starts."""

    directory: str  # absolute
    command: str
    stdin: str = os.devnull  # a path
    variables: Mapping[str, str | None] = {}  # laid over the node's; None removes one
    umask: int | None = None  # None for the node's
    executables: Mapping[
        str, str
    ] = {}  # files that it may run or load -> their digests


class Collected(NamedTuple):
    """The files that a run has left. Contents are given by size and digest."""

    left: tuple[int, str] | None = None  # the result manifest
    large: Sequence[File] = ()  # the contents that it refers to
    small: Mapping[str, bytes] = {}  # by digest; these travel like small outputs
    failure: str = ""  # why results could not be kept: the task fails, and is not rerun


class RunWorkspace(Protocol):
    """The files of one run. Either `collect` or `discard` is called, once."""

    async def prepare(self) -> Prepared:
        """Put the inputs in place. OSError and ValueError refuse the run.

        It may be interrupted with a ValueError where it waits.
        """

    async def collect(self, wanted: bool, notes: Sequence[str]) -> Collected:
        """Keep wanted results, with notes for the user; then remove what was placed.

        Every process of the run is gone. After an exception the task is requeued.
        """

    def discard(self) -> None:
        """Stop preparing, and remove what was placed: the run never started."""


class Workspaces(Protocol):
    """The files of all runs of a node."""

    def open(self, run_key: str, record: Record) -> RunWorkspace:
        """Return the workspace of a new run, without touching a disk."""

    def has_file(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_file."""

    def may_place(self, argument: str) -> bool:
        """In a thread: decide the condition worker:may_place."""

    def close(self, wait_s: float) -> None:
        """Remove what was placed for any run, waiting at most this long."""
