"""The mounted file system: one numbered directory for each mirror.

A process cannot die while its request is unanswered, so an interrupted request is
answered as soon as its process is being killed. Other signals are ignored, since a
local disk never fails a stat with EINTR.

When a mirror is denied something, the node hears of it first. The error reaches the
task only after a delay, by which time it has been stopped. If the node lets it wait for
the caller instead, its request is tried again after each such delay.

A program would fault thousands of times on the pages of its pack. So while a server is
new, it hears of each `open`, and hands the kernel a file's pages at the first. That is
the only safe moment: later the kernel may hold a page for a request that this process
has yet to answer, and the two would wait for each other for ever.
"""

from __future__ import annotations

import errno
import os
import signal
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic
from typing import Callable, Collection, Iterable

from leoronic.shared.credentials import is_at_or_below
from node.kernel import fuse, namespaces
from node.kernel.file_calls import GET_SERVED_VERSION
from node.kernel.fuse import KernelRequest, Opcode
from node.view import places
from node.view.caller import privileged
from node.view.entries import (
    CHANGED,
    FOLDER,
    FORBIDDEN,
    GONE,
    SET_ID,
    UNEXAMINED,
    Denied,
    FileRow,
)
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import Unanswered
from records.compat import NamedTuple

NOBODY = 65534
NUMBER_STEP = 2**31 - 1  # odd, so that repeated steps reach every number
NUMBERS = 2**56  # An overlay needs the higher bits; see ONE_DEVICE in namespaces.py.
ERROR_DELAY_S = 1.0
NAMES_MAX = 128  # in one answer; a page holds no more
OPENS_MAX = 1500  # that are heard of; each costs two requests
OPTIONS = "fd=%d,rootmode=40000,user_id=%d,group_id=%d,default_permissions"

# Is told whether a denied request waits, and whether the node itself has made it.
OnVerdict = Callable[[bool, bool], None]


class ShownTree(NamedTuple):
    """A mirror as it is mounted."""

    mirror: Mirror
    top: str  # the caller's path of its top directory
    follows: Callable[[str], bool]  # whether a link is shown as what it leads to
    refuses_set_id: bool


class Inode(NamedTuple):
    """A file or directory that the kernel knows by a number."""

    tree: ShownTree
    path: str
    row: FileRow  # as it is shown
    callers: FileRow  # as the caller has described it


class InodeNumbers:
    """Assigns the inode numbers of one tree.

    A tree is one device, so the caller's file systems must share its numbers. A file
    keeps its own, which git remembers, unless another device has taken it.
    """

    def __init__(self) -> None:
        self._owners: dict[int, tuple[int, int] | str] = {}  # see `distinct`

    def distinct(self, path: str, row: FileRow) -> FileRow:
        """Return a row with a number that only hard links to its file share.

        Programs take two folders with one number for a loop. Mount points and the
        results of earlier tasks have no number of their own.
        """
        identity = row.device, row.inode
        is_invented = identity == (FOLDER.device, FOLDER.inode)
        number = hash(path) % 2**31 + 2 if is_invented else row.inode % NUMBERS
        real = path if is_invented or row.is_directory else identity
        while self._owners.setdefault(number, real) != real:
            number = (number + NUMBER_STEP) % 2**32  # for programs of 32 bits
        return row if number == row.inode else row._replace(inode=number)


class MountedTrees:
    """One FUSE file system, which shows several mirrors to the kernel.

    `on_denied` gets a mirror, the denial, the thread's id, and what to call later.
    `on_used` gets a mirror, a file that is being used, and the thread's id or 0.
    """

    def __init__(
        self,
        point: str,
        ahead_bytes: int,
        on_denied: Callable[[Mirror, Denied, int, OnVerdict], bool],
        on_used: Callable[[Mirror, str, int], None],
    ) -> None:
        self._point = point
        self._on_denied = on_denied
        self._on_used = on_used
        self._ahead_bytes = ahead_bytes
        self._owner = os.geteuid(), os.getegid()
        self._tops: dict[str, int] = {}  # by name
        self._inodes: dict[int, Inode] = {}
        self._numbers: dict[Mirror, dict[str, int]] = {}  # and by path
        self._count = fuse.ROOT_NODE
        self._inode_numbers: dict[Mirror, InodeNumbers] = {}
        self._waiting: dict[int, KernelRequest] = {}  # by its number
        # The denied ones: when each is due, and whether it is then tried again.
        self._denied: dict[int, tuple[float, bool]] = {}
        self._interrupted: set[int] = set()
        self._waited_s = self._waits_since = 0.0
        self._opens_left = OPENS_MAX
        self._opened: set[int] = set()
        # The device must be opened in the user namespace that mounts it.
        self.fd = os.open("/dev/fuse", os.O_RDWR | os.O_NONBLOCK)
        flags = namespaces.MS_RDONLY | namespaces.MS_NOSUID | namespaces.MS_NODEV
        options = OPTIONS % (self.fd, *self._owner)
        os.mkdir(point)
        namespaces.call("mount", "leoronic", point, "fuse", flags, options)

    def show(self, tree: ShownTree) -> str:
        """Add a tree, and return where it is."""
        number = self._number(Inode(tree, tree.top, FOLDER, FOLDER))
        self._tops[str(number)] = number
        self._inode_numbers[tree.mirror] = InodeNumbers()
        return f"{self._point}/{number}"

    def drop(self, mirror: Mirror) -> None:
        """Forget a tree that no task uses."""
        self._inode_numbers.pop(mirror, None)
        self._remove(self._numbers.pop(mirror, {}).values())

    def withdraw(self, mirror: Mirror, tops: Collection[str]) -> None:
        """Have the kernel forget some paths, and all below them. Raises OSError.

        It locks their folders for that, so no task may be using the tree.
        """
        numbers = self._numbers[mirror]
        gone = [path for path in numbers if tops and is_at_or_below(path, tops)]
        self._remove(map(numbers.pop, gone))
        for parent, name in map(os.path.split, tops):
            if parent in numbers:
                with suppress(FileNotFoundError):  # It has done so already.
                    os.write(self.fd, fuse.withdrawn(numbers[parent], name))

    def _remove(self, numbers: Iterable[int]) -> None:
        for number in numbers:
            del self._inodes[number]
            self._opened.discard(number)
            self._tops.pop(str(number), None)

    def _number(self, inode: Inode) -> int:
        numbers = self._numbers.setdefault(inode.tree.mirror, {})
        if inode.path not in numbers:
            numbers[inode.path] = self._count = self._count + 1
            self._inodes[self._count] = inode
        return numbers[inode.path]

    # --- requests ---------------------------------------------------------------------

    @property
    def needs_looks(self) -> bool:
        """Whether `look` has to be called soon."""
        return bool(self._interrupted or self._denied)

    @property
    def waited_s(self) -> float:
        """For how long there have been unanswered requests, in all."""
        return self._waited_s + bool(self._waiting) * (monotonic() - self._waits_since)

    def awaited(self) -> set[Mirror]:
        """Return the mirrors of other machines for which requests are waiting."""
        if not self._waiting:
            return set()
        inodes = (self._inodes.get(each.node) for each in self._waiting.values())
        mirrors = (inode.tree.mirror for inode in inodes if inode)
        return {mirror for mirror in mirrors if not mirror.source.is_local}

    def serve(self) -> None:
        """Take one request from the kernel."""
        try:
            request = fuse.parse_request(os.read(self.fd, fuse.READ_BYTES))
        except (BlockingIOError, FileNotFoundError):  # It was withdrawn.
            return
        if request.opcode == Opcode.INTERRUPT:
            self._interrupted.add(request.first)
        elif request.opcode not in (Opcode.FORGET, Opcode.BATCH_FORGET):
            self._waited_s = self.waited_s
            self._waits_since = monotonic()
            self._waiting[request.unique] = request
            self._attempt(request)

    def retry(self) -> None:
        """Try the waiting requests again, after an answer from the caller."""
        for request in list(self._waiting.values()):
            if request.unique not in self._denied:
                self._attempt(request)

    def look(self) -> None:
        """Answer the requests of dying processes, and the denied ones that are due."""
        self._interrupted.intersection_update(self._waiting)
        for unique in self._interrupted:
            if _is_being_killed(self._waiting[unique].thread):
                self._reply(unique, errno.EINTR)
        now = monotonic()
        for unique in [each for each, (due, _) in self._denied.items() if due <= now]:
            _, waits = self._denied.pop(unique)
            if waits and not _is_being_killed(self._waiting[unique].thread):
                self._attempt(self._waiting[unique])
            else:
                self._reply(unique, errno.EIO)

    def _on_verdict(self, unique: int, waits: bool, is_node: bool) -> None:
        if unique in self._denied:
            delay_s = 0.0 if is_node and not waits else ERROR_DELAY_S
            self._denied[unique] = monotonic() + delay_s, waits

    def _attempt(self, request: KernelRequest) -> None:
        try:
            self._reply(request.unique, self._answer(request))
        except Unanswered:
            pass
        except Denied as denial:
            mirror = self._inodes[request.node].tree.mirror
            on_verdict = partial(self._on_verdict, request.unique)
            if denial.why == FORBIDDEN:
                self._reply(request.unique, errno.EACCES)
            elif self._on_denied(mirror, denial, request.thread, on_verdict):
                self._denied[request.unique] = inf, False
            elif denial.why == CHANGED and request.opcode == Opcode.LOOKUP:
                self._reply(request.unique, errno.ENOENT)
            else:
                self._reply(request.unique, errno.EIO)

    def _reply(self, unique: int, result: bytes | int) -> None:
        self._waited_s = self.waited_s
        self._waits_since = monotonic()
        del self._waiting[unique]
        self._denied.pop(unique, None)
        with suppress(FileNotFoundError):  # The kernel has given it up.
            os.writev(self.fd, fuse.reply(unique, result))

    def _answer(self, request: KernelRequest) -> bytes | int:
        inode = self._inodes.get(request.node)
        if inode is not None:
            return self._answer_about(inode, request)
        if request.opcode == Opcode.INIT:
            return fuse.greeting(request, self._ahead_bytes)
        if request.opcode == Opcode.STATFS:
            return fuse.disk_status()
        if request.node == fuse.ROOT_NODE:
            return self._answer_at_root(request)
        return errno.ESTALE

    def _answer_about(self, inode: Inode, request: KernelRequest) -> bytes | int:
        if request.opcode == Opcode.READ:
            self._on_used(inode.tree.mirror, inode.path, request.thread)
            return _read(inode, request.first, request.second)
        tree, path, row, callers = inode
        if request.opcode == Opcode.STATFS:
            return fuse.disk_status()
        if request.opcode == Opcode.LOOKUP:
            return self._look_up(tree, path, request)
        if request.opcode == Opcode.GETATTR:
            return fuse.status(row, self._owner_of(inode))
        if request.opcode == Opcode.READLINK:
            return os.fsencode(row.target)
        if request.opcode == Opcode.OPEN:
            return self._open(request.node, inode, privileged.is_set_id(row.mode))
        if request.opcode == Opcode.READDIR:
            rows = tree.mirror.names.listing(path)[
                request.first : request.first + NAMES_MAX
            ]
            shown = [
                (n, self._shown(tree, places.child_of(path, n), r)) for n, r in rows
            ]
            return fuse.names(shown, request.first, request.second)
        if request.opcode == Opcode.IOCTL and request.first == GET_SERVED_VERSION:
            return fuse.ioctl_result(
                tree.mirror.reads.version_of(path, callers).encode()
            )
        # For OPENDIR, ENOSYS tells the kernel not to ask at all.
        return errno.ENOTTY if request.opcode == Opcode.IOCTL else errno.ENOSYS

    def _open(self, number: int, inode: Inode, is_set_id: bool) -> bytes | int:
        mirror = inode.tree.mirror
        if not (self._opens_left and mirror.source.is_foreseen):
            self.stop_pack_fetches()  # After this answer, the kernel reports no `open`.
            return errno.ENOSYS
        self._opens_left -= 1
        if number not in self._opened and not is_set_id:
            self._opened.add(number)
            with suppress(OSError):  # The kernel then asks for them.
                for offset, data in mirror.packed(inode.path, inode.callers):
                    os.write(self.fd, fuse.stored(number, offset, data))
        return fuse.opened()

    def stop_pack_fetches(self) -> None:
        """Have the kernel open files without asking, from now on."""
        self._opens_left = 0

    def _answer_at_root(self, request: KernelRequest) -> bytes | int:
        if request.opcode == Opcode.GETATTR:
            return fuse.status(FOLDER, self._owner)
        if request.opcode == Opcode.LOOKUP and request.name in self._tops:
            return fuse.entry(self._tops[request.name], FOLDER, self._owner)
        if request.opcode == Opcode.LOOKUP:
            return errno.ENOENT
        return b"" if request.opcode == Opcode.READDIR else errno.ENOSYS

    def _look_up(self, tree: ShownTree, folder: str, request: KernelRequest) -> bytes:
        path = places.child_of(folder, request.name)
        row = tree.mirror.row(path)
        if row is None:
            return fuse.entry(0, None, self._owner)
        if row == GONE:
            raise Denied(CHANGED, path)
        # An empty file is never read. After a listing, `ls -l` may be all that asks.
        if row.is_file and not row.size:
            is_listed = folder in tree.mirror.names.listed
            self._on_used(tree.mirror, path, 0 if is_listed else request.thread)
        inode = Inode(tree, path, self._shown(tree, path, row), row)
        return fuse.entry(self._number(inode), inode.row, self._owner_of(inode))

    def _owner_of(self, inode: Inode) -> tuple[int, int]:
        """An overlay can write only to what is ours, and only below our directories."""
        scope = inode.tree.mirror.source.scope
        writable = *scope.own, *places.SCRATCH
        is_above_mine = inode.row.is_directory and (
            not scope.is_system(inode.path)
            or any(places.is_within(own, inode.path) for own in writable)
        )
        if inode.row.is_mine or inode.tree.top != "/" or is_above_mine:
            return self._owner
        return (0, 0) if self._owner == (0, 0) else (NOBODY, NOBODY)

    def _shown(self, tree: ShownTree, path: str, row: FileRow) -> FileRow:
        if row in UNEXAMINED:  # In a listing, the number 0 would hide the name.
            return FileRow(row.mode, inode=hash(path) % NUMBERS or 1)
        row = self._inode_numbers[tree.mirror].distinct(path, row)
        return row.as_link() if row.target and not tree.follows(path) else row


def _read(inode: Inode, offset: int, size: int) -> bytes:
    tree, path, row, callers = inode
    if tree.refuses_set_id and not row.is_mine and privileged.is_set_id(row.mode):
        raise Denied(SET_ID, path)
    return tree.mirror.read(path, callers, offset, size)


def _is_being_killed(thread: int) -> bool:
    """Any fatal signal shows as a pending SIGKILL in each thread."""
    with suppress(OSError), open(f"/proc/{thread}/status", "rb") as file:
        mask = next(line for line in file if line.startswith(b"SigPnd")).split()[1]
        return bool(int(mask, 16) >> (signal.SIGKILL - 1) & 1)
    return True
