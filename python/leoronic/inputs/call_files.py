"""Chooses the files that go with a call, and keeps them as they were at submit.

A call is sent the paths in `send`, the paths that its strings name, and, if its code
looks as if it used files, the small files of the directory tree. Together they are a
`WorkspaceFiles`. That is only a prefetch: the task gets any other file as a command
would. It passes the filter of privacy.py, for which `send` counts as --send. A string
in the code releases the private file that it names, but no credential.

A running worker is sent what a later call's view has more (pool/worker_record.py).
"""

from __future__ import annotations

import errno
import fcntl
import os
import re
import stat
import struct
import sys
import time
from contextlib import suppress
from enum import Enum
from functools import lru_cache
from typing import FrozenSet, Iterable, Iterator, NamedTuple, Sequence

from ..messages import Root, digest_of
from ..modules import place_of
from ..pickling.pickler import is_under
from ..settings import own_umask
from ..shared.credentials import Credentials
from ..shared.file_status import hides_edits, stamp_of, unsettled_s
from ..shared.ignore import IgnoreRules
from ..shared.privacy import (
    Consent,
    PrivacyFilter,
    credentials_around,
    is_private_umask,
)
from ..shared.small_files import ignore_rules
from ..shared.tree import Tree
from . import named_paths
from .named_paths import CHEAP_ENTRIES, named_entries, walk
from .states import LOGS, status_at

HELD_BYTES = 128 << 20  # of a view are copied at submit; the rest must not change
RESCAN_FACTOR = 10  # in a burst of submits, scanning takes a tenth of the time
CHEAP_BYTES = 64 << 10  # An unsure file of this size is read again even in a burst.
LONG_BYTES = struct.calcsize("l")
FS_IOC_GETVERSION = 0x80007601 | LONG_BYTES << 16
GLOBS = frozenset(["glob", "iglob", "rglob"])
LISTS_FILES = GLOBS | {"listdir", "scandir", "walk", "iterdir"}
USES_FILES = re.compile(
    r".*(open|[Ff]ile|[Pp]ath|load|read|save|write|dir|glob).*|to_.*|walk|stat|connect"
    r"|exists|getsize|genfromtxt|parse|subprocess|system|shutil"
    r"|multiprocessing|ProcessPoolExecutor|Pool"  # Their children import the script.
)


class Workaround(str, Enum):
    """A departure from the usual way of running a call."""

    QUICK = "direct if it runs on the script's machine, since a view takes time"
    AT_HOME = "only on that machine"
    WITHOUT_VIEW = "direct there, if the options allow that"
    UNOBSERVED = "without a monitor"
    NODES_PROGRAMS = "with the node's own programs"


Manners = FrozenSet[Workaround]
DIRECT = frozenset([Workaround.AT_HOME, Workaround.WITHOUT_VIEW])


class FileAtSubmit(NamedTuple):
    """One file as it was at submit."""

    digest: str
    data: bytes | None  # None if it is too large to hold, or is a database with a log
    path: str  # of the original
    mode: int
    modified_ns: int
    signature: tuple[int, ...]  # empty if it cannot be relied on
    inode: tuple[int, bytes] | None = None  # its number and generation, if it has data
    is_unsure: bool = False  # A mapping or its disk can hide an edit.

    @property
    def version(self) -> str:
        """Its digest and its mode."""
        return f"{self.digest} {self.mode:o}"

    @property
    def state(self) -> str:
        """As in states.py."""
        size = self.signature[1] if self.signature else len(self.data or b"")
        return f"{size} {self.modified_ns}"


def _signature(status: os.stat_result) -> tuple[int, ...]:
    """Return a stamp in the order from which stored digests were made."""
    size, modified_ns, changed_ns, inode = stamp_of(status)
    return inode, size, modified_ns, changed_ns


def _inode_of(descriptor: int) -> tuple[int, bytes]:
    """A new file may get the number of a removed one, but not its generation."""
    generation = b""
    with suppress(OSError):
        generation = fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(LONG_BYTES))
    return os.fstat(descriptor).st_ino, generation


def _mapped_inodes() -> set[int]:
    """Return the numbers of the files that this process has mapped for writing."""
    with suppress(OSError), open("/proc/self/maps", "rb") as file:
        return set(map(int, re.findall(rb" .w.s \S+ \S+ (\d+) ", file.read())))
    return set()


class WorkspaceFiles:
    """The files and directories of a workspace, by their paths in it."""

    def __init__(
        self, files: dict[str, FileAtSubmit], directories: set[str], sent: set[str]
    ) -> None:
        self.home = os.getcwd()  # where the files that calls write belong
        self.files = files
        self.directories = directories
        self.sent = sent  # the entries that the user asked for with `send`
        self.digests = dict.fromkeys(directories, "directory")
        self.digests.update((place, file.digest) for place, file in files.items())
        self._versions = {
            **self.digests,
            **{p: f.version + f.state for p, f in files.items()},
        }
        self.sent_digest = digest_of(*(p + self.digests[p] for p in sorted(sent)))
        self.unignored: list[str] = []  # the directories that calls name, and a venv
        self.withheld: list[str] = []  # These three are as in PoolHandover.
        self.sent_outside: list[str] = []
        self.ignores_modes = False
        self._rules: IgnoreRules | None = None
        self._compared: tuple[dict[str, str], set[str]] = (self._versions, set())

    def equals(self, other: WorkspaceFiles) -> bool:
        """Return whether another view would make the same workspace."""
        return self._essence() == other._essence()

    def _essence(self) -> object:
        privacy = self.withheld, self.sent_outside, self.ignores_modes
        return self.home, self.sent, self._versions, self.unignored, privacy

    def hides(self, place: str) -> bool:
        """Return whether a path of the directory is meant to be absent for calls."""
        if place.endswith(LOGS):
            database = self.files.get(place.rpartition("-")[0])
            if database is not None and database.data is None:
                return True  # The node folds the log in.
        if place in self.digests or place == "." or is_under(place, self.unignored):
            return False
        if self._rules is None:
            self._rules = IgnoreRules()
            with suppress(OSError):
                self._rules = ignore_rules(Tree(self.home, lambda path: False))
        path = os.path.join(self.home, place)
        is_ignored = self._rules and self._rules.matches(place, os.path.isdir(path))
        return bool(is_ignored) and place not in self.withheld

    def differences(self, other: WorkspaceFiles) -> set[str]:
        """Return the paths that are not the same in both views."""
        if self._compared[0] is not other._versions:
            changed = self._versions.items() ^ other._versions.items()
            self._compared = other._versions, {place for place, _ in changed}
        return self._compared[1]

    def write(self, folder: str) -> list[str]:
        """Write the view into a folder, and return the paths to send from it."""
        for place in (*self.directories, *self.unignored):
            os.makedirs(os.path.join(folder, place), exist_ok=True)
        linked = [place for place, file in self.files.items() if file.data is None]
        for place, file in self.files.items():
            target = os.path.join(folder, place)
            os.makedirs(os.path.dirname(target), exist_ok=True)
            if file.data is None:
                os.symlink(file.path, target)
                continue
            with open(target, "wb") as copy:
                copy.write(file.data)
            os.chmod(target, file.mode)
            os.utime(target, ns=(file.modified_ns, file.modified_ns))
        return list(_cover(folder, "", linked))

    def check_unchanged(self) -> None:
        """Raise OSError if a file that was too large to copy has changed."""
        for file in self.files.values():
            is_large = file.data is None and file.signature
            if is_large and _signature(os.stat(file.path)) != file.signature:
                problem = "changed after submit, and was too large to copy"
                raise OSError(errno.ESTALE, problem, file.path)


def _cover(folder: str, inside: str, linked: list[str]) -> Iterator[str]:
    """Yield few paths that cover a folder. The node follows only links named to it."""
    for name in sorted(os.listdir(os.path.join(folder, inside))):
        place = os.path.join(inside, name)
        if any(link.startswith(place + "/") for link in linked):
            yield from _cover(folder, place, linked)
        else:
            yield place


class LikelyFiles:
    """The files that some calls were given, and which they are likely to use."""

    def __init__(
        self, view: WorkspaceFiles, uses_files: bool, lists_files: bool
    ) -> None:
        self.view = view
        self.uses_files = uses_files
        self.lists_files = lists_files
        self.named: list[str] = []  # the paths in the workspace that they name
        self.outside: list[str] = []  # the paths beyond the directory that they name
        self.roots: list[str] = []  # the directories of the script and its modules

    def key(self) -> str:
        """Return what a named pool knows of the files before the call has run."""
        listing = sorted(self.view.digests) if self.lists_files else []
        return digest_of(self.view.sent_digest, *listing)

    def accepts(self, other: WorkspaceFiles) -> bool:
        """Return whether these calls may run in the workspace of another view."""
        if (other.home, other.sent_digest) != (self.view.home, self.view.sent_digest):
            return False
        return other is self.view or not self.uses_files


def check_sendable(path: str) -> str:
    """Return a path of `send`: relative in this directory, and otherwise absolute."""
    if path and is_under(os.path.abspath(path), [os.getcwd()]):
        return os.path.relpath(path)
    if not os.path.exists(path):
        raise ValueError(f"send can't be {path!r}. Name a file or a directory")
    return os.path.abspath(path)


class FileReader:
    """Reads views for one pool, and copies only the files that have changed."""

    def __init__(self, withholds: bool = True) -> None:
        self._withholds = withholds
        self._credentials: dict[str, Credentials] = {}  # of the current directory
        self._contents: dict[str, FileAtSubmit] = {}
        self._mapped_inodes = lru_cache(maxsize=1)(_mapped_inodes)  # for one view
        self._trees: dict[str, tuple[list[str], float]] = {}  # with when it expires
        self._latest: dict[
            bool, tuple[object, WorkspaceFiles]
        ] = {}  # by whether it has a tree

    def read(
        self,
        send: Sequence[str],
        names: set[str],
        strings: set[str],
        roots: Sequence[Root],
        is_burst: bool,
    ) -> LikelyFiles:
        """Choose and read the files for code that mentions these names and strings."""
        is_likely = any(map(USES_FILES.fullmatch, names))
        matches = (
            named_paths.matches_of(strings) if not names.isdisjoint(GLOBS) else set()
        )
        named = named_paths.named_paths(
            strings | matches, roots, with_directories=is_likely
        )
        outside = named_paths.outside_paths([*send, *strings])
        uses_files = is_likely or bool(named)
        inside = (os.path.abspath(path) for path in send if path[0] != "/")
        sent = [entry for path in inside for entry in walk(path)]
        others = [entry for text in named.values() for entry in named_entries(text)]
        privacy = self._privacy(send, named.values()) if uses_files or send else None
        asked_for = [*sent, *others]
        is_fresh = False
        if uses_files:
            for index, root in enumerate(roots):
                if index == 0 or "__file__" in names or is_under_any(strings, root):
                    is_fresh |= self._scan_tree(root.path, is_burst, privacy)
                    others += self._trees[root.path][0]
        # A large tree that was not scanned again is not looked at again either.
        asked = os.getcwd(), tuple(send), sent, others
        latest = self._latest.get(uses_files)
        if latest and latest[0] == asked and not (is_fresh or sent or named):
            view = latest[1]
        else:
            withheld = _withheld(asked_for, privacy) if privacy else set()
            self._forget_unsure(is_burst)
            view = self._read_view(
                *([p for p in paths if p not in withheld] for paths in (sent, others))
            )
            view.withheld = sorted(map(place_of, withheld))
            view.sent_outside = [path for path in send if path[0] == "/"]
            view.ignores_modes = is_private_umask(own_umask())
            view.unignored = sorted(view.directories.intersection(named) - {"."})
            if sys.prefix.startswith(view.home + "/"):
                view.unignored.append(place_of(sys.prefix))
            if latest and view.equals(latest[1]):
                view = latest[1]
            self._latest[uses_files] = asked, view
        lists_files = uses_files and not names.isdisjoint(LISTS_FILES)
        interest = LikelyFiles(view, uses_files, lists_files)
        interest.named = list(named)
        interest.outside = sorted(set(outside.values()))
        interest.roots = [root.path for root in roots]
        return interest

    def _privacy(
        self, send: Sequence[str], named: Iterable[str]
    ) -> PrivacyFilter | None:
        if not self._withholds:
            return None
        here = os.getcwd()
        home = os.path.expanduser("~")
        if here not in self._credentials:
            self._credentials = {here: credentials_around(here, home)}
        consent = Consent(ignores_modes=is_private_umask(own_umask()))
        privacy = PrivacyFilter(self._credentials[here], consent)
        for path in send:
            privacy.allow(os.path.abspath(path))
        for text in named:
            privacy.allow_if_private(os.path.abspath(text))
        return privacy

    def _scan_tree(
        self, top: str, is_burst: bool, privacy: PrivacyFilter | None
    ) -> bool:
        """List the small files of a tree, unless that was just done; say if it was."""
        began = time.monotonic()
        if is_burst and top in self._trees and began < self._trees[top][1]:
            return False
        found = named_paths.small_files_in(top, privacy)
        pause = RESCAN_FACTOR * (time.monotonic() - began)
        is_cheap = len(found) <= CHEAP_ENTRIES
        self._trees[top] = found, 0.0 if is_cheap else began + pause
        return True

    def _forget_unsure(self, is_burst: bool) -> None:
        self._mapped_inodes.cache_clear()
        for file in [file for file in self._contents.values() if file.is_unsure]:
            if not is_burst or len(file.data or b"") <= CHEAP_BYTES:
                del self._contents[file.path]

    def _read_view(self, sent: list[str], others: list[str]) -> WorkspaceFiles:
        files: dict[str, FileAtSubmit] = {}
        directories: set[str] = set()
        required = set(sent)
        room = HELD_BYTES
        here = os.getcwd() + "/"
        places = {
            path: path[len(here) :] if path.startswith(here) else place_of(path)
            for path in [*others, *sent]
        }
        for path, place in places.items():
            try:
                status = os.stat(path)
                if stat.S_ISDIR(status.st_mode):
                    directories.add(place)
                elif stat.S_ISREG(status.st_mode):
                    files[place] = file = self._content(path, status, room)
                    room -= len(file.data or b"")
                elif path in required:
                    raise ValueError(f"send can't include {place}, which is not a file")
            except OSError:
                if path in required:
                    raise
        if files:
            self._contents = {file.path: file for file in files.values()}
        return WorkspaceFiles(files, directories, {places[path] for path in sent})

    def _content(self, path: str, status: os.stat_result, room: int) -> FileAtSubmit:
        signature = _signature(status)
        known = self._contents.get(path)
        mode = stat.S_IMODE(status.st_mode) | stat.S_IRUSR
        log = _log_of(path)
        if log is not None:  # Only the node can copy it together with its log.
            digest = digest_of(repr(signature), f"{log.st_size} {log.st_mtime_ns}")
            return FileAtSubmit(digest, None, path, mode, status.st_mtime_ns, ())
        if known is not None and known.signature == signature:
            return known
        facts = path, mode, status.st_mtime_ns
        if status.st_size > room:
            return FileAtSubmit(digest_of(repr(signature)), None, *facts, signature)
        if unsettled_s(stamp_of(status).changed_ns):
            signature = ()
        with open(path, "rb") as file:
            data, inode = file.read(), _inode_of(file.fileno())
        is_unsure = hides_edits(status) or status.st_ino in self._mapped_inodes()
        return FileAtSubmit(digest_of(data), data, *facts, signature, inode, is_unsure)


def _withheld(paths: Sequence[str], privacy: PrivacyFilter) -> set[str]:
    """Return the files among some absolute paths that may not leave."""
    links = set(filter(os.path.islink, paths))
    withheld = set()
    privacy.credentials.note_links(links)
    resolve = lru_cache(maxsize=None)(os.path.realpath)
    for path in paths:
        status = status_at(path)
        if status is not None and stat.S_ISREG(status.st_mode):
            folder, name = os.path.split(path)
            real = (
                resolve(path) if path in links else os.path.join(resolve(folder), name)
            )
            if privacy.reason_to_withhold(path, real, status):
                withheld.add(path)
    return withheld


def _log_of(path: str) -> os.stat_result | None:
    """Return the status of the log of a SQLite database that is in use."""
    for log in path + "-wal", path + "-journal":
        if os.access(log, os.F_OK):  # much faster than a failing stat
            return status_at(log)
    return None


def is_under_any(strings: Iterable[str], root: Root) -> bool:
    """Return whether any string is a path in this directory."""
    return any(text[:1] == "/" and is_under(text, [root.path]) for text in strings)
