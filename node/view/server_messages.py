"""The messages between a node and its view's server. This module has only types.

Each message is a JSON object, framed by view_frames.py. Tuples arrive as lists.

A *request* gets one answer. ViewProcess.ask adds an `id` to the request, and the server
copies it into the answer, so the types leave it out. An *announcement* gets no answer.

    request   answer
    begin     BeginAnswer or ErrorAnswer
    lend      EmptyAnswer
    end       EndAnswer
    trace     TraceGapsAnswer, TraceCostAnswer, TraceStepAnswer or ErrorAnswer
    ping      EmptyAnswer

Both processes run the same version on one machine, so neither checks the form of a
message. What comes from another node has the type `object` or `Head`, and is parsed.

`job` is always the key under which the server keeps a job's mirrors; ViewSession.begin
makes it. Import this module only under TYPE_CHECKING, since it would cost memory.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Mapping, Sequence, Union

from node.view.view_frames import Head
from records.compat import TypedDict

if TYPE_CHECKING:
    # With `final`, mypy can tell the members of a union apart by `"key" in message`.
    from typing import Literal, final  # novm

    # These keys cannot be written in a class body.
    _InParts = TypedDict("_InParts", {"in parts": Sequence[str]})
    _InTrace = TypedDict("_InTrace", {"in": Union[str, None]})
else:
    _InParts = _InTrace = TypedDict

    def final(cls):
        """Return the class unchanged. Python 3.7 lacks typing.final."""
        return cls


# --- requests of the node, and their answers ------------------------------------------


@final
class ErrorAnswer(TypedDict):
    """Says why a `begin` or a `trace` has failed."""

    error: str


class EmptyAnswer(TypedDict):
    """Says only that the server has handled a request."""


class BeginRequest(TypedDict):
    """Asks the server to show a job's files to a run, until a LeaveAnnouncement."""

    do: Literal["begin"]  # novm
    job: str
    index: str  # the path of the job's stored DirectoryIndex
    changes: Mapping[str, object]  # earlier results by path: a FileRow, or None if gone
    trace: str  # the path of the grant's trace, or ''
    is_full: bool  # The caller's whole machine is shown, not only the directory.
    is_local: bool  # The caller's files can be read directly.
    is_at_home: bool  # This node is the caller itself.
    since: int  # see Requester.since_ns
    salt: int  # see FileRow
    has_label: bool
    series: str  # see records/series.py
    may_gain_rights: bool  # The task may start set-id programs; see privileged.py.


@final
class BeginAnswer(TypedDict):
    """Says how to mount a run's view. Paths are in the server's mount namespace."""

    waited: float  # the seconds for which the server has waited for the caller so far
    steps: Sequence[Sequence[str]]  # see MountPlan
    directory: str  # where the mirror of the job's directory is mounted
    machine: str  # where the mirror of the caller's machine is mounted, or ''
    denials: str  # a file that grows by one byte with each denial; see undoing.py
    # Folders with used files. The kernel has those cached, so a run must watch them.
    watched: Sequence[str]


class LendRequest(TypedDict):
    """Tells the server where to read the bytes of lent inputs; see lending.py."""

    do: Literal["lend"]  # novm
    job: str
    # By the input's path: a stored file and an offset, or a digest and AT_CALLER.
    at: Mapping[str, tuple[str, int]]


class EndRequest(_InParts):
    """Reports that runs have ended. All their denials precede the answer.

    "in parts" has the paths of the inputs that the runs have read from the caller.
    """

    do: Literal["end"]  # novm
    job: str
    usage: Sequence[object] | None  # after a success, the Usage to report pages for


class EndAnswer(_InTrace):
    """Says what a job's runs have used so far.

    "in" is the path of the trace to which `gaps` refers, or None if there is none.
    """

    waited: float  # as in BeginAnswer
    whole: Mapping[str, str]  # the inputs that are worth a copy: path -> version key
    gaps: tuple[bool, bool]  # see TraceGaps
    has_read_data: bool  # whether or not the trace has that data


class TraceRequest(TypedDict):
    """Asks the server to take one step towards a job's trace; see tracing.py."""

    do: Literal["trace"]  # novm
    path: str  # where to write the new trace; '' asks only for the gaps
    budget: int  # the most bytes that a trace may fetch, unless it has begun
    job: str
    directory: str  # from the BeginAnswer; it differs if the mirrors were replaced
    trace: str | None  # the path of the trace to extend


@final
class TraceGapsAnswer(TypedDict):
    """Says what the existing trace lacks, when no new one is being made."""

    gaps: tuple[bool, bool]  # see TraceGaps


@final
class TraceCostAnswer(TypedDict):
    """Says that a trace has not begun, and which budget it needs."""

    needs: int


@final
class TraceStepAnswer(TypedDict):
    """Says whether the new trace is complete, or needs another TraceRequest."""

    is_written: bool


class PingRequest(TypedDict):
    """Checks that the server is not frozen. Any message from it proves that."""

    do: Literal["ping"]  # novm
    id: int  # one that no other request has, since nothing awaits the answer


# --- announcements of the node --------------------------------------------------------


class LeaveAnnouncement(TypedDict):
    """Undoes a BeginRequest, which may have served several runs in a row."""

    do: Literal["leave"]  # novm
    job: str


class UntraceAnnouncement(TypedDict):
    """Abandons the trace that is being made for a job, if there is one."""

    do: Literal["untrace"]  # novm
    job: str


class PackAnnouncement(TypedDict):
    """Names a stored pack from which the server may read pages."""

    do: Literal["pack"]  # novm
    path: str


class TableAnnouncement(TypedDict):
    """Carries, as its body, the table of a pack that this node has not fetched.

    The machine may have that pack's pages in its own files.
    """

    do: Literal["table"]  # novm


class ExpectAnnouncement(TypedDict):
    """Names the folders that a job will probably look into, to be listed early."""

    do: Literal["expect"]  # novm
    folders: Sequence[object]  # absolute paths, as the caller has sent them
    exact: bool  # The job's packs were recorded in a view, and need no refining.
    job: str
    usage: str  # Usage.key


# --- announcements of the server ------------------------------------------------------


class ReadyAnnouncement(TypedDict):
    """Is the server's first message, and says whether it can mount views."""

    ready: str  # '' if it can, or else the obstacle


@final
class WaitingAnnouncement(TypedDict):
    """Lists the jobs whose runs are now waiting for the caller's files."""

    waiting: Sequence[str]


@final
class DenialAnnouncement(TypedDict):
    """Reports that a process has used a path that the server could not give it.

    The node sends a CallerAnswer whose "waits" says if the server is to keep trying.
    """

    denied: str  # the reason; see entries.py
    path: str
    job: str
    # The ancestors of that process, and their sessions; None if it is the node itself.
    pids: Sequence[int] | None
    number: int


@final
class UseAnnouncement(TypedDict):
    """Names a file that may be locked, when a process is the first to use it."""

    used: str
    pids: Sequence[int]  # as for a denial


# --- requests to the caller, which the node passes on ---------------------------------


@final
class CallerRequest(TypedDict):
    """Asks the node to send a request to a job's caller; see file_service.py."""

    request: Head
    number: int
    job: str


class CallerAnswer(TypedDict):
    """Holds the fields that the node adds to the caller's answer when passing it on."""

    do: Literal["answer"]  # novm
    id: int  # the `number` of a CallerRequest or a DenialAnnouncement


NodeRequest = Union[BeginRequest, LendRequest, EndRequest, TraceRequest]
Hint = Union[
    PackAnnouncement, TableAnnouncement, ExpectAnnouncement, UntraceAnnouncement
]  # may be dropped
NodeMessage = Union[NodeRequest, PingRequest, LeaveAnnouncement, Hint, CallerAnswer]
TraceAnswer = Union[TraceGapsAnswer, TraceCostAnswer, TraceStepAnswer, ErrorAnswer]
ServerAnswer = Union[BeginAnswer, EndAnswer, TraceAnswer, EmptyAnswer]
ServerEvent = Union[
    WaitingAnnouncement, DenialAnnouncement, UseAnnouncement, CallerRequest
]  # for CallersView
