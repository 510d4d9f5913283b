"""Holding the system calls that mean something else in a view, and asking the node.

This extends the filter of rename_filter.py, since a process can have only one listener.
A held call becomes a *question*, which node/runs/questions.py answers:

    tcp PID HOST PORT     it connects, or sends a datagram (udp)
    unix PID NAME         the same for a socket file, or an abstract name
    bind PID KIND ...     it binds a socket to an address of one of these kinds
    hidden PID            it does one of these, but its memory may not be read
    lock PID PATH FILE    it calls flock, or waits for a lock; FILE is DEVICE:INODE
    try PID PATH FILE     the same, for an exclusive flock that does not wait
    room PID              it reserves more room in its view than the disk has
    set-id PID PATH       it starts such a program; see copy_filter.py

Names and paths are in hex. The question travels with a pipe, into which the node writes
an error number, or 0 to let the call proceed. If the node closes the pipe instead, the
call stays held, because its run is being stopped.

A task asks each allowed question once. It never asks about the system's own services,
so an ordinary task does not wait for its node at all. A datagram that is addressed
through sendmsg, and calls through io_uring, are not seen.

It also notes a hard link across a view's mounts, unless the task makes that file in
another way, and a *sign* that may explain a failure: a change to a group that a view
lacks. The calls that write files go to write_log.py.

The parent process of tasks gets this source from its node, with what it imports.
"""

from __future__ import annotations

import fcntl
import os
import select
import socket
import struct

from node.kernel.process_memory import read_memory
from node.kernel.rename_filter import (
    ALLOW,
    ANSWER,
    AT_FDCWD,
    CALLS,
    JUMP_IF_EQUAL,
    LOAD,
    NOTIFY,
    REFUSED_MAX,
    RETURN,
    SEND,
    Name,
    Renamer,
    answer_on_same_core,
    are_apart,
    as_c_int,
    check_still_waiting,
    rename_rules,
)
from node.kernel.write_log import CUTTING, OPENING, RENAMING, WRITING, WriteLog

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from typing import Callable, Sequence

ARCHITECTURES = tuple(CALLS)  # x86-64, i386, 64-bit ARM and 32-bit ARM
NUMBERS = {  # in that order; 0 where a call does not exist
    "connect": (42, 362, 203, 283),
    "bind": (49, 361, 200, 282),
    "sendto": (44, 369, 206, 290),
    "socketcall": (0, 102, 0, 0),
    "flock": (73, 143, 32, 143),
    "fcntl": (72, 221, 25, 221),  # On 32 bits, that is fcntl64.
    "fallocate": (285, 324, 47, 352),
    "link": (86, 9, 0, 9),
    "linkat": (265, 303, 37, 330),
    "chown": (92, 212, 0, 212),  # On 32 bits, these three are chown32 and so on.
    "lchown": (94, 198, 0, 198),
    "fchown": (93, 207, 55, 207),
    "fchownat": (260, 298, 54, 325),
    "execve": (59, 11, 221, 11),
    "execveat": (322, 358, 281, 387),
    "open": (2, 5, 0, 5),
    "openat": (257, 295, 56, 322),
    "creat": (85, 8, 0, 8),
    "ftruncate": (77, 93, 46, 93),
    "ftruncate64": (0, 194, 0, 194),
    "rename": (82, 38, 0, 38),
    "renameat": (264, 302, 38, 329),
    "renameat2": (316, 353, 276, 382),
}
NAMES = {
    (architecture, number): name
    for name, numbers in NUMBERS.items()
    for architecture, number in zip(ARCHITECTURES, numbers)
    if number
}
CONNECTING = "connect", "bind", "sendto", "socketcall"
LINKING = "link", "linkat"
OWNING = "chown", "lchown", "fchown", "fchownat"
IN_A_VIEW = (*CONNECTING, *LINKING, "flock", "fcntl", "fallocate", *OPENING, *CUTTING)
# A view has only the user's own group. It shows all others as 65534, which `cp -a` then
# tries to keep.
USUAL_GROUPS = 2**32 - 1, os.getegid(), 65534
IS_WIDE = 0x80000000  # in an audit number
SOCKET_CALLS = {2: "bind", 3: "connect", 11: "sendto"}
# F_SETLKW and its variants. SQLite makes four calls of F_SETLK for each query.
LOCK_COMMANDS = 7, 14, 38
TRYING = "flock", fcntl.LOCK_EX | fcntl.LOCK_NB
# The position of an argument, some values, and whether these are the ones to hold.
HELD_WITH = {
    "sendto": (5, (0,), False),
    "fcntl": (1, LOCK_COMMANDS, True),
    "fallocate": (1, (0, 1), True),  # Other modes free room.
    "socketcall": (0, tuple(SOCKET_CALLS), True),
    **{name: (3 if name == "fchownat" else 2, USUAL_GROUPS, False) for name in OWNING},
}
FLAGS_AT = {"open": 1, "openat": 2}  # These are held only if they open for writing.
JUMP_IF_ANY_SET = 0x45
ARGUMENTS_AT = 16  # in a struct seccomp_data
ADDRESS_BYTES_MAX = 128
LOOK_S = 0.1  # between two looks at whether a call still waits for its answer

# Each machine has its own name resolution, logging, desktop and GPU driver. Libraries
# also connect to port 0, only to sort addresses.
SYSTEM_PORTS = 0, 53, 514, 5353, 5355
SYSTEM_SOCKETS = (
    *("/run/nscd/", "/run/nslcd/", "/run/avahi-daemon/", "/run/systemd/", "/dev/log"),
    *("/var/lib/sss/", "/run/samba/winbindd/", "/run/dbus/", "/tmp/dbus-"),
    *("/tmp/.X11-unix/", "/tmp/.ICE-unix/", "/run/nvidia", "/tmp/nvidia"),
)
DESKTOP_SOCKETS = "bus", "at-spi/", "wayland-", "pulse/", "pipewire-"  # in /run/user/N


def rules_for(names: Sequence[str]) -> bytes:
    """Return instructions that hold some calls, and pass the others on to the next."""
    rules = []
    for column, architecture in enumerate(ARCHITECTURES):
        block = [(LOAD, 0, 0, 0)]
        for name in (name for name in names if NUMBERS[name][column]):
            verdict = _verdict_on(name)
            block += [(JUMP_IF_EQUAL, 0, len(verdict), NUMBERS[name][column]), *verdict]
        rules += [(LOAD, 0, 0, 4), (JUMP_IF_EQUAL, 0, len(block), architecture), *block]
    return b"".join(struct.pack("HBBI", *rule) for rule in rules)


def _verdict_on(name: str) -> list[tuple[int, int, int, int]]:
    if name in FLAGS_AT:
        flags = LOAD, 0, 0, ARGUMENTS_AT + 8 * FLAGS_AT[name]
        test = JUMP_IF_ANY_SET, 0, 1, os.O_ACCMODE
        return [flags, test, (RETURN, 0, 0, NOTIFY), (RETURN, 0, 0, ALLOW)]
    if name not in HELD_WITH:
        return [(RETURN, 0, 0, NOTIFY)]
    position, values, is_held = HELD_WITH[name]
    tests = [(JUMP_IF_EQUAL, len(values) - i, 0, each) for i, each in enumerate(values)]
    actions = (ALLOW, NOTIFY) if is_held else (NOTIFY, ALLOW)
    ends = [(RETURN, 0, 0, action) for action in actions]
    return [(LOAD, 0, 0, ARGUMENTS_AT + 8 * position), *tests, *ends]


def _is_systems(path: str) -> bool:
    path = path[len("/var") :] if path.startswith("/var/run/") else path
    if path.startswith("/run/user/"):
        return path.split("/", 4)[-1].startswith(DESKTOP_SOCKETS)
    return path.startswith(SYSTEM_SOCKETS)


def _about_address(pid: int, fd: int, pointer: int, size: int) -> tuple[str, ...]:
    address = read_memory(pid, pointer, min(as_c_int(size), ADDRESS_BYTES_MAX))
    (family,) = struct.unpack_from("H", address)
    if family == socket.AF_UNIX:
        is_abstract = address[2:3] == b"\0"
        name = address[2:] if is_abstract else address[2:].partition(b"\0")[0]
        if not name.startswith((b"\0", b"/")):
            name = os.path.join(os.readlink(b"/proc/%d/cwd" % pid), name)
        is_systems = _is_systems(name.lstrip(b"\0").decode("utf-8", "replace"))
        return () if is_systems else ("unix", name.hex())
    port = int.from_bytes(address[2:4], "big")
    if family not in (socket.AF_INET, socket.AF_INET6) or port in SYSTEM_PORTS:
        return ()
    host = address[4:8] if family == socket.AF_INET else address[8:24]
    try:
        protocol = os.getxattr(f"/proc/{pid}/fd/{fd}", "system.sockprotoname")
    except PermissionError:  # The process guards its secrets, as ssh does.
        protocol = b"TCP"
    return "tcp" if b"TCP" in protocol else "udp", host.hex(), str(port)


class Questioner(Renamer):
    """Also asks about the held calls of all that the creating thread starts later.

    `send` passes a line and a descriptor to the node.
    """

    def __init__(self, send: Callable[[str, int], None]) -> None:
        self._send = send
        self._allowed: set[tuple[str, ...]] = set()
        self._has_changed_group = False
        self._unlinked: list[Name] = []  # where the kernel has refused a hard link
        self._writes = WriteLog()
        super().__init__()

    def take_writes(self) -> list[str]:
        """After a task: return the parent's reply about its files, if it has seen."""
        return [self._writes.take()] if self._fd >= 0 else []

    def on_task(self) -> None:
        """Learn that a task is about to start."""
        self._allowed = set()
        self._has_changed_group = False
        while self._unlinked:
            self._unlinked.pop().close()

    @property
    def has_news(self) -> bool:
        """Whether `end` may have something to report."""
        return super().has_news or bool(self._signs())

    def end(self) -> list[str]:
        """After a task: return the parent's replies about it."""
        lines = super().end() + self._signs()
        self.on_task()  # An open folder would keep the view mounted.
        return lines

    def _signs(self) -> list[str]:
        for name in self._unlinked:
            if not os.path.lexists(name.path):
                return ["unlinked " + " ".join(name.given.split())]
        return ["sign a change of group"] if self._has_changed_group else []

    def _instructions(self) -> bytes:
        return rules_for(IN_A_VIEW + (OWNING if os.geteuid() else ())) + rename_rules()

    def _settle_in(self) -> bool:
        has_listener = super()._settle_in()
        answer_on_same_core(self._fd)
        return has_listener

    def _answer(self, number: int, pid: int, call: int, kind: int, *words: int) -> None:
        name = NAMES[kind, call]
        if name in WRITING:
            self._writes.note(name, pid, words)
            if name in RENAMING and self._devices:
                return super()._answer(number, pid, call, kind, *words)
            return self._let_pass(number)
        try:
            question = self._question(name, pid, bool(kind & IS_WIDE), words)
        except (OSError, struct.error):  # The kernel finds a bad argument too.
            question = ()
        error = 0
        if question and question not in self._allowed:
            answer = self._ask(number, pid, question)
            if not answer:
                return None
            error = answer[0]
            if not error:
                self._allowed.add(question)
        fcntl.ioctl(self._fd, SEND, ANSWER.pack(number, 0, -error, not error))

    def _let_pass(self, number: int) -> None:
        try:
            fcntl.ioctl(self._fd, SEND, ANSWER.pack(number, 0, 0, True))
        except FileNotFoundError:  # A signal has come, as it may for any open.
            pass

    def _question(
        self, name: str, pid: int, is_wide: bool, words: Sequence[int]
    ) -> tuple[str, ...]:
        """Return the words of a call's question without its pid, or none."""
        if name in LINKING or name in OWNING:
            self._note_sign(name, pid, words)
            return ()
        if name == "socketcall":
            name = SOCKET_CALLS[as_c_int(words[0])]
            words = struct.unpack("6I", read_memory(pid, words[1], 24))
        fd = as_c_int(words[0])
        if name in ("connect", "sendto"):
            pointer, size = words[1:3] if name == "connect" else words[4:6]
            return _about_address(pid, fd, pointer, size)
        if name == "bind":
            is_chosen = as_c_int(words[2]) > 2  # Otherwise the kernel invents a name.
            address = _about_address(pid, fd, words[1], words[2]) if is_chosen else ()
            return ("bind", *address) if address else ()
        file = b"/proc/%d/fd/%d" % (pid, fd)
        status = os.stat(file)
        if name != "fallocate":
            kind = "try" if (name, as_c_int(words[1])) == TRYING else "lock"
            return kind, os.readlink(file).hex(), f"{status.st_dev}:{status.st_ino}"
        size = words[3] if is_wide else words[4] + (words[5] << 32)
        if status.st_dev not in self._devices:
            return ()
        disk = os.statvfs(file)
        room = disk.f_bavail * disk.f_frsize + status.st_blocks * 512
        return ("room",) if disk.f_blocks and size > room else ()

    def _note_sign(self, call: str, pid: int, words: Sequence[int]) -> None:
        self._has_changed_group |= call in OWNING
        if call in OWNING or not self._has_own_root:
            return
        paths = (AT_FDCWD, words[0], AT_FDCWD, words[1]) if call == "link" else words
        names: list[Name] = []
        try:
            self._resolve(pid, tuple(paths), names)
            old, new = names
            is_ours = not self._devices.isdisjoint((old.device, new.device))
            has_room = len(self._unlinked) < REFUSED_MAX
            if is_ours and has_room and are_apart(old.folder, new.folder):
                self._unlinked.append(names.pop())
        finally:
            for name in names:
                name.close()

    def _ask(self, number: int, pid: int, question: Sequence[str]) -> bytes:
        """Return the node's answer. Raises OSError once the call has ended."""
        reader, writer = os.pipe()
        try:
            try:
                self._send(" ".join([question[0], str(pid), *question[1:]]), writer)
            finally:
                os.close(writer)
            while not select.select([reader], [], [], LOOK_S)[0]:
                check_still_waiting(self._fd, number)
            return os.read(reader, 1)
        finally:
            os.close(reader)
