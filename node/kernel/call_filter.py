"""The seccomp filter of a sealed copy. A call that it does not list is held.

libseccomp, which apt and systemd need too, knows each architecture's numbers. A name
that it does not know is left out.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import signal
from typing import Iterable

from node.kernel.rename_filter import ALLOW, ANSWER, NOTIFY, SEND

# These concern the calling process, or descriptors that it was allowed to open.
HARMLESS = """
    read readv pread64 preadv preadv2 write writev pwrite64 pwritev pwritev2 lseek
    _llseek sendfile sendfile64 splice vmsplice tee copy_file_range
    fallocate fsync fdatasync sync syncfs sync_file_range sync_file_range2
    arm_sync_file_range fadvise64 fadvise64_64 arm_fadvise64_64 readahead close
    close_range dup dup2 dup3 pipe pipe2 memfd_create eventfd eventfd2 io_setup
    io_destroy io_submit io_cancel io_getevents

    fstat fstat64 statfs statfs64 fstatfs fstatfs64 getxattr lgetxattr fgetxattr
    listxattr llistxattr flistxattr getcwd fchdir umask inotify_init inotify_init1
    inotify_add_watch inotify_rm_watch

    poll ppoll ppoll_time64 select _newselect pselect6 pselect6_time64 epoll_create
    epoll_create1 epoll_ctl epoll_wait epoll_pwait epoll_pwait2

    socketpair accept accept4 send recv recvfrom recvmsg recvmmsg shutdown getsockname
    getpeername getsockopt setsockopt

    brk mmap mmap2 munmap mremap mprotect madvise msync mincore mlock mlock2 mlockall
    munlock munlockall mbind get_mempolicy set_mempolicy membarrier pkey_alloc pkey_free
    pkey_mprotect map_shadow_stack mseal cacheflush

    clone clone3 fork vfork execve execveat exit wait4 waitid waitpid setpgid setsid
    futex futex_time64 futex_waitv rseq set_robust_list get_robust_list set_tid_address
    set_thread_area get_thread_area set_tls arch_prctl prctl personality nice setrlimit
    sched_yield restart_syscall setresuid setresuid32 setresgid setresgid32 seccomp
    landlock_create_ruleset landlock_add_rule landlock_restrict_self

    getpid getppid gettid getpgid getpgrp getsid getuid getuid32 geteuid geteuid32
    getgid getgid32 getegid getegid32 getresuid getresuid32 getresgid getresgid32
    getgroups getgroups32 capget getrlimit ugetrlimit getrusage getpriority ioprio_get
    getcpu getrandom sysinfo uname times sched_getaffinity sched_getparam sched_getattr
    sched_getscheduler sched_get_priority_max sched_get_priority_min

    sigprocmask rt_sigprocmask sigreturn rt_sigreturn rt_sigpending sigsuspend
    rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 sigaltstack signalfd signalfd4
    pause

    time gettimeofday clock_gettime clock_gettime64 clock_getres clock_getres_time64
    nanosleep clock_nanosleep clock_nanosleep_time64 getitimer timer_delete
    timer_settime timer_settime64 timer_gettime timer_gettime64 timer_getoverrun
    timerfd_create timerfd_settime timerfd_settime64 timerfd_gettime timerfd_gettime64
""".split()
ALL_BITS, AT_EMPTY_PATH, F_DUPFD_CLOEXEC = 0xFFFFFFFF, 0x1000, 1030
# Their handlers are examined; see interruptions.py. A shell sets many others each time.
FOLLOWED_SIGNALS = signal.SIGCHLD, signal.SIGURG, signal.SIGALRM
# With the position of an argument, a mask, and the value that makes the call harmless.
HARMLESS_WITH = [
    *(
        (name, 1, ALL_BITS, command)
        for name in ("fcntl", "fcntl64")
        for command in (*range(fcntl.F_SETFL + 1), F_DUPFD_CLOEXEC)
    ),
    ("ioctl", 1, 0xFF00, ord("T") << 8),  # as in isatty; a copy can open no terminal
    ("newfstatat", 3, AT_EMPTY_PATH, AT_EMPTY_PATH),
    ("fstatat64", 3, AT_EMPTY_PATH, AT_EMPTY_PATH),
    ("statx", 2, AT_EMPTY_PATH, AT_EMPTY_PATH),
    ("prlimit64", 0, ALL_BITS, 0),
    *(
        ("rt_sigaction", 0, ALL_BITS, number)
        for number in range(1, signal.NSIG)
        if number not in FOLLOWED_SIGNALS
    ),
]
FOREIGN_ACTION, MASKED_EQUAL = 2, 7  # from seccomp.h
FILTER_BYTES_MAX = 8 * 4096


class _ArgumentTest(ctypes.Structure):
    _fields_ = (
        ("position", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("mask", ctypes.c_uint64),
        ("value", ctypes.c_uint64),
    )


class CallFilter:
    """The filter for this Python's architecture. Raises OSError."""

    def __init__(self) -> None:
        library = self._library = ctypes.CDLL("libseccomp.so.2")
        library.seccomp_init.restype = ctypes.c_void_p
        library.seccomp_syscall_resolve_num_arch.restype = ctypes.c_char_p
        self.architecture: int = library.seccomp_arch_native() & ALL_BITS
        self._names: dict[int, str] = {}
        self._context = ctypes.c_void_p(library.seccomp_init(NOTIFY))
        self._call("seccomp_attr_set", FOREIGN_ACTION, NOTIFY)
        for name in HARMLESS:
            self._allow(name, ())
        for name, position, mask, value in HARMLESS_WITH:
            self._allow(name, [_ArgumentTest(position, MASKED_EQUAL, mask, value)])

    def _call(self, function: str, *arguments: object) -> None:
        if getattr(self._library, function)(self._context, *arguments):
            raise OSError("libseccomp cannot make its filter")

    def _allow(self, name: str, conditions: Iterable[_ArgumentTest]) -> None:
        number = self._library.seccomp_syscall_resolve_name(name.encode())
        each = list(conditions)
        array = (_ArgumentTest * len(each))(*each)
        if number != -1:
            self._call("seccomp_rule_add_array", ALLOW, number, len(each), array)

    def program(self) -> bytes:
        """Return its instructions."""
        reader, writer = os.pipe()
        try:
            self._call("seccomp_export_bpf", writer)
            return os.read(reader, FILTER_BYTES_MAX)
        finally:
            os.close(reader)
            os.close(writer)

    def name_of(self, number: int) -> str:
        """Return the name of a call, or else its number."""
        if number not in self._names:
            name = self._library.seccomp_syscall_resolve_num_arch(0, number)
            self._names[number] = name.decode() if name else str(number)
        return self._names[number]


def answer(listener: int, number: int, error: int) -> None:
    """Fail a held call, or without an error let the kernel do it. Raises OSError."""
    fcntl.ioctl(listener, SEND, ANSWER.pack(number, 0, -error, not error))
