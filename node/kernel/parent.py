"""The parent process of tasks. This is a program of its own; slots.py starts it.

A node does not start a task's bash itself, because scripts signal their parent
(`kill $PPID`) and SIGKILL and SIGSTOP cannot be caught. Each running task has one of
these processes instead. It is reused for later tasks, so a short task pays for two
messages, not for a Python start.

It must not import anything of Leoronic's: its source arrives over standard input.

Standard input is a socket. A request is a 4-byte length and a marshalled tuple, sent
with the descriptors for the task's stdin (unless that is a path), stdout and stderr.
Replies are lines:

    ready IS_REAPER         once, at the start
    refused REASON          bash could not be started
    unmounted REASON        the task's view could not be entered; `exited` follows
    unrenamed PATH          its view has refused a rename; see rename_filter.py
    unlinked PATH           its view has refused a hard link; see question_filter.py
    sign TEXT               something else that it has refused; see question_filter.py
    interrupted             a signal has ended one of its held system calls
    asks QUESTION           with a pipe for the answer; see question_filter.py
    opened PATH...          in hex: files in its view's watched folders, each once
    wrote PATH:LOOK...      in hex: how a task has written its files; see write_log.py
    read PATH:FLAG...       in hex: whether it has first read its inputs; see inotify.py
    breach REASON           a sealed copy must be killed; see node/view/seal/
    disturbed REASON        the same, but another copy may well succeed
    signal NUMBER           this process received a signal while the task ran
    exited STATUS CPU PEAK  bash has ended; STATUS is its wait status
    gone CPU PEAK           so has everything that it started (only from a reaper)

A batch is several tasks in one view, one after the other. Its request comes with a
*leash* instead of outputs: a pipe that the node closes to let no further task start.

    quick STATUS CPU PEAK AT TOOK FOLDER OUT ERR    a task has ended without incident
    watch AT CLOCK          this is the last task; the pipes of its output are attached

After `watch`, it is reported like a single task. Anything unusual makes a task the
last: a signal, much output, a process that it leaves, a denial by the view's server, a
refused rename, or a write that cannot be undone. So only the node has rules for these.

A reaper (PR_SET_CHILD_SUBREAPER) adopts orphans, so everything that a task starts stays
below this process. When the socket closes, all of that is killed.
"""

from __future__ import annotations

import fcntl
import marshal
import os
import resource
import select
import signal
import socket
import struct
import sys
import termios
import time

TYPE_CHECKING = False  # typing would slow the start
if TYPE_CHECKING:
    from types import ModuleType
    from typing import Callable, Protocol  # novm

    class ViewEntrance(Protocol):
        """The class ViewClient of node/kernel/namespaces.py."""

        def start(
            self,
            scratch: str,
            steps: list[list[str]],
            directory: str,
            spawn: Callable[[str], None],
        ) -> None: ...
        def leave(self) -> None: ...

    class ViewUndoer(Protocol):
        """The class WriteUndoer of node/view/writes/undoing.py."""

        def begin(self) -> None: ...

        def undo(self, folder: str) -> bool | None: ...

        def close(self) -> None: ...

    class UseWatch(Protocol):
        """The class OpenWatch of node/kernel/inotify.py."""

        fd: int

        def begin(self, folders: list[str]) -> None: ...

        def take_opened(self) -> list[str]: ...

        def on_task(self, paths: list[str]) -> None: ...

        def take_reads(self) -> list[str]: ...

    class ViewRenamer(Protocol):
        """The class Renamer of node/kernel/rename_filter.py."""

        @property
        def has_news(self) -> bool: ...

        def begin(self, overlays: list[str]) -> None: ...

        def on_task(self) -> None: ...

        def take_writes(self) -> list[str]: ...

        def end(self) -> list[str]: ...

    Environ = dict[bytes, bytes]  # novm
    Sources = list[tuple[str, str]]  # novm; names of modules, and their texts
    Sealing = tuple[Sources, str]  # novm
    Words = list[str]  # novm
    View = tuple[Sources, int, str, list[Words], Words, Words, Sealing | None]  # novm
    Task = tuple[bytes, Environ, bool, Words]  # novm; whether it is plain; its inputs
    Tasks = list[Task]  # novm


LENGTH = struct.Struct("I")
DESCRIPTORS = struct.Struct("2i")  # stdout and stderr

ARGUMENT_BYTES_MAX = (128 << 10) - 1  # Linux's limit for one argument
PR_SET_CHILD_SUBREAPER, PR_SET_PTRACER = 36, 0x59616D61
RLIMIT_LOCKS = 10  # carries the mark; see processes.py
RAISED = {resource.RLIMIT_STACK: 1024, resource.RLIMIT_NOFILE: 1}  # with bash's units
UNMOUNTED_STATUS = 126 << 8  # as if bash had found a command that it cannot execute
FAILED_STATUS_MAX = 127 << 8  # A shell reports a signal by a higher exit code.
CLOCK_BOOTTIME = 7  # as in node/loop.py
FULL_LOOK_S = 0.02  # between two looks at whether a task of a batch has filled a pipe
QUICK_BYTES_MAX, BATCH_BYTES_MAX = 64 << 10, 1 << 20  # of one output, and of all
OOM_SCORE = "500"  # of 1000: the kernel kills tasks before their node
COPY_OOM_SCORE = "1000"  # and a sealed copy before any task
RESERVED_PROCESSES = 256  # of the user's limit, for the node and for logins

# The kernel accepts one autogroup change each 0.1 s from all users other than root.
AUTOGROUP_PAUSE_S, AUTOGROUP_ATTEMPTS = 0.05, 400
KILL_PAUSE_S, KILL_ATTEMPTS = 0.005, 200  # a process stuck in a disk cannot be killed

HARMLESS = {signal.SIGCHLD, signal.SIGCONT, signal.SIGURG, signal.SIGWINCH}
FAULTS = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
UNCATCHABLE = {signal.SIGKILL, signal.SIGSTOP}
SIGNALS = [*range(1, 32), *range(signal.SIGRTMIN, signal.SIGRTMAX + 1)]


def prctl(option: int, value: int) -> bool:
    """Set a property of this process; return False if that is impossible."""
    try:
        import ctypes

        arguments = map(ctypes.c_ulong, (value, 0, 0, 0))
        return bool(ctypes.CDLL(None).prctl(option, *arguments) == 0)
    except (AttributeError, ImportError, OSError):  # a Python built without ctypes
        return False


def write_setting(name: str, value: str) -> bool:
    """Write a file in /proc/self; return False if it is worth trying again."""
    try:
        with open("/proc/self/" + name, "wb", 0) as file:
            os.write(file.fileno(), value.encode())  # file.write would hide EAGAIN.
    except BlockingIOError:
        return False
    except OSError:  # This kernel does not have it, or does not allow it.
        pass
    return True


def lower_priority(nice: int, ionice: str) -> None:
    """Make tasks yield the processor and the disk to other programs."""
    os.nice(max(nice - os.nice(0), 0))
    if ionice:  # The system call's number differs between processors.
        os.spawnv(os.P_WAIT, ionice, ["ionice", "-c", "3", "-p", str(os.getpid())])
    # Where the kernel groups by session, a nice value only counts within the session.
    for _ in range(AUTOGROUP_ATTEMPTS):
        if write_setting("autogroup", str(nice)):
            break
        time.sleep(AUTOGROUP_PAUSE_S)


def protect_node() -> None:
    """Make a task that exhausts memory or processes fail before its node does."""
    write_setting("oom_score_adj", OOM_SCORE)
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    if soft > 0:
        lowered = max(soft - RESERVED_PROCESSES, soft * 3 // 4)
        resource.setrlimit(resource.RLIMIT_NPROC, (lowered, hard))


def raise_limits(wanted: bytes) -> None:
    """Go up to the limits that the caller's bash has printed, if that is allowed."""
    for (kind, unit), word in zip(RAISED.items(), wanted.split()):
        soft, hard = resource.getrlimit(kind)
        limit = min(int(word) * unit, sys.maxsize) if word.isdigit() else hard
        if hard != resource.RLIM_INFINITY:
            limit = min(limit, hard)
        if soft != resource.RLIM_INFINITY and not 0 <= limit <= soft:
            resource.setrlimit(kind, (limit, hard))


def catch_signals() -> int:
    """Return a pipe that receives the number of every signal, one byte each.

    Tasks start with default handlers, because exec resets the signals that are caught.
    """
    reader, writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in SIGNALS:
        if number in FAULTS:
            signal.signal(number, signal.SIG_DFL)
        elif number not in UNCATCHABLE:
            signal.signal(number, lambda number, frame: None)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return reader


def original_environ() -> dict[bytes, bytes]:
    """Return the environment without what Python adds to it in the C locale."""
    with open("/proc/self/environ", "rb") as file:
        entries = [entry.partition(b"=") for entry in file.read().split(b"\0")]
    return {name: value for name, _, value in entries if name}


def spawn_by_fork(
    path: str, argv: list[bytes], environ: dict[bytes, bytes], fds: list[int]
) -> int:
    """Like `spawn`, but slower. This process's other threads can run meanwhile."""
    import subprocess

    process = subprocess.Popen(
        argv,
        executable=path,
        env=environ,
        stdin=fds[0],
        stdout=fds[1],
        stderr=fds[2],
        preexec_fn=os.setpgrp,
    )
    process.returncode = 0  # Otherwise subprocess would reap it.
    return process.pid


def spawn(
    path: str, argv: list[bytes], environ: dict[bytes, bytes], fds: list[int]
) -> int:
    """Start a program in a new process group, with `fds` as its 0, 1 and 2."""
    if sys.version_info >= (3, 8):
        copy = os.POSIX_SPAWN_DUP2  # novm
        copies = [(copy, fd, target) for target, fd in enumerate(fds)]
        how = os.posix_spawn  # novm
        return how(path, argv, environ, file_actions=copies, setpgroup=0)
    else:
        return spawn_by_fork(path, argv, environ, fds)


def _arguments(command: bytes) -> list[bytes]:
    """Return bash's arguments. Unique names of FILES may make a command very long."""
    if len(command) <= ARGUMENT_BYTES_MAX:
        return [b"bash", b"-c", command]
    starts = range(0, len(command), ARGUMENT_BYTES_MAX)
    parts = [command[start : start + ARGUMENT_BYTES_MAX] for start in starts]
    joined = b"".join(b"${%d}" % (index + 1) for index in range(len(parts)))
    return [b"bash", b"-c", b'eval "set --; %s"' % joined, b"bash", *parts]


def _find(name: bytes, path: bytes) -> str:
    """Return a program on a PATH, as bash would; '' if that is not certain."""
    for folder in path.split(b":"):
        full = os.fsdecode(folder + b"/" + name)
        if not folder.startswith(b"/"):
            break
        if os.path.isfile(full) and os.access(full, os.X_OK):
            return full
    return ""


def _load(sources: Sources) -> ModuleType:
    """Make modules of texts, and return the last."""
    for name, source in sources:
        module = sys.modules[name] = type(sys)(name)
        exec(source, vars(module))
    return module


def _open_watch(sources: Sources) -> UseWatch | None:
    try:
        watch: UseWatch = _load(sources).OpenWatch()
    except OSError:  # The user has too many.
        return None
    return watch


def _bytes_in(pipe: int) -> int:
    return int.from_bytes(fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)), sys.byteorder)


def children() -> list[int]:
    """Return the children of this process."""
    pids = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        try:
            with open("/proc/%s/stat" % name, "rb") as file:
                if int(file.read().rpartition(b")")[2].split()[1]) == os.getpid():
                    pids.append(int(name))
        except (IndexError, OSError):  # It has just ended.
            pass
    return pids


class Parent:
    """Runs the tasks that the node requests, one after another."""

    def __init__(self, bash: str, mark: int, umask: int) -> None:
        self._bash = bash
        self._mark = mark
        self._umask = umask
        self._node = socket.socket(fileno=0)
        self._environ = original_environ()
        self._is_reaper = prctl(PR_SET_CHILD_SUBREAPER, 1)
        # Without this, Ubuntu would not let the node's SIGILL tracer attach.
        prctl(PR_SET_PTRACER, os.getppid())
        self._signals = catch_signals()
        self._launch = spawn
        self._shell = 0  # the pid of the task's bash, until that has ended
        self._client: ViewEntrance | None = None  # set by the first task in a view
        self._renamer: ViewRenamer | None = None  # set when a task first needs it
        self._watch: UseWatch | None = None  # likewise
        self._make_undoer: Callable[..., ViewUndoer] | None = None
        self._status: int | None = None  # of the bash, until that is reported
        self._programs: dict[bytes, str] = {}  # name -> path, in the batch's view
        self._unreported: list[int] = []  # the numbers of received signals
        self._cpu_s = 0.0
        self._peak_bytes = 0

    def serve(self) -> None:
        """Serve requests until the node closes the socket or dies."""
        try:
            self._reply(["ready %d" % self._is_reaper])
            while True:
                if self._start():
                    self._supervise()
        except (ConnectionError, EOFError):
            self._abandon()

    def _reply(self, lines: list[str]) -> None:
        if lines:
            text = "".join(line + "\n" for line in lines)
            self._node.sendall(text.encode("utf-8", "replace"))

    def _ask(self, question: str, pipe: int) -> None:
        rights = socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", pipe)
        self._node.sendmsg([f"asks {question}\n".encode()], [rights])

    def _report_opens(self) -> None:
        paths = self._watch.take_opened() if self._watch else ()
        if paths:
            self._reply([" ".join(["opened", *(os.fsencode(p).hex() for p in paths)])])

    def _take_uses(self) -> list[str]:
        """After a task: return the replies about how it has used its files."""
        reads = self._watch.take_reads() if self._watch else []
        return reads + (self._renamer.take_writes() if self._renamer else [])

    def _receive(self) -> tuple[bytes, list[int]]:
        """Wait for a request; return it and its descriptors."""
        space = socket.CMSG_SPACE(struct.calcsize("3i"))
        head, rights, _, _ = self._node.recvmsg(LENGTH.size, space)
        if not head:
            raise EOFError
        fds = list(memoryview(rights[0][2]).cast("i"))
        for fd in fds:
            os.set_inheritable(fd, False)
        (size,) = LENGTH.unpack(head)
        request = b""
        while len(request) < size:
            piece = self._node.recv(size - len(request))
            if not piece:
                raise EOFError
            request += piece
        return request, fds

    def _start(self) -> bool:
        """Wait for a request and start its bash; return whether that worked."""
        request, fds = self._receive()
        *fields, watching, copy_filter, view, batch = marshal.loads(request)
        tasks, directory, stdin, variables, umask = fields
        self._watch = self._watch or (_open_watch(watching) if watching else None)
        os.umask(self._umask if umask is None else umask)
        self._received_signals()  # Earlier ones are not this task's doing.
        hard = resource.getrlimit(RLIMIT_LOCKS)[1]
        limits = [(kind, resource.getrlimit(kind)) for kind in (*RAISED, RLIMIT_LOCKS)]
        try:
            os.chdir(view[2] if view else directory)
            raise_limits(variables.pop(b"LEORONIC_LIMITS", None) or b"")
            if isinstance(stdin, str):
                fds.insert(0, os.open(stdin, os.O_RDONLY))
            if hard == resource.RLIM_INFINITY or self._mark <= hard:
                resource.setrlimit(RLIMIT_LOCKS, (self._mark, hard))
            environ = {**self._environ, **variables}
            for name in [name for name in variables if variables[name] is None]:
                del environ[name]
            if view:
                self._start_in_view(tasks, environ, fds, directory, view, batch)
            else:
                if copy_filter and self._renamer is None:
                    self._observe(copy_filter)
                self._spawn(tasks[0], environ, fds)
        except (OSError, ValueError) as error:
            self._abandon()
            self._reply(["refused " + " ".join(str(error).splitlines())])
        finally:
            for kind, limit in limits:
                resource.setrlimit(kind, limit)
            os.chdir("/")  # An idle process must not keep a disk from being unmounted.
            for fd in fds:
                os.close(fd)
        return self._shell != 0 or self._status is not None

    def _observe(self, sources: Sources) -> None:
        """Filter all further tasks, which have no view; see copy_filter.py."""
        try:
            questioner = _load(sources).CopyQuestioner(self._ask)
        except (ImportError, RuntimeError):  # Python lacks ctypes, or a thread.
            return
        self._renamer = questioner
        if questioner.holds_starts:
            self._launch = spawn_by_fork

    def _spawn(self, task: Task, environ: Environ, fds: list[int]) -> None:
        self._cpu_s = 0.0
        self._peak_bytes = 0
        self._status = None
        if self._renamer is not None:
            self._renamer.on_task()
        command, variables, is_plain, inputs = task
        if self._watch is not None:
            self._watch.on_task(inputs)
        environ.update(variables)
        if is_plain and self._spawn_plain(command.split(), environ, fds):
            return
        argv = _arguments(command)
        try:
            self._shell = self._launch(self._bash, argv, environ, fds)
        except (FileNotFoundError, NotADirectoryError):
            if self._client is None:
                raise
            self._shell = self._launch("/bin/bash", argv, environ, fds)  # the caller's

    def _spawn_plain(self, argv: list[bytes], environ: Environ, fds: list[int]) -> bool:
        """Start a program without bash. If that fails, bash will say why."""
        if argv[0] not in self._programs:
            self._programs[argv[0]] = _find(argv[0], environ.get(b"PATH", b""))
        try:
            self._shell = self._launch(self._programs[argv[0]], argv, environ, fds)
        except OSError:
            return False
        return True

    def _start_in_view(
        self,
        tasks: Tasks,
        environ: Environ,
        fds: list[int],
        directory: str,
        view: View,
        batch: tuple[object, ...] | None,
    ) -> None:
        """Start bash in a view, or report that the view cannot be entered."""
        sources, server, scratch, steps, overlays, watched, sealing = view
        (_, client_source), *filter_sources = sources
        undoer: ViewUndoer | None = None

        def start(root: str) -> None:
            environ[b"LEORONIC_VIEW_ROOT"] = root.encode()
            if self._watch is not None:
                self._watch.begin(watched)
            if self._renamer is not None:
                self._renamer.begin(overlays)
            if batch is None or undoer is None:
                self._spawn(tasks[0], environ, fds)
            else:
                self._run_batch(tasks, environ, fds, undoer, not batch[0])

        try:
            client = self._client_of(server, client_source)
            if sealing:
                self._seal(sealing, environ)
            elif overlays and self._renamer is None:
                self._renamer = _load(filter_sources).Questioner(self._ask)
            undoer = self._undoer_for(*batch[1:]) if batch else None
            client.start(scratch, steps, directory, start)
        except BlockingIOError:  # The user's processes are used up.
            raise
        except OSError as error:
            self._abandon()
            why = "unmounted " + " ".join(str(error).split())
            self._reply([why, "exited %d 0 0" % UNMOUNTED_STATUS, "gone 0 0"])
        finally:
            if undoer is not None:
                undoer.close()

    def _client_of(self, server: int, client_source: str) -> ViewEntrance:
        if self._client is None:
            if sys.version_info < (3, 8):  # `spawn` cannot import it in a view.
                import subprocess  # noqa: F401
            clients: dict[str, Callable[[int], ViewEntrance]] = {}
            exec(client_source, clients)
            self._client = clients["ViewClient"](server)
        return self._client

    def _seal(self, sealing: Sealing, environ: Environ) -> None:
        import subprocess  # noqa: F401  It cannot be imported in the view.

        self._launch = spawn_by_fork  # The seal's thread answers the child's calls.
        sources, plan = sealing
        write_setting("oom_score_adj", COPY_OOM_SCORE)
        seal = _load(sources).Seal(plan, self._reply)
        environ.update(seal.variables)
        self._renamer = seal

    def _undoer_for(self, source: object, *paths: object) -> ViewUndoer:
        if self._make_undoer is None:
            undoing: dict[str, Callable[..., ViewUndoer]] = {}
            exec(str(source), undoing)
            self._make_undoer = undoing["WriteUndoer"]
        return self._make_undoer(*paths)

    # --- batches ----------------------------------------------------------------------

    def _run_batch(
        self,
        tasks: Tasks,
        environ: Environ,
        fds: list[int],
        undoer: ViewUndoer,
        is_apart: bool,
    ) -> None:
        """In the view: run tasks until one is the last, and hand that one over.

        Unless `is_apart`, stderr goes into stdout.
        """
        undoer.begin()
        self._programs = {}
        stdin, leash, _ = fds
        printed = 0
        for number, task in enumerate(tasks):
            pipes = [*os.pipe(), *os.pipe()]
            readers = pipes[::2]
            writers = pipes[1::2]
            try:
                at = time.time()
                began = time.clock_gettime(CLOCK_BOOTTIME)
                stderr = writers[1] if is_apart else writers[0]
                self._spawn(task, environ, [stdin, writers[0], stderr])
                is_quick = number + 1 < len(tasks) and self._ends_well(leash, writers)
                took_s = time.clock_gettime(CLOCK_BOOTTIME) - began
                sizes = list(map(_bytes_in, readers)) if is_quick else [0]
                printed += sum(sizes)
                is_quick &= max(sizes) <= QUICK_BYTES_MAX and printed < BATCH_BYTES_MAX
                has_written = undoer.undo(f"left-{number}") if is_quick else None
                if has_written is None:
                    self._report_opens()
                    rights = socket.SOL_SOCKET, socket.SCM_RIGHTS
                    line = b"watch %r %r\n" % (at, began)
                    self._node.sendmsg([line], [(*rights, DESCRIPTORS.pack(*readers))])
                    return
                out, err = (os.read(*each).hex() for each in zip(readers, sizes))
            finally:
                for fd in pipes:
                    os.close(fd)
            folder = f"left-{number}" if has_written else ""
            usage = f"{self._status} {self._cpu_s:.3f} {self._peak_bytes}"
            self._status = None
            lines = self._take_uses()
            self._reply(
                [*lines, f"quick {usage} {at!r} {took_s:.4f} {folder} {out} {err}"]
            )

    def _ends_well(self, leash: int, writers: list[int]) -> bool:
        """Wait for a batch's task to end; return False once it must be the last."""
        while True:
            ready = select.select([leash, self._signals], [], [], FULL_LOOK_S)[0]
            if not ready and select.select([], writers, [], 0)[1] == writers:
                self._report_opens()
                continue
            if ready != [self._signals]:
                return False
            has_children = self._look()
            status = self._status
            if self._unreported or (status is not None and has_children):
                return False
            if status is not None:
                if self._renamer is not None and self._renamer.has_news:
                    return False
                is_plain = os.WIFEXITED(status) and status <= FAILED_STATUS_MAX
                return is_plain and not select.select([leash], [], [], 0)[0]

    # --- a task in progress -----------------------------------------------------------

    def _supervise(self) -> None:
        """Report on the task until this process has no child left."""
        while True:
            has_children = self._look()
            self._report_opens()
            lines = ["signal %d" % number for number in self._unreported[:1]]
            if not has_children:
                lines += self._take_uses()
                lines += self._renamer.end() if self._renamer else []
            if self._client is not None and not has_children:
                self._client.leave()
            usage = "%.3f %d" % (self._cpu_s, self._peak_bytes)
            if self._status is not None:
                lines.append("exited %d %s" % (self._status, usage))
            if self._is_reaper and not has_children:
                lines.append("gone " + usage)
            self._status = None
            self._unreported = []
            self._reply(lines)
            if not has_children:
                return
            self._await_news()

    def _await_news(self) -> None:
        urgent = [self._node.fileno(), self._signals]
        opens = [self._watch.fd] if self._watch else []
        if select.select(urgent + opens, [], [])[0] == opens:  # More may follow.
            select.select(urgent, [], [], FULL_LOOK_S)
        # The node sends nothing during a task, so readable means closed.
        if select.select(urgent[:1], [], [], 0)[0]:
            raise EOFError

    def _look(self) -> bool:
        """Note signals and the end of bash; return whether any child is left."""
        signals = self._received_signals()
        has_children = self._reap()
        if self._status is not None:  # It may have sent one just before it ended.
            signals += self._received_signals()
            has_children = has_children and self._reap()  # That took any SIGCHLD.
        self._unreported += [number for number in signals if number not in HARMLESS]
        return has_children

    def _received_signals(self) -> bytes:
        try:
            return os.read(self._signals, 1 << 16)
        except BlockingIOError:
            return b""

    def _reap(self) -> bool:
        """Reap children, and return whether any are left."""
        while True:
            try:
                pid, status, usage = os.wait4(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            self._cpu_s += usage.ru_utime + usage.ru_stime
            self._peak_bytes = max(self._peak_bytes, usage.ru_maxrss << 10)
            if pid == self._shell:
                self._shell = 0
                self._status = status

    def _abandon(self) -> None:
        """End a task that cannot be reported."""
        self._kill_everything()
        if self._renamer is not None:
            self._renamer.take_writes()
            self._renamer.end()
        self._shell = 0
        self._status = None
        self._unreported = []

    def _kill_everything(self) -> None:
        """Kill the children, then the orphans that this leaves, and so on."""
        for _ in range(KILL_ATTEMPTS):
            if not self._reap():
                return
            for pid in children():
                for target in (-pid, pid):  # its process group too, if it leads one
                    try:
                        os.kill(target, signal.SIGKILL)
                    except OSError:  # It has ended, or is another user's.
                        pass
            time.sleep(KILL_PAUSE_S)


def main(bash: str, ionice: str, mark: str, nice: str, umask: str) -> None:
    """Set up what every task inherits, then serve."""
    if int(nice):
        lower_priority(int(nice), ionice)
    protect_node()
    Parent(bash, int(mark), int(umask)).serve()


if __name__ == "__main__":
    main(*sys.argv[2:])  # The first argument only names this process in ps.
