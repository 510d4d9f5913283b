"""Running tasks on this machine, from their inputs to their results.

The sandbox decides nothing about tasks. It answers each `start` with the executor's
`on_refused` or the owner's `on_run_ended`, and each `check` with `on_found`. Whatever
may hang (the state directory, the working directory, a folder on the PATH) is touched
only in threads.

`Sandbox._carry_out` leads one run through its life, using the parts in node/running/:

    workspace    puts the inputs in place, and collects the results
    disks        says whether the disks work and how much room there is
    supervisor   starts, stops, pauses and measures the task's processes
    output       captures what the task prints

node/software/sentry.py adds the submitter's variables, and notices missing programs.
"""

from __future__ import annotations

import errno
import os
import time
from functools import partial
from typing import Callable, Iterable, Mapping, Sequence

import conditions
from conditions import Condition
from node.config.counted_resources import variables_for
from node.config.node_settings import Settings
from node.futures import Activity, Event, spawn
from node.loop import Loop, clock
from node.running import heap
from node.running.disks import ANSWER_S, FRESH_S, NO_SPACE, DiskWatch, Evictor, describe
from node.running.environment import task_environ, which
from node.running.execution import GRACE_S, LINGER_S, Execution
from node.running.interfaces import UNMOUNTED, Prepared, Workspaces
from node.running.output_capture import PIPE_BYTES, OutputCapture, OutputStore
from node.running.resources import read_kernel_file
from node.running.slots import Inherited, Slot
from node.running.supervisor import Supervisor
from node.software.sentry import Sentry, Watch
from records.compat import Protocol
from records.ended import CROWDED, DELETED, CauseKind, Ended, Lack, was_returned
from records.record import NO_CONTENT, Content, Record
from records.units import format_size

# `wait` knows only bash's own children. Descriptor 9 reaches all that they start too.
LEFT_RUNNING = (
    "background processes were stopped, so their results may be incomplete. "
    "To wait for them, write: set -o pipefail; ( COMMAND ) 9>&1 | cat"
)
CLOSE_S = 1.0  # to kill everything and clean up when the node stops
GATHER_S = 0.02  # a start waits this long to be reported together with its end
VOID_GRACE_S = 0.2  # for a trap to clean up; a stub waits meanwhile
PAGE_BYTES = 4096
TRIM_RUNS, TRIM_S = 1000, 3.0  # after so many runs and such a pause, memory is returned


class RunListener(Protocol):
    """The part of the core that the sandbox reports to (worker.py)."""

    killed: dict[str, str]  # runs that are requeued instead of failing, and why

    @property
    def offer(self) -> Mapping[str, object]:
        """What this node offers, including its name, address and tags."""

    def on_disk(self, trouble: str, which: str) -> None: ...
    def on_found(self, holds: Iterable[str], memory: int | None, disk: int) -> None: ...
    def on_started(self, run_key: str, at: float) -> None: ...
    def on_refused(self, run_key: str, why: str) -> None: ...


class RunStore(OutputStore, Evictor, Protocol):
    """The node's content store."""

    def path(self, digest: str) -> str:
        """Return where a content is."""


class SandboxHost(Protocol):
    """The node that has this sandbox."""

    user_umask: int

    def shown_name(self) -> str:
        """Return this node's name as users see it."""

    def on_run_ended(self, ended: Ended, small: dict[str, bytes]) -> None:
        """Take the end of a run, and its small contents by digest."""


class LocalRun:
    """The state of one run."""

    def __init__(
        self,
        key: str,
        record: Record,
        workspaces: Workspaces,
        capture: OutputCapture,
        loop: Loop,
    ) -> None:
        self.key, self.record = key, record
        self.capture = capture
        self.changed = Event(loop.timers)  # it has printed, or is gone
        self.activity: Activity | None = None
        self.execution: Execution | None = None  # once it has been launched
        self.units: Mapping[str, Sequence[int]] = {}
        self.started_at = 0.0  # by the wall clock
        self._granted_at = clock()
        self.watch = Watch(self._on_lack)
        self.workspace = workspaces.open(key, record, self.watch)

    @property
    def age_s(self) -> float:
        """The time since its preparation began."""
        return clock() - self._granted_at

    def _on_lack(self) -> None:
        if self.execution is not None and not self.execution.is_gone:
            self.execution.stop("it lacks " + self.watch.lack, VOID_GRACE_S)

    def refuse(self, why: str) -> None:
        """Interrupt the preparation of a run that has not been launched."""
        if self.execution is None and self.activity is not None:
            self.activity.cancel(ValueError(why))


class Sandbox:
    """All runs of one node."""

    def __init__(
        self,
        loop: Loop,
        config: Settings,
        executor: RunListener,
        store: RunStore,
        workspaces: Workspaces,
        owner: SandboxHost,
    ) -> None:
        self._loop, self._config, self._executor = loop, config, executor
        self._store, self._workspaces, self._owner = store, workspaces, owner
        self.has_file, self.may_place = workspaces.has_file, workspaces.may_place
        self._folder = os.path.join(config.home, "runs")
        self.runs: dict[str, LocalRun] = {}
        self._pause_reason = ""
        self._untrimmed_runs = 0
        self._environ = environ = task_environ(config.home, config.program)
        # Programs are looked up once, because a folder on the PATH may hang later.
        bash, ionice = which("bash", environ) or "/bin/bash", which("ionice", environ)
        inherited = Inherited(environ, bash, ionice, config.nice, owner.user_umask)
        self.supervisor = Supervisor(loop, inherited)
        self.sentry = Sentry(loop, environ, executor.offer, store.path, bash)
        self.disks = DiskWatch(
            loop, config.directory, self._folder, store, self._on_trouble
        )
        self._finder, self._writer, self._keeper = (loop.thread() for _ in range(3))
        # A thread starts at its first use. Later, tasks may use up all processes.
        self._keeper.do(bool)
        os.makedirs(self._folder, 0o700, exist_ok=True)
        self._writer.do(partial(self._remove_outputs, os.listdir(self._folder)))
        # The control file outlives only a node that was killed; it ends with its pid.
        for pid in read_kernel_file(os.path.join(config.home, "control")).split()[2:3]:
            if pid.isdigit() and not os.path.exists(b"/proc/" + pid):
                self.supervisor.kill_tasks_of(int(pid))

    def _remove_outputs(self, names: Iterable[str]) -> None:
        for name in names:
            if name.startswith(("out-", "err-", "probe-")):
                os.unlink(os.path.join(self._folder, name))

    def close(self) -> None:
        """Kill all runs and remove what they needed, waiting at most about CLOSE_S."""
        until = clock() + CLOSE_S
        self.supervisor.close(until)
        self.disks.close(max(until - clock(), GATHER_S))
        self._writer.do(lambda: self._remove_outputs(os.listdir(self._folder)))
        self._workspaces.close(max(until - clock(), GATHER_S))
        self.sentry.close(max(until - clock(), GATHER_S))
        self._writer.close(max(until - clock(), GATHER_S))

    # --- conditions and room ----------------------------------------------------------

    async def check(self, wanted: Sequence[Condition]) -> None:
        """Report which of these conditions hold here, and what is free."""
        held = await self._holding(wanted)
        await self.disks.refresh()
        latest = self.disks.latest
        memory = latest.free_memory if self._config.memory is None else None
        disk = 0 if self.disks.trouble else latest.free_disk
        self._executor.on_found(held, memory, disk)

    async def _holding(self, wanted: Iterable[Condition]) -> set[Condition]:
        """Return the `worker:` conditions that hold; a slow one does not."""
        on_disk = [each for each in wanted if each.kind in conditions.ON_DISK]
        held = set(filter(self._holds, set(wanted).difference(on_disk)))
        if on_disk:
            done, found = Event(self._loop.timers), filter(self._holds, on_disk)
            self._finder.submit(partial(held.update, found)).when_done(done.set)
            await done.wait(clock() + ANSWER_S)
        return held.copy()  # The thread may still be adding to it.

    def _holds(self, condition: Condition) -> bool:
        try:
            return conditions.holds(condition, self._executor.offer, self)
        except (OSError, ValueError):  # No file can have such a name.
            return False

    def has_command(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_command."""
        return which(name, self._environ) != ""

    def _on_trouble(self, trouble: str) -> None:
        self._executor.on_disk(trouble, "work")
        if trouble:
            self._refuse_all(trouble)

    def _refuse_all(self, why: str) -> None:
        for run in list(self.runs.values()):
            run.refuse(why)

    # --- what the node asks for -------------------------------------------------------

    def start(
        self,
        run_key: str,
        record: Record,
        attempt: int,
        units: Mapping[str, Sequence[int]] | None = None,
    ) -> None:
        """Start a run, which has these indices of the counted resources."""
        on_write = self.disks.inspect_later  # to notice if the disk hangs
        capture = OutputCapture(
            self._folder, run_key, self._store, self._writer, on_write
        )
        capture.is_merged = record.needs.merges_output
        run = self.runs[run_key] = LocalRun(
            run_key, record, self._workspaces, capture, self._loop
        )
        run.units = units or {}
        run.activity = spawn(self._carry_out(run, attempt))

    def kill(self, run_key: str, cause: str, grace_s: float) -> None:
        """End a run: TERM now, KILL after the grace period."""
        run = self.runs.get(run_key)
        if run is not None and run.execution is not None:
            run.execution.stop(cause, grace_s)
        elif run is not None:
            run.refuse(cause)

    def pause(self, reason: str) -> None:
        """Freeze all tasks, and refuse runs that have not started; "" resumes them."""
        was_paused, self._pause_reason = bool(self._pause_reason), reason
        if reason and not was_paused:
            self.supervisor.pause()
        elif was_paused and not reason:
            self.supervisor.resume()
        if reason:
            self._refuse_all(reason)

    def memory_in_use(self) -> dict[str, int]:
        """Return the bytes that each run used at its latest measurement."""
        self.supervisor.sample_for_viewer()
        executions = ((key, run.execution) for key, run in self.runs.items())
        return {key: each.memory_bytes for key, each in executions if each is not None}

    def is_void(self, run_key: str) -> bool:
        """Return whether a run has lacked anything so far. KeyError: it has ended."""
        run = self.runs[run_key]
        self.sentry.drain(run.watch)
        if run.execution is not None:
            run.workspace.drain()
        return bool(run.watch.lack)

    def void_test(self, run_key: str) -> Callable[[], bool]:
        """Return `is_void` for one run, in a form that also works after its end."""
        watch = self.runs[run_key].watch
        return lambda: (
            self.is_void(run_key) if run_key in self.runs else bool(watch.lack)
        )

    def live_output(self, run_key: str, which: str) -> bytes | str:
        """Return a run's "out" or "err" so far, or its file. KeyError: it has ended."""
        run = self.runs[run_key]
        run.changed.set()  # Something may be waiting in its pipes.
        if self.is_void(run_key):  # What it prints from now on is wrong.
            raise KeyError(run_key)
        output = run.capture.err if which == "err" else run.capture.out
        return output.path if output.is_large else output.head

    # --- the life of a run ------------------------------------------------------------

    async def _carry_out(self, run: LocalRun, attempt: int) -> None:
        """Lead a run from its inputs to its end."""
        slot = None
        try:
            await self._check_conditions(run.record)
            slot = self.supervisor.reserve()  # A new one starts meanwhile.
            if run.record.needs.disk:
                await self.disks.refresh()
                await self.disks.make_room(run.record.needs.disk)
            task = await run.workspace.prepare()
            server = task.view.server if task.view else 0
            if not slot.suits(server):
                unsuited, slot = slot, self.supervisor.reserve(server)
                self.supervisor.release(unsuited)
            run.watch.parent_pid = slot.pid
            task = await self.sentry.equip(run.watch, run.record.needs, task)
            await slot.ready
            await self._check_room(run.record)
            execution = self._launch(run, attempt, task, slot)
            await self._attend(run, execution)
            refusal = execution.refusal
        except (OSError, ValueError) as error:
            refusal = describe(error) or "it was stopped"
        finally:
            del self.runs[run.key]
            run.capture.close()
            self.sentry.release(run.watch)
            if slot is not None:
                self.supervisor.release(slot)
        if refusal:
            self.disks.expire()
            run.workspace.discard()
            self._executor.on_refused(run.key, describe(refusal))
        else:
            await self._report(run, execution)

    async def _check_conditions(self, record: Record) -> None:
        """Raise ValueError unless the conditions of its grant still hold."""
        if record.needs.conditions:
            wanted = set(record.needs.worker_conditions)
            missing = wanted - await self._holding(wanted)
            if missing:
                raise ValueError(min(missing) + " no longer holds")

    async def _check_room(self, record: Record) -> None:
        """Raise ValueError unless a task can start now. Its inputs are in place."""
        await self.disks.refresh()
        latest = self.disks.latest
        if self.disks.trouble or self._pause_reason:
            raise ValueError(self.disks.trouble or self._pause_reason)
        if latest.free_disk < record.needs.storage:
            raise ValueError("not enough free disk space")
        if self._config.memory is None and latest.free_memory < record.needs.memory:
            raise ValueError("not enough free memory")

    def _launch(
        self, run: LocalRun, attempt: int, task: Prepared, slot: Slot
    ) -> Execution:
        needs = run.record.needs
        variables = {
            "OMP_NUM_THREADS": str(needs.cores),
            **task.variables,
            **variables_for(run.units, self._environ),
            "LEORONIC_RUN": run.key,
            "LEORONIC_TASK_ID": run.record.shown,
            "LEORONIC_ATTEMPT": str(attempt),
            "LEORONIC_NODE": self._owner.shown_name(),
            "LEORONIC_CORES": str(needs.cores),
            "LEORONIC_MEMORY": str(needs.memory),
            "LEORONIC_STORAGE": str(needs.storage),
        }
        if run.watch.lack:  # It is void already, so only the formalities are needed.
            task = Prepared("/", "false")
        run.started_at = time.time()
        run.capture.connect(partial(slot.launch, task._replace(variables=variables)))
        run.execution = self.supervisor.execute(slot, run.changed.set)
        run.execution.oom_kills = self.disks.latest.oom_kills
        if needs.has_workspace:  # Its files are collected as soon as it is gone.
            run.execution.linger_s = LINGER_S
        return run.execution

    async def _attend(self, run: LocalRun, execution: Execution) -> None:
        """Report the start, and capture the output until every process is gone."""
        await run.changed.wait(clock() + GATHER_S)
        if not execution.is_gone:
            self._executor.on_started(run.key, run.started_at)
            self.supervisor.sample_soon()
        if run.record.needs.timeout:
            self.supervisor.limit(execution, run.record.needs.timeout)
        while not execution.is_gone:
            received = await run.capture.read()
            if run.capture.error is not None:
                execution.stop(_lost_output(run.capture.error), GRACE_S)
            if not execution.is_gone:
                await self._wait_for_output(run, received)
        await run.capture.read()

    async def _wait_for_output(self, run: LocalRun, received: int) -> None:
        if 0 < received < PIPE_BYTES / 2:
            # Let lines accumulate. The fewer there are, the longer a pipe lasts.
            await run.changed.wait(clock() + GATHER_S / (1 + received / PAGE_BYTES))
            return
        for fd in run.capture.pipes:
            self._loop.watch(fd, run.changed.set)
        await run.changed.wait()
        for fd in run.capture.pipes:
            self._loop.unwatch(fd)

    async def _report(self, run: LocalRun, execution: Execution) -> None:
        """Report the end of a run, with what it has printed and left."""
        code, cause = execution.exit or 0, execution.cause
        if run.capture.error is not None:
            code, cause = code or 1, _lost_output(run.capture.error)
        elif code and not cause:
            cause = run.capture.errors.last_line()
        took_s = round(execution.running_s, 4)
        ended = Ended(run.key, code, cause, run.started_at, time.time(), took_s)
        if execution.peak_bytes:  # Otherwise it killed the parent that measures it.
            cpu_s = round(execution.cpu_s, 3)
            ended = ended._replace(cpu=cpu_s, peak=execution.peak_bytes)
        if run.record.needs.submitter is not None:
            ended = await self._judge(run, execution, ended)
        is_out_of_space = code and _has_run_out_of_space(run, execution)
        if is_out_of_space and await self._was_crowded_out(run.record):
            self._executor.killed.setdefault(run.key, CROWDED)
        small: dict[str, bytes] = {}
        try:
            ended = await self._keep(run, ended, small)
        except Exception as error:  # Whatever it is, the run must end.
            why = "its results could not be kept: " + describe(error)
            self._executor.killed.setdefault(run.key, why)  # Another node tries it.
            ended = ended._replace(exit=code or 1, cause=cause or why)
        self.disks.on_printed(ended.out.size + ended.err.size)
        if ended.exit or took_s > FRESH_S:
            self.disks.expire()  # What it used is free again.
        if ended.exit:
            await self.disks.refresh()
            # A task that fills a disk would fill the next node's too, so it fails.
            if self.disks.is_broken:
                self._executor.killed.setdefault(run.key, self.disks.trouble)
        self._owner.on_run_ended(ended, small)
        self._trim_later()

    def _trim_later(self) -> None:
        self._untrimmed_runs += 1
        if self._untrimmed_runs >= TRIM_RUNS:
            self._loop.timers[self._trim] = clock() + TRIM_S

    def _trim(self) -> None:
        self._untrimmed_runs = 0
        self._loop.in_thread(heap.trim)

    async def _judge(self, run: LocalRun, execution: Execution, ended: Ended) -> Ended:
        """Add what a run lacked, or how this machine differs. A lack is a failure."""
        watch, errors, difference = run.watch, run.capture.errors.excerpt(), ""
        if execution.mount_error:
            run.workspace.drain()
            watch.note(f"{UNMOUNTED}: {execution.mount_error}", Lack.NO_VIEW)
        await run.workspace.settle(not ended.exit, errors)
        if watch.setting.catalog:
            difference = await self.sentry.read_errors(watch, errors)
        if watch.lack:
            lack, kind = watch.lack, watch.lack_kind
            return ended._replace(exit=1, lack=lack, lack_kind=kind)
        difference = run.workspace.difference or difference
        waited_s = min(max(run.workspace.waited_s, 0.0), ended.took)
        return ended._replace(
            difference=difference,
            waited=round(waited_s, 2) or None,
            untraced=run.workspace.is_untraced or None,
            covered=run.workspace.is_covered or None,
            build=watch.setting.other_build or None,
        )

    async def _was_crowded_out(self, record: Record) -> bool:
        """Return whether a task deserves one more run because the store took its room.

        Only a run in a workspace can be repeated without a trace.
        """
        runs = record.runs.values()
        is_repeated = any(was_returned(run, CauseKind.CROWDED) for run in runs)
        if is_repeated or not record.needs.has_workspace:
            return False
        return await self.disks.yield_room(sum(f.size for f in record.needs.files))

    async def _keep(
        self, run: LocalRun, ended: Ended, small: dict[str, bytes]
    ) -> Ended:
        """Add a run's outputs and results to its end."""
        is_requeued = self._executor.killed.get(run.key, DELETED) != DELETED
        # The executor accepts a success that was quicker than the order to stop.
        is_wanted = not ended.lack and (not is_requeued or not ended.exit)
        notes = [LEFT_RUNNING] if _has_cut_work(run, ended) else []
        try:
            if notes and not run.record.needs.results:  # No delivery will report them.
                await run.capture.add_error(f"leoronic: {LEFT_RUNNING}\n")
            results = await run.workspace.collect(is_wanted, notes)
        finally:
            if run.capture.is_on_disk:
                out, err = await self._keeper.submit(run.capture.keep, small)
            else:
                out, err = run.capture.keep(small)
        small.update(results.small)
        failure = results.failure or _cut_output(run, ended)
        if failure:
            ended = ended._replace(exit=ended.exit or 1, cause=failure)
        large = list(results.large) or None
        left = None if results.left is None else Content(*results.left)
        if ended.lack_kind is Lack.FILE:  # It may have printed a placeholder's zeros.
            out = NO_CONTENT
        ended = ended._replace(out=Content(*out), err=Content(*err))
        return ended._replace(left=left, large=large)


def _has_run_out_of_space(run: LocalRun, execution: Execution) -> bool:
    """Return whether a run failed on a full disk, by our error or by its command's."""
    if run.capture.error is not None:
        return run.capture.error.errno == errno.ENOSPC
    return not execution.cause and NO_SPACE in run.capture.errors.last_line()


def _has_cut_work(run: LocalRun, ended: Ended) -> bool:
    """Return whether the user must hear that processes were stopped after bash."""
    execution = run.execution
    if execution is None or not execution.was_interrupted:
        return False
    is_private = run.record.needs.has_workspace
    return execution.has_cut_consumers or (is_private and not ended.exit)


def _cut_output(run: LocalRun, ended: Ended) -> str:
    """Return why a run that succeeded fails nevertheless, if its stdout has a gap.

    In a workspace, stdout is a result. For a seven-field task it may be a mere log.
    """
    dropped = run.capture.out.dropped
    if not dropped or ended.exit or ended.cause or not run.record.needs.has_workspace:
        return ""
    return f"its output filled the node's disk, so {format_size(dropped)} were dropped"


def _lost_output(error: OSError) -> str:
    return "its output could not be kept: " + describe(error)
