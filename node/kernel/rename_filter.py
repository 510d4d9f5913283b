"""Carrying out the renames that only a view would refuse.

The kernel moves no name from one mount to another, and an overlay renames no directory
of a lower layer. Many programs ignore that error. So a seccomp filter shows each
rename of a task to a thread of its parent process. The thread lets the kernel do the
ordinary ones, and does these itself, much as `mv` would.

It leaves the kernel's refusal in place if a copy could lose something:

- a process would go on using the old file or directory;
- the source is a real file, outside the view, from before the task. It would be lost
  with the view if the run did not count.

Such a rename is a *limit* of the view, unless the program moves the file by itself.

The parent process of tasks gets this source from its node, so it must not import
anything of Leoronic's.
"""

from __future__ import annotations

import ctypes
import errno
import fcntl
import os
import signal
import stat
import struct
import threading
import time

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Callable

# By audit number: rename, renameat and renameat2. A machine may run two of these.
CALLS = {
    0xC000003E: (82, 264, 316),  # x86-64
    0x40000003: (38, 302, 353),  # i386
    0xC00000B7: (38, 38, 276),  # 64-bit ARM, which has no plain rename
    0x40000028: (38, 329, 382),  # 32-bit ARM
}
# By how a machine's name begins: the number of seccomp on 32 and on 64 bits.
SECCOMP = {("x86", "i386", "i586", "i686"): (354, 317), ("arm", "aarch"): (383, 277)}
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
SET_FILTER, ALLOW, NOTIFY = 1, 0x7FFF0000, 0x7FC00000
ALLOW_ALL = struct.pack("HBBI", RETURN, 0, 0, ALLOW)  # a filter's last instruction
# With a listener, and without the slow defences that seccomp implies before Linux 5.16.
FILTER_FLAGS = 8 | 4
UNINTERRUPTED = 32  # since Linux 5.19: no signal ends a call that has been received
RECEIVE, SEND, IS_VALID = 0xC0502100, 0xC0182101, 0x80082102
SET_FLAGS, ON_SAME_CORE = 0x40082104, 1  # since Linux 6.6
# A node learns of these errors at its start, and warns whoever still gets a view there.
NEVER_LISTENS = errno.EBUSY, errno.ENOSYS, errno.EINVAL, errno.EPERM
NOTICE, ANSWER = struct.Struct("=QI4xiI8x6Q"), struct.Struct("=QqiI")
BY_KERNEL = -1  # in place of an error number
AT_FDCWD, NO_REPLACE, O_PATH, CLONE_FS = -100, 1, 0o10000000, 0x200
CAPABILITIES_3, CHROOT_AND_PTRACE = 0x20080522, 1 << 18 | 1 << 19
PATH_BYTES = 4096
SETTLE_S = 0.05  # for the thread to finish an answer
REFUSED_MAX = 100  # sources that are still there; each takes a descriptor
TICK_NS = 2 * 10**7  # as in file_status.py, which this module cannot import
PART_PREFIX = ".leoronic_part_"  # as in node/contents/filesystem.py

_libc = ctypes.CDLL(None, use_errno=True)


class RenameRefused(Exception):
    """A rename cannot be done safely by copying, so it fails with EXDEV."""


def rename_rules() -> bytes:
    """Return the instructions of a filter that holds each rename."""
    rules = []
    for architecture, numbers in CALLS.items():
        rules += [(LOAD, 0, 0, 4), (JUMP_IF_EQUAL, 0, 6, architecture), (LOAD, 0, 0, 0)]
        rules += [(JUMP_IF_EQUAL, 3 - i, 0, each) for i, each in enumerate(numbers)]
        rules += [(RETURN, 0, 0, ALLOW), (RETURN, 0, 0, NOTIFY)]
    return b"".join(struct.pack("HBBI", *rule) for rule in rules) + ALLOW_ALL


def listen(instructions: bytes = b"") -> int:
    """Filter this thread and all that it starts, and return the listener.

    Raises OSError. A process can have only one, which WSL2 or a container may own.
    """
    machine = os.uname().machine
    is_wide = struct.calcsize("P") == 8
    rules = ctypes.create_string_buffer(instructions or rename_rules())
    program = struct.pack("HP", len(rules) // 8, ctypes.addressof(rules))
    number = errno.ENOSYS
    for call in (
        n[is_wide] for names, n in SECCOMP.items() if machine.startswith(names)
    ):
        for flags in FILTER_FLAGS | UNINTERRUPTED, FILTER_FLAGS:
            fd = int(
                _libc.syscall(*map(ctypes.c_long, (call, SET_FILTER, flags)), program)
            )
            if fd >= 0:
                return fd
            number = ctypes.get_errno()
    raise OSError(number, "no seccomp listener can be created")


def check_still_waiting(listener: int, number: int) -> None:
    """Raise OSError unless the held call with this number still awaits its answer."""
    fcntl.ioctl(listener, IS_VALID, struct.pack("=Q", number))


def answer_on_same_core(listener: int) -> None:
    """Wake a listener on the core of each held call, for speed, if Linux can."""
    try:
        fcntl.ioctl(listener, SET_FLAGS, ON_SAME_CORE)
    except (OSError, ValueError):
        pass


def as_c_int(word: int) -> int:
    """Return the value of a system call's argument that has the C type int."""
    return ctypes.c_int(word).value


def _give_up_privileges() -> None:
    """Drop the capabilities with which this thread could ignore the modes of files."""
    if os.geteuid():
        header = ctypes.create_string_buffer(struct.pack("Ii", CAPABILITIES_3, 0))
        _libc.capset(header, struct.pack("2I16x", CHROOT_AND_PTRACE, CHROOT_AND_PTRACE))


def are_apart(first: str, second: str) -> bool:
    """Return whether two directories are on different mounts. Nothing is renamed."""
    try:
        os.rename(first + "/.", second + "/.")
    except OSError as error:
        return error.errno == errno.EXDEV
    return False


def _is_being_written(path: str) -> bool:
    """Return whether a file is open for writing, in which case it gets no lease."""
    fd = os.open(path, os.O_RDONLY)
    try:
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)  # which the parent ignores
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except OSError as error:
        return error.errno == errno.EAGAIN
    finally:
        os.close(fd)
    return False


def _places_in_use(pid: int) -> set[str]:
    """Return the directories that the processes of a view are in, or have open."""
    view = os.readlink(f"/proc/{pid}/ns/mnt")
    places = set()
    for each in (f"/proc/{name}" for name in os.listdir("/proc") if name.isdigit()):
        try:
            is_inside = os.readlink(f"{each}/ns/mnt") == view
            fds = [f"fd/{fd}" for fd in os.listdir(f"{each}/fd")] if is_inside else []
        except OSError:  # It has ended, or is another user's.
            continue
        if not is_inside:
            continue
        for link in (f"{each}/{name}" for name in ["cwd", *fds]):
            try:
                target = os.readlink(link)
                if os.path.isdir(link):
                    places.add(target)
            except OSError:
                pass
    return places


class Name:
    """One side of a rename. `path` leads there from any thread, until `close`."""

    def __init__(self, start: int, given: str) -> None:
        self.given = given
        folder, slash, name = given.rstrip("/").rpartition("/")
        if name in ("", ".", "..") or given.startswith(("/proc/", "/dev/fd/")):
            raise OSError(errno.EINVAL, "only the kernel knows what that means")
        self._fd = os.open(folder + slash or ".", O_PATH | os.O_DIRECTORY, dir_fd=start)
        self.folder = f"/proc/self/fd/{self._fd}"
        self.path = f"{self.folder}/{name}"
        self.device = os.fstat(self._fd).st_dev

    def has(self, inode: int) -> bool:
        """Return whether it is still the name of a file."""
        try:
            return os.lstat(self.path).st_ino == inode
        except OSError:
            return False

    def close(self) -> None:
        """Let go of its folder."""
        os.close(self._fd)


class TreeCopy:
    """Copies a tree of files, or with `links` makes hard links to them.

    `may_take` is given the status of each entry, and can refuse the copy.
    """

    def __init__(self, may_take: Callable[[os.stat_result], bool], links: bool) -> None:
        self._may_take = may_take
        self._links = links
        self._copies: dict[tuple[int, int], str] = {}  # of files with several names

    def make(self, source: str, copy: str) -> None:
        """Copy `source` to the new path `copy`. Raises RenameRefused or OSError."""
        import shutil

        status = os.lstat(source)
        identity = status.st_dev, status.st_ino
        if not self._may_take(status):
            raise RenameRefused
        if stat.S_ISDIR(status.st_mode):
            if are_apart(source, os.path.dirname(source)):  # a mount point
                raise RenameRefused
            os.mkdir(copy, 0o700)
            for name in os.listdir(source):
                self.make(f"{source}/{name}", f"{copy}/{name}")
            shutil.copystat(source, copy)
        elif self._links or identity in self._copies:
            os.link(self._copies.get(identity, source), copy, follow_symlinks=False)
        elif stat.S_ISLNK(status.st_mode) or (
            stat.S_ISREG(status.st_mode) and not _is_being_written(source)
        ):
            shutil.copy2(source, copy, follow_symlinks=False)
            if status.st_nlink > 1:
                self._copies[identity] = copy
        else:
            raise RenameRefused


def remove(path: str) -> None:
    """Remove a tree, whatever the modes of its folders."""
    if not stat.S_ISDIR(os.lstat(path).st_mode):
        return os.unlink(path)
    if not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        os.chmod(path, 0o700)
    for name in os.listdir(path):
        remove(f"{path}/{name}")
    os.rmdir(path)


class Renamer:
    """Handles the renames of all processes that the creating thread starts later.

    That needs privileges, as in a view's user namespace. Raises OSError.
    """

    def __init__(self) -> None:
        self._devices: set[int] = set()  # of the present view's overlays
        self._since_ns = 0
        self._refused: list[tuple[Name, int]] = []  # sources, with their inodes
        self._was_interrupted = False
        self._fd = -1  # the listener
        self._is_over = threading.Event()  # Then no further call is answered.
        self._busy = threading.Lock()
        with self._busy:  # The thread itself must stay unfiltered.
            try:
                threading.Thread(target=self._serve, daemon=True).start()
            except RuntimeError:
                raise BlockingIOError("no thread can be started") from None
            self._listen()

    def _instructions(self) -> bytes:
        return rename_rules()

    def _listen(self) -> None:
        try:
            self._fd = listen(self._instructions())
        except OSError as error:
            if error.errno not in NEVER_LISTENS:
                raise

    def begin(self, overlays: list[str]) -> None:
        """In a view: learn which mounts belong to it."""
        self._devices = {os.stat(path).st_dev for path in overlays}
        self._since_ns = time.time_ns() - TICK_NS

    def on_task(self) -> None:
        """Learn that a task is about to start."""

    @property
    def has_news(self) -> bool:
        """Whether `end` may have something to report."""
        # A short task often ends before the thread that has answered it runs again.
        if not self._busy.acquire(timeout=SETTLE_S):
            return True
        self._busy.release()
        return bool(self._refused) or self._was_interrupted

    def end(self) -> list[str]:
        """After a task: return the parent's replies about it."""
        with self._busy:
            lines = ["interrupted"] if self._was_interrupted else []
            self._forget_moved()
            for name, _ in self._refused[:1]:
                lines.append("unrenamed " + " ".join(name.given.split()))
            for name, _ in self._refused:
                name.close()
            self._refused = []
            self._was_interrupted = False
        return lines

    def _forget_moved(self) -> None:
        for name, inode in list(self._refused):
            if not name.has(inode):
                self._refused.remove((name, inode))
                name.close()

    # --- the thread -------------------------------------------------------------------

    def _serve(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, range(1, 32))
        self._has_own_root = not _libc.unshare(CLONE_FS)
        if not self._settle_in():
            return
        _give_up_privileges()
        while not self._is_over.is_set():
            notice = bytearray(NOTICE.size)
            try:
                fcntl.ioctl(self._fd, RECEIVE, notice)
                with self._busy:
                    self._answer(*NOTICE.unpack(notice))
            except InterruptedError:
                pass
            except OSError:  # A signal has ended the call, and may not restart it.
                self._on_interrupted()

    def _settle_in(self) -> bool:
        """Wait for the listener, and return whether there is one."""
        self._root = os.open("/", O_PATH)
        with self._busy:
            return self._fd >= 0

    def _on_interrupted(self) -> None:
        self._was_interrupted = True

    def _answer(self, number: int, pid: int, call: int, kind: int, *words: int) -> None:
        _, at, with_flags = CALLS[kind]
        if call not in (at, with_flags):
            words = AT_FDCWD, words[0], AT_FDCWD, words[1]
        flags = words[4] % 2**32 if call == with_flags else 0
        error = BY_KERNEL
        names: list[Name] = []
        try:
            if self._has_own_root and os.stat(f"/proc/{pid}").st_uid == os.geteuid():
                self._resolve(pid, words, names)
                error = self._rename(pid, number, names[0], names[1], flags)
        except Exception:  # This thread must go on. The kernel finds a bad path too.
            pass
        finally:
            for name in names:
                if not (self._refused and self._refused[-1][0] is name):
                    name.close()
            answer = (0, 0, 1) if error == BY_KERNEL else (0, -error, 0)
            fcntl.ioctl(self._fd, SEND, ANSWER.pack(number, *answer))

    def _resolve(self, pid: int, words: tuple[int, ...], names: list[Name]) -> None:
        """Add the source and the destination, as a process sees them."""
        starts = (as_c_int(each) for each in words[0:4:2])
        links = ["cwd" if each == AT_FDCWD else f"fd/{each}" for each in starts]
        fds = [os.open(f"/proc/{pid}/mem", os.O_RDONLY)]
        try:
            texts = [os.pread(fds[0], PATH_BYTES, address) for address in words[1:4:2]]
            for link in ("root", *links):
                fds.append(os.open(f"/proc/{pid}/{link}", O_PATH))
            self._change_root(fds[1])  # for absolute paths and links
            for start, text in zip(fds[2:], texts):
                names.append(Name(start, os.fsdecode(text.partition(b"\0")[0])))
        finally:
            self._change_root(self._root)
            for fd in fds:
                os.close(fd)

    def _change_root(self, fd: int) -> None:
        os.fchdir(fd)
        os.chroot(".")

    def _rename(self, pid: int, number: int, old: Name, new: Name, flags: int) -> int:
        """Return 0, an error number or BY_KERNEL."""
        if self._devices.isdisjoint((old.device, new.device)):
            return BY_KERNEL
        is_apart = are_apart(old.folder, new.folder)
        try:
            status = os.lstat(old.path)
        except FileNotFoundError:
            return errno.ENOENT
        is_directory = stat.S_ISDIR(status.st_mode)
        if not is_directory and "/" in (old.given[-1], new.given[-1]):
            return errno.ENOTDIR
        if flags == NO_REPLACE and os.path.lexists(new.path):
            return errno.EEXIST
        if not is_apart and (not is_directory or flags > NO_REPLACE):
            return BY_KERNEL
        error = errno.EXDEV if is_apart else _error_of_rename(old.path, new.path)
        if error != errno.EXDEV:
            return error
        if not all(os.access(each.folder, os.W_OK) for each in (old, new)):
            return errno.EACCES
        try:
            if flags > NO_REPLACE or (is_directory and _is_in_use(pid, old)):
                raise RenameRefused
            return self._move(number, old, new, is_apart)
        except (OSError, RecursionError, RenameRefused):
            self._note_refusal(old, status.st_ino)
            return errno.EXDEV

    def _note_refusal(self, source: Name, inode: int) -> None:
        self._forget_moved()
        if len(self._refused) < REFUSED_MAX:
            self._refused.append((source, inode))

    def _move(self, number: int, old: Name, new: Name, is_apart: bool) -> int:
        def may_take(status: os.stat_result) -> bool:
            check_still_waiting(self._fd, number)
            return old.device in self._devices or status.st_ctime_ns >= self._since_ns

        if os.path.lexists(new.path) and os.path.samestat(
            *map(os.lstat, (old.path, new.path))
        ):
            return 0  # It is one file, under two mounts.
        copy = f"{new.folder}/{PART_PREFIX}{os.urandom(6).hex()}_0"
        try:
            TreeCopy(may_take, links=not is_apart).make(old.path, copy)
            error = _error_of_rename(copy, new.path)
        finally:
            if os.path.lexists(copy):
                remove(copy)
        if not error:
            remove(old.path)
        return error


def _is_in_use(pid: int, directory: Name) -> bool:
    top = f"{os.readlink(directory.folder).rstrip('/')}/"
    top += os.path.basename(directory.path) + "/"
    return any((place + "/").startswith(top) for place in _places_in_use(pid))


def _error_of_rename(old: str, new: str) -> int:
    try:
        os.rename(old, new)
    except OSError as error:
        return error.errno or errno.EIO
    return 0
