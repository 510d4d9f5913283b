"""Running tasks on this machine: their bash, what they print, their end.

Rules. Decides nothing about tasks. Each Start of the core is answered: `on_refused`, or
`on_run_ended` once the run is over; each Check by `on_found`. What may hang (state
directory, working directory, a folder of PATH) is touched in threads alone.

How it works. A run is one `bash -c` in a session of its own; `Sandbox._live` leads it
from its files to its end.

It prints into pipes. What is small stays in memory, so a short task touches no disk; a
thread writes the rest into a file. Another thread looks at the disks, and no run starts
without a look of the last second: so a broken disk hands tasks back and fails none.

What a task starts is found by a *mark*, whatever it does to its session, parents and
environment: a limit for realtime programs, so high that it is none. Processes inherit
limits, and /proc shows them; after a run only numbers given out since are looked at. If
the node dies, a watcher (sh) sees its pipe end, and kills all that has its marks.

Invariants
1. D13: a run is over when all that it started is gone, but for another user's (sudo).
2. A run that was told to stop never reports exit 0: 143 stands in for it.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import re
import resource
import signal
import time
from functools import partial
from itertools import accumulate, count
from typing import Any, Iterable, Iterator, Mapping, NamedTuple, Sequence

import conditions
from node.files import Copies, pack, renames, unique_name
from node.loop import NEVER, Event, Loop, Steps, Then, clock, follow
from node.store import SMALL_OUTPUT_BYTES, digest_of, discard, free_bytes

GRACE_S = 5.0  # between TERM and KILL (D13)
CLOSE_S = 1.0  # the watcher has this long to kill all when the node stops
PRESS_S = 0.02  # between two looks at what is being ended
ANSWER_S = 3.0  # a disk that takes longer hangs
SEEN_S = 1.0  # what was seen of the disks is believed so long
LOOK_S = 5.0  # between two looks at a disk that fails, or is printed to
FETCHED_S = 60.0  # for so long a result may be on its way home, and keeps its room
GATHER_S = 0.02  # a start waits so long to be told with its end, a line for the next

PIPE_BYTES = 256 << 10  # of a large output; all pipes of a user may have 64 MiB
SET_PIPE_BYTES, GET_PIPE_BYTES = 1031, 1032  # fcntl names them since Python 3.10
TAIL_BYTES = 2000  # of a long stderr: its last line says why a task failed
KEPT_BYTES = 16 << 20  # of the beginning of an endless output; less is never cut
CUT = b"\n[leoronic: %d bytes were dropped here: this node's disk was full]\n"

MARKS = 100000  # that a node has: its process number, then five digits, in 32 bits
NEAR = 100  # process numbers are looked at one by one; of more, all that there are
PROCESSES_LEFT = 256  # of this user's limit: for node and logins, whatever tasks do
LIMITS = resource.RLIMIT_NPROC, resource.RLIMIT_RTTIME  # of its processes, and its mark
OOM_SCORE = b"500"  # of 1000: the kernel takes tasks before their node
SCORE = "/proc/self/oom_score_adj"

CGROUPS = "/sys/fs/cgroup"
KILLS = ("/proc/vmstat", "oom_kill")  # for want of memory
HANGS = "a disk doesn't answer"
FULL = (os.strerror(errno.ENOSPC), os.strerror(errno.EDQUOT))

# $0: the node's process number. It gives up: what hangs in a disk can't be killed.
WATCHER = r"""
trap '' HUP INT QUIT TERM PIPE
read -r _
tries=0
while all=$(grep -ls "timeout *$0[0-9]\{5\} " /proc/[0-9]*/limits | sed s/limits/stat/)
	pids=$(grep -Ls ') Z' /proc/0 $all | cut -d/ -f3)
	[ "$pids" ] && [ $((tries += 1)) -lt 100 ]; do kill -KILL $pids; done
"""


class Ended(NamedTuple):
    """How a run ended. `at` and `end` are wall clock, `took` is seconds.

    What it has printed and left is told by size and digest; '': it is empty.
    """

    run: str
    exit: int  # 0..255
    cause: str  # '', or 'signal KILL', 'time-out after 90s', what `kill` was given
    at: float
    end: float
    took: float
    out: Sequence[Any] = (0, "")
    err: Sequence[Any] = (0, "")
    left: Sequence[Any] | None = None  # files, packed, of a task with its own folder


def _read(path: str) -> bytes:
    """Give a file of the kernel's; nothing if it isn't there (any more)."""
    try:
        with open(path, "rb", 0) as file:
            return file.read(1 << 14)
    except OSError:
        return b""


def _numbers(path: str, name: str = "") -> list[int]:
    """Give the numbers that lines of a file of the kernel's have behind a name."""
    found = re.findall(rb"(?m)^(?:%s):? *(\d+)" % name.encode(), _read(path))
    return list(map(int, found))


def _groups(kind: str) -> Iterator[str]:
    """Give the folders of the cgroups that we are in; a container's own is the top."""
    for line in os.fsdecode(_read("/proc/self/cgroup")).splitlines():
        _, kinds, path = line.split(":", 2)
        if not kinds or kind in kinds.split(","):
            top = os.path.join(CGROUPS, kinds and kind)
            yield from accumulate([top, *filter(None, path.split("/"))], os.path.join)


def machine() -> tuple[int, int, int]:
    """Give cores and bytes of memory that we may use, and bytes that are free."""
    cores = [len(os.sched_getaffinity(0))]
    for group in _groups("cpu"):
        quota = _numbers(group + "/cpu.max") or _numbers(group + "/cpu.cfs_quota_us")
        cores += [max(us // 100000, 1) for us in quota]  # in 100 ms
    memory = [kib << 10 for kib in _numbers("/proc/meminfo", "MemTotal")]
    free = [kib << 10 for kib in _numbers("/proc/meminfo", "MemAvailable")] or memory[:]
    for group in _groups("memory"):
        at = group + "/memory."
        for limit in _numbers(at + "max") or _numbers(at + "limit_in_bytes"):
            used = _numbers(at + "current") or _numbers(at + "usage_in_bytes")
            cached = _numbers(at + "stat", "(?:total_)?inactive_file")
            memory.append(limit)
            free.append(max(limit - sum(used) + max(cached, default=0), 0))
    return min(cores), min(memory), min(free)


def task_environ(home: str) -> dict[str, str]:
    """Give the environment that this node was started with.

    The program comes last on the PATH, so that tasks can source leoronic_utilities.
    """
    program = os.path.dirname(os.path.abspath(__file__))
    path = "%s:%s" % (os.environ.get("PATH", os.defpath), program)
    environ = dict(os.environ, LEORONIC_HOME=home, PATH=path)
    others = ["SHELLOPTS", "BASHOPTS"]  # the launcher's
    with open("/proc/self/environ", "rb") as file:
        if b"\0LC_CTYPE=" not in b"\0" + file.read():
            others.append("LC_CTYPE")  # Python's, in the C locale (PEP 538)
    return {name: text for name, text in environ.items() if name not in others}


def which(name: str, environ: Mapping[str, str]) -> str:
    """Give the program that tasks find by that name; '' if there is none."""
    for folder in environ.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(folder, name)
        if "/" not in name and os.path.isfile(path) and os.access(path, os.X_OK):
            return path
    return ""


def spawn(argv: Any, environ: Any, fds: Sequence[int], path: str = "") -> int:
    """Start a program in a session of its own, with these as stdin, stdout, stderr."""
    path = path or argv[0]
    if hasattr(os, "posix_spawnp"):  # novm: since Python 3.8
        how: Any = dict(setsid=True, setsigmask=(), setsigdef=range(1, 32))
        verb = os.POSIX_SPAWN_DUP2  # novm
        how["file_actions"] = [(verb, fd, i) for i, fd in enumerate(fds)]
        return os.posix_spawnp(path, argv, environ, **how)  # novm
    import subprocess

    how = dict(zip(("stdin", "stdout", "stderr"), fds), start_new_session=True)
    process: Any = subprocess.Popen(argv, executable=path, env=environ, **how)
    process.returncode = 0  # it is ours to wait for
    return int(process.pid)


def marked(pids: Any = None) -> dict[int, list[int]]:
    """Give the living processes, of these or of all, that carry each mark."""
    found: dict[int, list[int]] = {}
    for pid in filter(str.isdigit, os.listdir("/proc")) if pids is None else pids:
        limit = re.search(rb" timeout +(\d+)", _read("/proc/%s/limits" % pid))
        if limit and b") Z" not in _read("/proc/%s/stat" % pid):
            found.setdefault(int(limit.group(1)), []).append(int(pid))
    return found


class Output:
    """What a run prints, or the files that it leaves, packed."""

    def __init__(self, path: str, store: Any) -> None:
        self.path = path  # of its file, once it is large
        self._store = store
        self.size, self.has_file = 0, False
        self.head = self._tail = b""  # While it is small, its head is all of it.

    @property
    def is_large(self) -> bool:
        """Whether it lies in its file; else a first write to that may have failed."""
        return self.size > SMALL_OUTPUT_BYTES

    def write(self, piece: bytes, may_cut: bool = True) -> None:
        """Append a piece; that may block once the output is large.

        Of an output that has half of the disk only the beginning is kept.
        """
        if self.size + len(piece) <= SMALL_OUTPUT_BYTES:
            self.head += piece
        else:
            self.has_file = True
            self._store.make_room(KEPT_BYTES, FETCHED_S)
            with open(self.path, "r+b" if self.is_large else "wb") as file:
                most = max(2 * KEPT_BYTES, free_bytes(self.path))
                if file.seek(0, os.SEEK_END) > most and may_cut:
                    file.seek(file.truncate(KEPT_BYTES))
                    file.write(CUT % (self.size - KEPT_BYTES))
                file.write(piece if self.is_large else self.head + piece)
        self.size += len(piece)
        self._tail = (self._tail + piece[-TAIL_BYTES:])[-TAIL_BYTES:]

    def last_line(self) -> str:
        """Give the last line: that of a stderr says why a task failed."""
        text = self._tail.decode("utf-8", "replace").strip()
        return re.sub(r"^bash: (-c: )?line \d+: *(\d+ )?", "", text.rpartition("\n")[2])


class Run:
    """One run on its way."""

    def __init__(self, effect: Any, folder: str, store: Any, timers: Any) -> None:
        self.key, self.record, self.attempt = effect
        self.needs = self.record.needs
        # Of what is placed for it: its own folder, or its copies (with a number).
        self.name = "leoronic-" + digest_of(self.key.encode())[:12]
        self.has_files = bool(self.needs.files) or self.needs.results is not None
        self.known: dict[str, list[int]] = {}  # how its folder was when it began
        self.go_on: Then = bool  # with an error it breaks off what it waits for
        self.news = Event(timers)  # it has printed, or is gone
        self.is_refused = False
        self.pid = self.mark = 0
        kinds = ("out", "err", "left") if self.needs.results else ("out", "err")
        self.outputs = [Output(f"{folder}/{kind}-{self.name}", store) for kind in kinds]
        self.pipes: dict[int, Output] = {}  # that are open
        self.began = self.began_clock = 0.0  # wall clock, and ours
        self.kills: list[int] = []  # by the kernel, before it began
        self.end: Any = None  # an Ended, once its bash has
        self.is_gone = False  # so has all that its bash started
        self.cause = ""  # why it was told to stop
        self.flaw = ""  # why its output isn't whole
        self.kill_at = 0.0  # it is to end by then; 0: whenever it likes
        self.asked: set[int] = set()  # processes that got their TERM

    def press(self, pid: int) -> bool:
        """Tell a process of it to end; say whether we may."""
        number = 0 if pid in self.asked else signal.SIGTERM
        self.asked.add(pid)
        try:
            os.kill(pid, signal.SIGKILL if clock() >= self.kill_at else number)
            os.kill(pid, signal.SIGCONT)  # a task may have stopped it
        except ProcessLookupError:
            pass  # but it may have started others
        except PermissionError:
            return False
        return True


class Sandbox:
    """All runs of one node.

    `owner` is told of their ends (`on_run_ended`); it knows how users see this node
    (`shown_name`), and `user_umask`.
    """

    def __init__(self, loop: Loop, config: Any, executor: Any, files: Any, owner: Any):
        self._loop, self._config = loop, config
        self._executor, self._owner, self._files = executor, owner, files
        self._folder = config.home + "/runs"
        self._environ = task_environ(config.home)
        # Once, for a folder of PATH may hang.
        self._paths = {name: which(name, self._environ) for name in ("bash", "nice")}
        score = SCORE if os.access(SCORE, os.W_OK) else os.devnull
        self._score, self._own_score = os.open(score, os.O_WRONLY), _read(score)
        self._nothing = os.open(os.devnull, os.O_RDWR)
        self._load = os.open("/proc/loadavg", os.O_RDONLY)
        self._runs: dict[str, Run] = {}
        self._disk, self._finder = loop.thread(), loop.thread()
        self._copier, self._printer = loop.thread(), loop.thread()
        self._printer.do(bool)  # It starts now: a task may use up all processes.
        self._copies = Copies(config.directory, self._folder, files)
        self.has_file, self.may_place = self._copies.has_file, self._copies.may_place
        self._waiting: list[Then] = []  # for a look at the disks
        self._seen_at = -NEVER
        self._trouble = ""  # why no task can run here
        self._on_hang = partial(self._know, HANGS)
        self._memory = self._free = 0  # bytes that are free, in memory and on disk
        self._kills: list[int] = []
        self._was_read_only: dict[str, int] = {}  # folders, at the first look
        os.makedirs(self._folder, 0o700, exist_ok=True)
        for fd in map(int, os.listdir("/proc/self/fd")):
            with contextlib.suppress(OSError):
                os.set_inheritable(fd, fd < 3)  # whatever our starter had open
        self._watch()
        for former in _read(config.home + "/control").split()[2:]:  # it was killed
            if not os.path.exists(b"/proc/" + former):
                # Perhaps with its watcher. This one has nothing to wait for.
                words = ["sh", "-c", WATCHER, former]
                pid = spawn(words, os.environ, [self._nothing] * 3)
                self._copier.do(partial(os.waitpid, pid, 0))
        loop.on_signals([signal.SIGCHLD], self.reap)
        self._copier.do(partial(self._clear, os.listdir(self._folder)))

    def _watch(self) -> None:
        end, self._life = os.pipe()
        words = ["sh", "-c", WATCHER, str(os.getpid())]
        self._watcher = spawn(words, os.environ, (end, self._nothing, self._nothing))
        os.close(end)

    def _clear(self, names: list[str], has_run: bool = False) -> None:
        """In a thread: remove what runs have needed."""
        for name in names:
            if name.startswith("leoronic-"):  # it tells what was placed for a run
                self._copies.remove(name, has_run)
            else:
                os.unlink(self._folder + "/" + name)

    def close(self) -> None:
        """End all that runs, and remove what it needed; waits, but not for long."""
        until = clock() + CLOSE_S
        os.close(self._life)
        while not os.waitpid(self._watcher, os.WNOHANG)[0] and clock() < until:
            time.sleep(PRESS_S / 4)
        for run in self._runs.values():
            run.is_refused = True
        self._disk.close(max(until - clock(), PRESS_S))
        self._copier.do(lambda: self._clear(os.listdir(self._folder), has_run=True))
        self._copier.close(max(until - clock(), PRESS_S))

    # --- the disks, and what holds here -----------------------------------------------

    def look(self, then: Then = bool) -> None:
        """Call `then` once a look of the last second has told how the disks are."""
        now = clock()
        if now < self._seen_at + SEEN_S or self._trouble == HANGS:
            then()
            return
        self._waiting.append(then)
        if len(self._waiting) == 1:  # else a look is under way
            self._disk.do(self._see, self._on_seen)
            self._loop.timers[self._on_hang] = now + ANSWER_S

    def _see(self) -> tuple[int, int, list[int]]:
        """In a thread: try the disks; give what is free, and the kernel's kills."""
        os.chdir(self._config.directory)  # tasks begin there; it may be a new one
        for folder in (self._config.directory, self._folder):
            facts = os.statvfs(folder)  # The system would say that it is full.
            if facts.f_files and facts.f_bavail and not facts.f_favail:
                raise OSError("the disk of %s has no inodes left" % folder)
            is_read_only = facts.f_flag & os.ST_RDONLY
            if is_read_only > self._was_read_only.setdefault(folder, is_read_only):
                raise OSError("the disk of %s has become read-only" % folder)
        with open(f"{self._folder}/probe-{os.getpid()}", "wb", 0) as probe:
            probe.write(bytes(4096))  # only this tells whether tasks can print
        os.unlink(probe.name)
        return machine()[2], free_bytes("."), _numbers(*KILLS)

    def _on_seen(self, seen: Any, error: Any) -> None:
        self._loop.timers.pop(self._on_hang, None)
        self._seen_at = clock()
        if error is None:
            self._memory, self._free, self._kills = seen
        self._know(_why(error) if error else "")

    def _know(self, trouble: str) -> None:
        if trouble:  # It may work again.
            self._loop.timers[self.look] = clock() + LOOK_S
        if trouble != self._trouble:
            self._trouble = trouble
            self._executor.on_disk(trouble, "work")
        for run in [run for run in self._runs.values() if trouble and not run.pid]:
            run.go_on(None, ValueError(trouble))
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then()

    def check(self, wanted: Sequence[str]) -> Steps[None]:
        """Find out which conditions hold here, and what is free; tell `on_found`."""
        held = yield from self._held(wanted)
        yield self.look
        memory = self._memory if self._config.memory is None else None  # all
        self._executor.on_found(held, memory, 0 if self._trouble else self._free)

    def _held(self, wanted: Iterable[str]) -> Steps[set[str]]:
        """Say which `worker:` conditions hold here; what takes too long doesn't."""
        on_disk = [text for text in wanted if text.startswith(conditions.ON_DISK)]
        held = {text for text in wanted if text not in on_disk and self._holds(text)}
        if on_disk:
            done, found = Event(self._loop.timers), filter(self._holds, on_disk)
            self._finder.do(partial(held.update, found), done.set)
            yield done.wait(clock() + ANSWER_S)
        return held.copy()

    def has_command(self, name: str) -> bool:
        """In a thread: say whether tasks find a program of that name."""
        return which(name, self._environ) != ""

    def _holds(self, text: str) -> bool:
        """Say whether a `worker:` condition holds here."""
        try:
            return conditions.holds(text, self._executor.offer, self)
        except (OSError, ValueError):  # no such name can be
            return False

    # --- the life of a run ------------------------------------------------------------

    def start(self, effect: Any) -> None:
        """Start a run."""
        run = Run(effect, self._folder, self._files, self._loop.timers)
        self._runs[run.key] = run
        run.go_on = follow(self._live(run))

    def _live(self, run: Run) -> Steps[None]:
        """Lead a run from its files to its end."""
        try:
            yield from self._prepare(run)
            self._begin(run)
        except (OSError, ValueError) as error:
            run.is_refused = True
            self._let_go(run)
            if run.has_files:
                self._copier.do(partial(self._copies.remove, run.name))
            self._executor.on_refused(run.key, _why(error))
            return
        yield run.news.wait(clock() + GATHER_S)
        if not run.is_gone:
            yield from self._attend(run)
        yield from self._gather(run)
        self._let_go(run)
        yield from self._hand_over(run)

    def _let_go(self, run: Run) -> None:
        del self._runs[run.key]
        for fd in run.pipes:
            os.close(fd)

    def _prepare(self, run: Run) -> Steps[None]:
        """Look once more at what its grant relied on, and bring its files."""
        if run.needs.conditions:
            wanted = set(filter(conditions.is_worker, run.needs.conditions))
            gone = wanted - (yield from self._held(wanted))
            if gone:
                raise ValueError(min(gone) + " no longer holds")
        if run.has_files:
            yield self._copier.aside(self._copies.place, run)
        yield self.look
        if self._trouble:
            raise ValueError(self._trouble)
        if self._free < run.needs.storage:  # Its files have their room by now.
            raise ValueError("not enough free disk space")
        if self._config.memory is None and self._memory < run.needs.memory:
            raise ValueError("not enough free memory")
        os.getcwd()  # OSError: the directory was removed since; this asks no disk

    def _begin(self, run: Run) -> None:
        command, needs = run.record.command, run.needs
        if needs.results is not None:
            command = "cd ./%s || exit; %s" % (run.name, command)
        elif needs.files and not needs.keep_names:
            names = [file.name for file in needs.files]
            unique = [unique_name(run.name, i, name) for i, name in enumerate(names)]
            command, _ = renames(command, names, unique.__getitem__)
        environ = dict(
            self._environ,
            LEORONIC_RUN=run.key,
            LEORONIC_TASK_ID=run.record.shown,
            LEORONIC_ATTEMPT=str(run.attempt),
            LEORONIC_NODE=self._owner.shown_name(),
            LEORONIC_CORES=str(needs.cores),
            LEORONIC_MEMORY=str(needs.memory),
            LEORONIC_STORAGE=str(needs.storage),
            OMP_NUM_THREADS=str(needs.cores),
        )
        taken = {other.mark for other in self._runs.values()}
        run.mark = next(m for m in count(os.getpid() * MARKS) if m not in taken)
        run.kills = self._kills
        run.began, run.began_clock = time.time(), clock()
        words, nice = ["bash", "-c", command], self._config.nice
        if nice:
            more = max(nice - os.getpriority(os.PRIO_PROCESS, 0), 0)
            words = ["nice", "-n", str(more), *words]
        ends = []
        try:
            for output in run.outputs[:2]:
                ours, theirs = os.pipe()
                os.set_blocking(ours, False)
                run.pipes[ours] = output
                ends.append(theirs)
            run.pid = self._spawn(run.mark, words, environ, ends)
        finally:
            for fd in ends:
                os.close(fd)
        if nice:  # Else sessions weigh alike, where the kernel groups by them.
            group = "/proc/%d/autogroup" % run.pid
            with contextlib.suppress(OSError), open(group, "w") as file:
                file.write(str(nice))

    def _spawn(self, mark: int, words: list[str], environ: Any, fds: Any) -> int:
        """Start a bash as its user would, but with a mark; `fds`: stdout, stderr."""
        # What it must inherit is ours for a moment. A fork bomb is to fail before this
        # node, its watcher and logins do.
        own = {kind: resource.getrlimit(kind) for kind in LIMITS}
        most = own[resource.RLIMIT_NPROC][0]
        most = max(most - PROCESSES_LEFT, most * 3 // 4) if most > 0 else most
        umask = os.umask(self._owner.user_umask)
        try:
            with contextlib.suppress(OSError):  # ours is higher
                os.write(self._score, OOM_SCORE)
            with contextlib.suppress(ValueError):  # the user's limit is lower: no mark
                for kind, limit in zip(LIMITS, (most, mark)):
                    resource.setrlimit(kind, (limit, own[kind][1]))
            return spawn(words, environ, (self._nothing, *fds), self._paths[words[0]])
        finally:
            os.umask(umask)
            for kind in LIMITS:
                resource.setrlimit(kind, own[kind])
            with contextlib.suppress(OSError):
                os.write(self._score, self._own_score)

    def run_marked_lines(self, launcher: str) -> None:
        """Run what the user wrote into the launcher; it ends with this node."""
        words = ["bash", "-c", 'bash "$0" --marked-lines &', launcher]
        last = os.getpid() * MARKS + MARKS - 1
        pid = self._spawn(last, words, self._environ, (1, 2))
        self._copier.do(partial(os.waitpid, pid, 0))  # a moment, if it can fork

    def _attend(self, run: Run) -> Steps[None]:
        """Tell that a run has started; take what it prints until it is gone."""
        self._executor.on_started(run.key, run.began)
        time_s = run.needs.timeout
        text = "%gs" % time_s if time_s % 60 else "%dm" % (time_s / 60)
        stop = partial(self.kill, run.key, "time-out after " + text, GRACE_S)
        if time_s:
            self._loop.timers[stop] = run.began_clock + time_s
        came = yield from self._gather(run)
        while not run.is_gone:
            if 0 < came < PIPE_BYTES / 2:  # The less, the longer its pipes can hold it.
                yield run.news.wait(clock() + GATHER_S / (1 + came / 4096))
            else:
                for fd in run.pipes:
                    self._loop.watch(fd, run.news.set)
                yield run.news.wait()
                for fd in run.pipes:
                    self._loop.unwatch(fd)
            came = yield from self._gather(run)
        self._loop.timers.pop(stop, None)

    def _gather(self, run: Run) -> Steps[int]:
        """Take all that is in the pipes of a run now; give how much that was."""
        came = 0
        for fd, output in list(run.pipes.items()):
            try:
                piece = os.read(fd, fcntl.fcntl(fd, GET_PIPE_BYTES))
            except BlockingIOError:
                continue
            came += len(piece)
            if not piece:
                del run.pipes[fd]
                os.close(fd)
            elif run.flaw:
                pass  # What follows a gap isn't kept.
            elif output.size + len(piece) <= SMALL_OUTPUT_BYTES:
                output.write(piece)
            else:
                with contextlib.suppress(OSError):  # This user has many such pipes.
                    fcntl.fcntl(fd, SET_PIPE_BYTES, PIPE_BYTES)
                self._loop.timers.setdefault(self.look, clock() + LOOK_S)  # may hang
                try:
                    yield self._printer.aside(output.write, piece)
                except OSError as error:
                    run.flaw = "what it prints can't be kept: " + _why(error)
                    self.kill(run.key, run.flaw, GRACE_S)
        return came

    def reap(self) -> None:
        """Take the ends of shells: a child has ended."""
        for run in [run for run in self._runs.values() if run.pid and not run.end]:
            pid, status = os.waitpid(run.pid, os.WNOHANG)
            if pid:
                run.end = self._end_of(run, status)
                run.is_gone = not self._has_left(run)
                if not run.is_gone:
                    self.kill(run.key, "", GRACE_S)
                run.news.set()
        if os.waitpid(self._watcher, os.WNOHANG)[0]:  # a task may have killed it
            os.close(self._life)
            self._watch()

    def _end_of(self, run: Run, status: int) -> Ended:
        """Say how its bash has ended."""
        number, cause = os.WTERMSIG(status), run.cause
        code = 128 + number if number else os.WEXITSTATUS(status)
        if cause:
            code = code or 128 + signal.SIGTERM
        elif code == 128 + signal.SIGKILL and _numbers(*KILLS) > run.kills:
            cause = "out of memory"
        elif number:
            names = {s.value: s.name[3:] for s in signal.Signals}
            cause = "signal %s" % names.get(number, number)
        times = (run.began, time.time(), round(clock() - run.began_clock, 4))
        return Ended(run.key, code, cause, *times)

    def _has_left(self, run: Run) -> bool:
        """Say whether something lives on that its bash has started, which has ended."""
        seen = run.pid
        while True:
            last = int(os.pread(self._load, 99, 0).split()[-1])
            if last == seen:
                return False
            new = range(seen + 1, last + 1)
            shells = {one.pid for one in self._runs.values() if not one.end}
            if run.mark in marked({*new} - shells if 0 < len(new) <= NEAR else None):
                return True
            seen = last  # one may have started another and ended before we came to it

    def kill(self, key: str, cause: str, grace_s: float) -> None:
        """End a run: TERM now, KILL after the grace."""
        run, by = self._runs.get(key), clock() + grace_s
        if run is not None and not run.pid:
            run.go_on(None, ValueError(cause))
        elif run is not None:
            run.cause = run.cause or cause
            run.kill_at = min(run.kill_at or by, by)
            self._loop.timers[self._press] = 0.0

    def _press(self) -> None:
        """Press what is left of the runs that are to end."""
        left = marked()
        for run in [run for run in self._runs.values() if run.kill_at]:
            # Its bash has no mark if its user's limit is lower.
            pids = left.get(run.mark) or [run.pid] * (not run.end)
            foreign = [pid for pid in pids if not run.press(pid)]
            if run.end and foreign == pids:
                run.is_gone = True
                run.news.set()
            else:
                self._loop.timers[self._press] = clock() + PRESS_S

    def live_output(self, key: str, which: str) -> bytes | str:
        """Give a run's `out` or `err` so far, or its file; KeyError: it has ended."""
        self._runs[key].news.set()  # Something may wait in its pipes.
        output = self._runs[key].outputs[which == "err"]
        return output.path if output.is_large else output.head

    def _hand_over(self, run: Run) -> Steps[None]:
        """Tell the end of a run, with what it has printed and left."""
        end, (out, err, *_) = run.end, run.outputs
        if run.flaw or (end.exit and not end.cause):
            end = end._replace(exit=end.exit or 1, cause=run.flaw or err.last_line())
        small: dict[str, bytes] = {}
        try:
            if run.has_files or out.has_file or err.has_file:
                thread = self._copier if run.has_files else self._files.disk
                kept = yield thread.aside(self._keep, run, small)
            else:  # All is in memory: no disk is asked.
                kept = self._keep(run, small)
            end = Ended(*end[:6], *kept)
        except Exception as error:  # of whatever kind: the run is over
            why = "what it left can't be kept: " + _why(error)
            self._executor.killed.setdefault(run.key, why)  # another node tries it
            end = end._replace(exit=end.exit or 1, cause=end.cause or why)
        if end.exit or end.took > SEEN_S:
            self._seen_at = -NEVER  # what it had is free again
        if end.exit:  # Is the disk to blame? Not if it is full: the next one would be.
            yield self.look
            if self._trouble and not any(full in self._trouble for full in FULL):
                self._executor.killed.setdefault(run.key, self._trouble)
        self._owner.on_run_ended(end, small)

    def _keep(self, run: Run, small: dict[str, bytes]) -> list[Any]:
        """Take what it has printed and left; remove what was placed for it."""
        try:
            if run.needs.results and run.key not in self._executor.killed:
                folder = os.path.join(self._config.directory, run.name)
                wanted = conditions.split_list(run.needs.results)
                for piece in pack(folder, ".", run.known, wanted):
                    run.outputs[2].write(piece, may_cut=False)
            return [self._take(output, small) for output in run.outputs]
        finally:
            if run.has_files:
                self._copies.remove(run.name, has_run=True)
            for output in run.outputs:
                if output.has_file:
                    discard(output.path)

    def _take(self, output: Output, small: dict[str, bytes]) -> list[Any]:
        """Give size and digest of an output: the store has it, or it is in `small`."""
        if output.is_large:
            return [os.path.getsize(output.path), self._files.adopt(output.path)]
        digest = digest_of(output.head) if output.size else ""
        small.update({digest: output.head} if digest else {})
        return [output.size, digest]


def _why(error: Exception) -> str:
    """Give the words for a problem, without its number."""
    return re.sub(r"^\[Errno \d+\] ", "", str(error))
