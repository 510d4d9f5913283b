"""What a script and its tasks send each other.

Both ends run the same copy of this package, so messages are pickled named tuples.
The user's objects appear in them only as bytes, which keeps a message readable even
when those objects cannot be loaded.
"""

from __future__ import annotations

import hashlib
import os
import pickle
import struct
from enum import Enum
from typing import Collection, Mapping, NamedTuple, Sequence

PROTOCOL = 4  # the newest that Python 3.7 reads
LENGTH = struct.Struct("!Q")  # precedes each message
LARGE_BYTES = 64 << 10  # a blob of this size is sent to each node only once
PROGRAM = ".leoronic-pool"  # the folder in a task's workspace that holds this package
OUTSIDE = ".leoronic-outside"  # holds files from outside the script's directory
IN_CALL = "LEORONIC_POOL_CALL"  # tells a pool that it was created inside a call
LINK_LOST = b"lost its script\n"  # what a worker prints if that is why it ends
ON_BORROWED = b"a borrowed node has no warm workers\n"  # likewise
FIRST_CALL = "0"  # its id, in a pool without a name or an initializer
CALL_RAISED = 1  # a task's exit code when one of its calls raised an exception


def digest_of(*parts: str | bytes) -> str:
    """Return a 128-bit hash of a sequence of strings."""
    hasher = hashlib.blake2b(digest_size=16)
    for part in parts:
        data = part.encode("utf-8", "surrogatepass") if isinstance(part, str) else part
        hasher.update(LENGTH.pack(len(data)))
        hasher.update(data)
    return hasher.hexdigest()


def dumps(message: object) -> bytes:
    """Pickle one of the classes below."""
    return pickle.dumps(message, PROTOCOL)


def encode(message: object) -> bytes:
    """Return a message with its length in front."""
    data = dumps(message)
    return LENGTH.pack(len(data)) + data


def identity_of(directory: str) -> str:
    """Return what tells a directory from any other, even on a cloned machine."""
    try:
        status = os.stat(directory)
        with open("/proc/sys/kernel/random/boot_id") as file:
            return f"{file.read().strip()} {status.st_dev} {status.st_ino}"
    except OSError:
        return ""


class Root(NamedTuple):
    """A directory of the script's machine that a workspace mirrors."""

    path: str
    identity: str  # tells whether a node sees this very directory at that path
    place: str  # where the mirror is, relative to the workspace


class Source(NamedTuple):
    """One of the user's own modules."""

    text: str
    path: str  # on the script's machine
    place: str  # its __file__, relative to the workspace
    is_package: bool
    is_loaded: bool  # False if the script has not imported it


class Definitions(NamedTuple):
    """The functions, classes and global values that some calls use."""

    sources: dict[str, Source]
    packages: tuple[str, ...]  # installed packages that the node must have
    late_imports: tuple[str, ...]  # installed modules that calls may import themselves
    python: str  # the version that the node must have, such as "3.11"; "" for any
    variables: dict[str, str]  # environment variables that the code names
    roots: tuple[Root, ...]
    is_for_forks: bool  # Only a fork of the script has all that they refer to.
    absent: tuple[tuple[str, str], ...]  # globals that the script lacks, with modules
    versions: dict[str, str]  # of each binding in `bindings`
    bindings: bytes


class Request(NamedTuple):
    """One call. `data` is a pickle of (function, args, kwargs)."""

    id: str
    definitions: str  # the digest of a blob that holds pickled Definitions
    data: bytes


class Filter(NamedTuple):
    """The arguments of warnings.filterwarnings."""

    action: str
    message: str
    category: str  # its full name
    module: str
    line: int


class LoggerState(NamedTuple):
    """One of the script's loggers."""

    name: str
    level: int
    propagates: bool
    is_handled: bool  # it has handlers in the script


class Setup(NamedTuple):
    """What every process of a pool is given before its first call."""

    argv: list[str]
    python: str  # the script's version
    interpreter: str  # the command that the user chose; "" for any
    requirements: tuple[str, ...]  # arguments for pip
    path: list[str]  # the script's sys.path
    recursion_limit: int
    warning_filters: list[Filter]
    variables: dict[str, str]  # environment variables that the script has set
    settings: list[tuple[str, bytes]]  # a package, and a pickled settings.Setting
    loggers: list[LoggerState]
    initializer: Request | None
    known_variables: list[str]  # the names of all of the script's that could travel
    secret_variables: Collection[str] = ()  # of those
    first_settings: Sequence[tuple[str, bytes]] = ()  # `settings` for the first call


class Result(NamedTuple):
    """The outcome of one call. `data` is a pickle of its value or its exception."""

    id: str
    data: bytes
    traceback: str  # "" if the call returned
    seconds: float


class Sight(Enum):
    """What a process sees of the script's machine."""

    FULL = "a full view"
    DIRECTORY = "a directory view"
    PLAIN = "a plain workspace"
    FULL_AT_HOME = "a full view on that machine"
    VIEW_AT_HOME = "a directory view on that machine"
    PLAIN_AT_HOME = "a plain workspace on that machine"
    IN_PLACE = "the script's directory itself"

    @property
    def is_view(self) -> bool:
        """Whether the directory is a view."""
        return self.is_full or self in (Sight.DIRECTORY, Sight.VIEW_AT_HOME)

    @property
    def is_full(self) -> bool:
        """Whether the rest of the tree is a view too."""
        return self is Sight.FULL or self is Sight.FULL_AT_HOME

    @property
    def has_scripts_machine(self) -> bool:
        """Whether absolute paths lead to the script's files and programs."""
        return self not in (Sight.DIRECTORY, Sight.PLAIN)

    @property
    def is_at_home(self) -> bool:
        """Whether the process runs on that machine."""
        return self.has_scripts_machine and self is not Sight.FULL

    @property
    def has_real_paths(self) -> bool:
        """Whether relative paths do so too."""
        return self.has_scripts_machine and self is not Sight.PLAIN_AT_HOME


class Use(Enum):
    """What a call has done with a path."""

    STAT = "stat"
    READ = "read"
    LIST = "list"
    CHANGE = "change"
    LEFT = "left"  # The state is that after a change.
    UNKNOWN = "unknown"  # Not all uses are known. The state says why.
    CONTEXT = "context"  # The path and the state are an item of ScriptSite.context.
    # It has changed what was there. Without a state: it has made an empty directory.
    AMEND = "amend"
    AWAIT = "await"  # It keeps looking at a file.
    AWAIT_NAMES = "await names"  # It keeps listing a directory.
    EFFECT = "connect"  # It has done something that a second run would do again.
    NEED = "need"  # The path is the value of a Need, and the state says why.

    @classmethod
    def _missing_(cls, value: object) -> Use:
        return cls.UNKNOWN  # Stored results have others.


class Need(str, Enum):
    """What a call needs for its local result."""

    HOME = "home"  # the script's machine
    DIRECT = "direct"  # its real directory
    RIGHTS = "rights"  # that, without a monitor
    COMPANY = "company"  # that, beside as many calls as a process pool runs at once
    FORK = "fork"  # the script's memory
    OTHER_NODE = "other node"
    NODES_PROGRAMS = "node's programs"


class Whose(Enum):
    """What a path has led a call to."""

    COPY = "copy"  # the script's file as it was when the task was added
    SCRIPT = "script"  # that file itself, or an installed program's
    NODE = "node"  # whatever the node has at that path
    MISPLACED = "misplaced"  # something above the workspace, in place of that path
    DOUBTFUL = "doubtful"  # the same path in the node's home directory

    @property
    def is_scripts(self) -> bool:
        """Whether a change there reaches the script."""
        return self is Whose.COPY or self is Whose.SCRIPT


class Look(NamedTuple):
    """What a process has found at a path, when it first used it in some way."""

    use: Use
    whose: Whose
    path: str  # on the script's machine; relative in the copy of its directory
    state: str  # see inputs/states.py
    digest: str = ""  # with the mode, if the file was sent ahead
    inode: int = 0
    since_ns: int = 0  # The file is as it was then, by the script's clock.


EFFECT = Look(Use.EFFECT, Whose.NODE, "", "")
SOCKET = EFFECT._replace(state="socket")  # It has one, and may have sent something.


def look_for(need: Need, why: str) -> Look:
    """Return the look that reports a need. The reason is a whole clause."""
    return Look(Use.NEED, Whose.NODE, need.value, why)


class Seen(NamedTuple):
    """What a process has used since it last reported on that."""

    node: str
    sight: Sight
    looks: list[Look]
    versions: Mapping[str, str] = {}  # Only stored results have these two.
    notes: Sequence[str] = ()


class Report(NamedTuple):
    """What has happened in a process since its previous report."""

    results: list[Result]
    stdout: bytes
    stderr: bytes
    files_read: dict[str, str]  # only of version 1.2: sent files, with their digests
    originals_read: dict[str, str]  # likewise, by absolute paths
    has_written: bool  # files have changed, and have yet to go home
    setup_seconds: float  # spent on starting, imports and the initializer so far
    returned: tuple[str, ...] = ()  # calls that were handed back without being started
    logged: tuple[bytes, ...] = ()  # records; see logs.py
    seen: Seen | None = None  # in the first report, and whenever there is news


class Unfit(NamedTuple):
    """This node cannot run the call `id`, and has not started it."""

    id: str
    node: str
    reason: str
    successor: str = ""  # the task that will try another node


class Broken(NamedTuple):
    """The pool's initializer raised an exception."""

    traceback: str


class ScriptSite(NamedTuple):
    """The script's machine, as a task needs to know it."""

    directory: str
    identity: str  # of that
    identity_above: str  # of its parent
    home: str  # the user's
    prefix: str  # sys.prefix
    python_path: str  # PYTHONPATH
    context: dict[str, str]  # what decides which paths a call goes to
    named: Sequence[str]  # paths outside the directory that the calls name
    present: Sequence[str]  # those of them that exist
    since_ns: int  # when the task was added, by that machine's clock
    keeps_results: bool  # The pool has a name.
    is_observed: bool
    temporary: str = "/tmp"  # TMPDIR


class Plan(NamedTuple):
    """The input of a task, stored in its program folder."""

    setup: Setup
    origin: ScriptSite
    files: dict[str, str]  # those that were sent ahead: path -> digest and mode
    blobs: dict[str, bytes]  # the small ones; each large one is a file of its own
    calls: dict[str, list[Request]]  # by task id; empty for warm workers
    script_node: str  # for warm workers: the id of the node that the script is at


# Only between a script and its warm workers:


class Hello(NamedTuple):
    """A worker's first message."""

    run: str
    node: str


class NewFile(NamedTuple):
    """A file or directory as the script has it now. Without a mode, it is gone."""

    path: str
    data: bytes | None
    mode: int = 0
    modified_ns: int = 0
    version: str = ""
    is_same_file: bool | None = None  # It was rewritten, not replaced; None if unknown.


class Batch(NamedTuple):
    """Calls for a worker, with their small blobs. An empty batch tells it to end."""

    requests: list[Request]
    blobs: dict[str, bytes]
    updates: list[NewFile] | None = (
        None  # A list also says that its own files are home.
    )
    is_rehearsal: bool = False  # It only does the imports, and answers Ready.


class Ready(NamedTuple):
    """A worker has done its rehearsal."""

    setup_seconds: float
    session: int  # These two are as in LoadedPrograms.
    modules: list[str]


class Outdated(NamedTuple):
    """A worker could not put the script's files in place."""


class WantBlob(NamedTuple):
    """A worker asks for a large blob."""

    digest: str
    may_share: bool  # False once reading a neighbour's copy has failed


class BlobAt(NamedTuple):
    """A path at which the workers of one node can read a blob. Sent both ways."""

    digest: str
    path: str
