"""What sandbox.py needs from the way in which a run gets its files (node/runs/)."""

from __future__ import annotations

import os
from typing import Awaitable, Callable, Collection, Container, Mapping, Sequence

from records.compat import NamedTuple, Protocol
from records.ended import Lack, Void
from records.needs import File
from records.record import Record
from records.ways import Way

UNMOUNTED = "its view could not be mounted"


class GrantedRun(NamedTuple):
    """A run that this node is to carry out."""

    key: str
    record: Record


class Undoing(NamedTuple):
    """How a slot takes a task's writes out of a view; see node/view/writes/."""

    source: str  # the text of undoing.py in that folder
    upper: str
    lowers: list[str]  # the highest first
    others: list[str]  # folders that must stay as they are, such as the root's layer
    denials: str  # a file that grows whenever the server denies something


class Sealing(NamedTuple):
    """How a slot seals a copy; see node/view/seal/."""

    modules: list[tuple[str, str]]  # names and sources
    plan: str  # a SealPlan, as JSON


class CallQuestion(NamedTuple):
    """A held system call of a task; see node/kernel/question_filter.py."""

    kind: str
    pid: int
    words: Sequence[str]
    since_ns: int  # when its batch began, by the wall clock
    answer: Callable[[int | None], None]  # takes an error number, 0, or None to hold it
    on_connected: Callable[[], None]  # notes that its run uses a server


class RunObserver(Protocol):
    """Judges what a run's parent process reports; see node/runs/questions.py."""

    def take(self, question: CallQuestion) -> None:
        """Answer a question."""

    def on_opened(self, paths: Sequence[str]) -> None:
        """Learn of files that the run has opened, by the caller's absolute paths."""


class SlotBinding(NamedTuple):
    """What a slot can never undo once it has entered a view, or got a filter."""

    server: int = 0  # the pid of the view server whose user namespace it has joined
    filter: str = ""  # the name of its module
    is_sealed: bool = False  # A sealed slot is not used again.


UNBOUND = SlotBinding()


class ViewEntry(NamedTuple):
    """How a task's bash gets into its view; see node/kernel/namespaces.py."""

    sources: list[tuple[str, str]]  # by name: namespaces, and the filter's
    server: int  # the pid of the view's server
    scratch: str  # the directory in which the steps begin
    steps: list[list[str]]
    overlays: list[str]  # their final mount points; empty if it gets no filter
    watched: list[str]  # the folders in which it is noticed that a file is opened
    way: Way
    undoing: Undoing  # used if further tasks follow
    sealing: Sealing | None = None


class LackRecorder(Protocol):
    """Learns what the last run of a batch has lacked, and stops it."""

    void: Void | None
    parent_pid: int | None  # of the process that starts its bash, while it has one

    def note(self, what: str, kind: Lack) -> None:
        """Record the first lack of a run. An empty `what` is ignored."""

    def must_wait(self) -> bool:
        """Return whether the run is to wait for an absent caller, and not be void.

        That is so if it has used a server, and so could not be repeated.
        """


class PreparedRun(NamedTuple):
    """Where and how a task's bash starts."""

    directory: str  # absolute
    command: str
    stdin: str | int = os.devnull  # a path, or a descriptor that its way keeps open
    variables: Mapping[str, str | None] = {}  # laid over the node's; None removes one
    umask: int | None = None  # None for the node's
    view: ViewEntry | None = None
    followers: Sequence[str] = ()  # the commands of the next runs, to start likewise
    # For it and for each follower: the files of which it is noticed if they are read.
    inputs: Sequence[list[str]] = ()
    tools: Container[str] = ()  # programs that followers may start without a bash
    is_direct: bool = False  # It writes straight to its caller's files.
    stray_path: str = ""  # It is void if it prints this name of its workspace.
    copy_filter: Sequence[tuple[str, str]] = ()  # its modules, for a run without a view
    observer: RunObserver | None = None
    is_result: Callable[[str], bool] | None = None  # for a path as the task sees it
    # Waits until the recorder knows of the lacks that `RunWay.drain` cannot see.
    catch_up: Callable[[], Awaitable[None]] | None = None

    @property
    def binding(self) -> SlotBinding:
        """The binding that a slot has once it has started this run."""
        view = self.view
        if view is None:
            return SlotBinding(
                filter=self.copy_filter[-1][0] if self.copy_filter else ""
            )
        name = view.sources[-1][0] if view.overlays else ""
        return SlotBinding(view.server, name, view.sealing is not None)


AS_GIVEN = -1, -1  # in place of a size and a time, for a file that has only grown


class WriteReport(NamedTuple):
    """How a run has written some files, by absolute path; see write_log.py."""

    # Each with its size and time before the first append; None if it was absent.
    appended: Mapping[str, tuple[int, int] | None] = {}
    updated: Collection[str] = ()


class FinishedRun(NamedTuple):
    """A run whose processes are gone."""

    key: str
    record: Record
    has_succeeded: bool
    has_errors: bool  # It has printed to stderr.
    at: float  # its start, by the wall clock
    took_s: float
    is_wanted: bool  # Its results count, unless it turns out to be void.
    notes: Sequence[str] = ()  # for the user, to go with its results
    unrenamed: str = ""  # a path that its view has refused to rename
    unlinked: str = ""  # a path at which it has refused a hard link
    sign: str = ""  # another limit of its view, which would explain a failure
    may_lack_a_rename: bool = False  # because a signal has interrupted one
    writes: WriteReport | None = None  # None if no filter has observed it
    # For some of its inputs, by absolute path: whether it has read them before writing.
    reads: Mapping[str, bool] = {}
    was_stopped: bool = False  # It has not ended by itself.
    has_lacked_room: bool = False  # The disk of the workspaces was full, so it is void.
    is_last: bool = True  # of its batch; its writes are still where it made them
    folder: str = ""  # otherwise: where they are in the scratch directory, if any
    # About the free bytes at its end. If it has freed that many, the disk was full.
    now_free: Container[int] = ()

    @property
    def is_doubtful(self) -> bool:
        """Whether it has failed or printed to stderr, as it would on a full disk."""
        return self.has_errors or not self.has_succeeded


class CollectedRun(NamedTuple):
    """The stored results of a finished run, and what its way has found out about it.

    Contents are given by size and digest.
    """

    left: tuple[int, str] | None = None  # the result manifest
    large: Sequence[File] = ()  # the contents that it refers to
    small: Mapping[str, bytes] = {}  # by digest; these travel like small outputs
    failure: str = ""  # why results could not be kept: the task fails, and is not rerun
    void: Void | None = None
    waited_s: float = 0.0  # for the caller's files, at most
    is_untraced: bool = False  # see Detail
    is_covered: bool = False  # see Detail
    whole: tuple[str, ...] | None = None  # see Detail
    remarks: Sequence[str] = ()  # for its stderr, since no delivery would tell of them
    removed_bytes: int | None = None  # the size of the files that it removes, if any


class RunWay(Protocol):
    """Supplies the files of one batch, and collects its results.

    The batch is a run and the `followers` that `prepare` names.
    """

    async def prepare(self) -> PreparedRun:
        """Put the inputs in place. OSError and ValueError refuse the first run.

        It may be interrupted with a ValueError where it waits.
        """

    def fetching_s(self) -> float:
        """Return how long it has waited for its caller's files and programs so far."""

    def drain(self) -> None:
        """Tell its recorder about all files that the run has lacked so far."""

    async def collect(self, runs: Sequence[FinishedRun]) -> Sequence[CollectedRun]:
        """Keep the wanted results of some runs; after the last, remove what was placed.

        After an exception their tasks are requeued.
        """

    def discard(self) -> None:
        """Stop preparing, and remove what was placed: there will be no last run."""


class Workspaces(Protocol):
    """Manages the files of all runs of a node, and opens a RunWay for each batch."""

    def open(self, runs: Sequence[GrantedRun], recorder: LackRecorder) -> RunWay:
        """Return the way for the first of some runs, without touching a disk."""

    def has_file(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_file."""

    def may_place(self, argument: str) -> bool:
        """In a thread: decide the condition worker:may_place."""

    def close(self, wait_s: float) -> None:
        """Remove what was placed for any run, waiting at most this long."""
