"""Running tasks on this machine, from their inputs to their results.

The sandbox decides nothing about tasks. It answers each `start` with its RunListener's
`on_refused` or `on_unstarted`, or with its host's `on_run_ended`. It answers each
`check` with `on_found`. Whatever may hang (the state directory, the working directory,
a folder on the PATH) is touched only in threads.

`Sandbox._carry_out` leads each run through one sequence: prepare, start, watch, collect
and judge. node/runs/ explains those steps, and has the ways in which a run gets its
files. They use the parts in node/running/:

    disks            says whether the disks work and how much room there is
    storage_guard    notices if the disk fills up during a run
    supervisor       starts, stops, pauses and measures the task's processes
    output_capture   captures what the task prints

The runs of a range are granted together and run one after the other. A batch is as many
of them as a slot gets in one request. A single run is a range and a batch of one.

node/software/equipping.py adds the submitter's variables.
"""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Iterable, Mapping, Sequence

import conditions
from conditions import Condition
from node.config.counted_resources import variables_for
from node.config.node_settings import Settings
from node.futures import Event, spawn
from node.kernel import processes
from node.kernel.resources import read_kernel_file
from node.loop import Loop, clock
from node.running.disks import ANSWER_S, DiskWatch, describe
from node.running.environment import task_environ, which
from node.running.execution import GRACE_S, LINGER_S, Execution
from node.running.interfaces import PreparedRun, Workspaces
from node.running.output_capture import PIPE_BYTES, OutputCapture, OutputStore
from node.running.slots import InheritedState, Slot
from node.running.storage_guard import StorageGuard
from node.running.supervisor import Supervisor
from node.runs.judging import PARENT_LOST, Judge, is_room_judged, lost_output
from node.runs.local_runs import LocalRange, LocalRun, RunBatch
from node.software import old_processor, system
from node.software.equipping import Equipment, has_older_processor
from records.compat import Protocol
from records.ended import OUT_OF_ROOM, Ended, Lack
from records.features import level_of
from records.keys import run_order
from records.needs import Needs
from records.record import Record
from records.ways import asks_for_nodes_programs, disk_of_run, is_exact

CLOSE_S = 1.0  # to kill everything and clean up when the node stops
GATHER_S = 0.02  # a start waits this long to be reported together with its end
PAGE_BYTES = 4096
LARGE_SHARE = 0.25  # of the memory; a smaller task is not what has used it up


class RunListener(Protocol):
    """The part of the core that the sandbox reports to (worker.py)."""

    killed: dict[str, str]  # runs that are requeued instead of failing, and why
    failed: set[str]  # runs whose end no second copy may overtake any more

    @property
    def offer(self) -> Mapping[str, object]:
        """What this node offers, including its name, address and tags."""

    def on_disk(self, trouble: str, which: str) -> None: ...
    def on_found(
        self, holds: Iterable[str], memory: int | None, disk: int, state: int | None
    ) -> None: ...
    def on_started(self, run_key: str, at: float) -> None: ...
    def on_refused(self, run_key: str, why: str) -> None: ...
    def on_unstarted(self, run_key: str) -> None: ...


class RunStore(OutputStore, Protocol):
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


class Sandbox:
    """Carries out all the runs that one node is granted."""

    def __init__(
        self,
        loop: Loop,
        config: Settings,
        executor: RunListener,
        store: RunStore,
        workspaces: Workspaces,
        owner: SandboxHost,
    ) -> None:
        self._loop = loop
        self._config = config
        self._listener = executor
        self._store = store
        self._workspaces = workspaces
        self._host = owner
        self.has_file = workspaces.has_file
        self.may_place = workspaces.may_place
        self._folder = os.path.join(config.home, "runs")
        self.runs: dict[str, RunBatch] = {}  # by the key of each one's current run
        self._ranges: dict[str, LocalRange] = {}
        self._pause_reason = ""
        self._environ = environ = task_environ(config.home, config.program)
        # Programs are looked up once, because a folder on the PATH may hang later.
        bash = which("bash", environ) or "/bin/bash"
        ionice = which("ionice", environ)
        inherited = InheritedState(environ, bash, ionice, config.nice, owner.user_umask)
        self.supervisor = Supervisor(loop, inherited)
        self.equipment = Equipment(loop, environ, executor.offer, store.path)
        self.disks = DiskWatch(
            loop,
            config.directory,
            config.workspaces,
            self._folder,
            store.eviction,
            self._on_trouble,
        )
        temporary = environ.get("TMPDIR") or "/tmp"
        self._storage_guard = StorageGuard(loop, config.workspaces, temporary)
        self._judge = Judge(loop, executor.killed, self.disks, self._storage_guard)
        self._finder = loop.thread()
        self._writer = loop.thread()
        os.makedirs(self._folder, 0o700, exist_ok=True)
        self._writer.do(partial(self._remove_outputs, os.listdir(self._folder)))
        # Only a killed node leaves its control file. The third word is its pid.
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
        self._writer.close(max(until - clock(), GATHER_S))

    # --- conditions and room ----------------------------------------------------------

    async def check(self, wanted: Sequence[Condition]) -> None:
        """Report which of these conditions hold here, and what is free."""
        held = await self._holding(wanted)
        await self.disks.refresh()
        latest = self.disks.latest
        memory = latest.free_memory if self._config.memory is None else None
        disk = 0 if self.disks.trouble else latest.free_disk
        self._listener.on_found(held, memory, disk, latest.free_state)

    async def _holding(self, wanted: Iterable[Condition]) -> set[Condition]:
        """Return the `worker:` conditions that hold; a slow one does not."""
        on_disk = [each for each in wanted if each.kind in conditions.ON_DISK]
        held = set(filter(self._holds, set(wanted).difference(on_disk)))
        if on_disk:
            done = Event(self._loop.timers)
            found = filter(self._holds, on_disk)
            self._finder.submit(partial(held.update, found)).when_done(done.set)
            await done.wait(clock() + ANSWER_S)
        return held.copy()  # The thread may still be adding to it.

    def _holds(self, condition: Condition) -> bool:
        try:
            return conditions.holds(condition, self._listener.offer, self)
        except (OSError, ValueError):  # No file can have such a name.
            return False

    def has_command(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_command."""
        return which(name, self._environ) != ""

    def _on_trouble(self, trouble: str) -> None:
        self._listener.on_disk(trouble, "work")
        if trouble:
            self._refuse_all(trouble)

    def _refuse_all(self, why: str) -> None:
        for each in list(self._ranges.values()):
            self._close(each)
            if each.batch is not None:
                each.batch.refuse(why)

    # --- what the node asks for -------------------------------------------------------

    def start(
        self,
        run_key: str,
        record: Record,
        attempt: int,
        units: Mapping[str, Sequence[int]],
    ) -> None:
        """Start a run, which has these indices of the counted resources."""
        on_write = self.disks.inspect_later  # to notice if the disk hangs
        capture = OutputCapture(
            self._folder, run_key, self._store, self._writer, on_write
        )
        capture.is_merged = record.needs.merges_output
        run = LocalRun(run_key, record, capture)
        key = record.range_of(run_key)
        run.attempt = attempt
        run.units = units
        known = self._ranges.get(key)
        if known is not None and not known.is_open:
            self._listener.on_unstarted(run_key)
        elif known is not None:
            known.waiting.append(run)
        else:
            new = self._ranges[key] = LocalRange(key, record.runs[run_key].is_in_range)
            new.waiting.append(run)
            if new.is_open:  # Its other runs follow in this turn of the loop.
                self._loop.timers[partial(self._begin, new)] = 0.0
            else:
                self._begin(new)

    def _begin(self, runs: LocalRange) -> None:
        runs.activity = spawn(self._run_range(runs))

    def kill(self, run_key: str, cause: str, grace_s: float) -> None:
        """End a run, as the effect Kill says. That closes its range."""
        for each in list(self._ranges.values()):
            batch = each.batch
            launched = [batch.run, *batch.followers] if batch else []
            named = [run for run in (*launched, *each.waiting) if run.key == run_key]
            for run in named:
                run.stop = cause, grace_s
                self._close(each)
                if batch is not None and not batch.followers:
                    _stop_if_asked(batch)
        if not grace_s:  # It must be frozen before anyone hears that it has lost.
            self.supervisor.press()

    def on_call_from(self, root: str) -> None:
        """Close the range of the task that has called this node from a `view_root`."""
        thread = processes.read_process(int(root.split("/")[2]))
        for batch in list(self.runs.values()):
            if thread is not None and batch.watch.parent_pid == thread.session:
                self._close(batch.range)

    def pause(self, reason: str) -> None:
        """Freeze all tasks, and refuse runs that have not started; "" resumes them."""
        was_paused = bool(self._pause_reason)
        self._pause_reason = reason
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
        batch = self.runs[run_key]
        if batch.execution is not None:
            batch.way.drain()
        return batch.watch.void is not None

    def void_test(self, run_key: str) -> Callable[[], bool]:
        """Return a test of whether a run is void, which also works after its end."""
        batch = self.runs[run_key]

        def is_void() -> bool:
            if run_key not in self.runs:
                return batch.watch.void is not None
            _note_full_disk(batch)
            return self.is_void(run_key)

        return is_void

    async def examine_room(self, batch: RunBatch) -> None:
        """Void a run that is in progress, if the disk has been full."""
        await self._storage_guard.examine(batch.room, is_doubtful=False)
        _note_full_disk(batch)

    def live_output(self, run_key: str, which: str) -> bytes | str:
        """Return a run's "out" or "err" so far, or its file. KeyError: it has ended."""
        batch = self.runs[run_key]
        batch.changed.set()  # Something may be waiting in its pipes.
        output = batch.run.capture.err if which == "err" else batch.run.capture.out
        return output.path if output.is_large else output.head

    async def vouch_for(self, run_key: str) -> None:
        """Raise KeyError unless a run goes on, and has lacked nothing until now.

        What it prints after a lack is wrong, and cannot be taken back from a pipe.
        """
        batch = self.runs[run_key]
        if not self.is_void(run_key) and batch.task and batch.task.catch_up:
            await batch.task.catch_up()
        if self.is_void(run_key) or batch.run.capture.out.has_sought:
            raise KeyError(run_key)

    # --- ranges -----------------------------------------------------------------------

    async def _run_range(self, runs: LocalRange) -> None:
        """Carry out the runs of a range, batch by batch."""
        runs.waiting.sort(key=lambda run: run_order(run.key))  # as they were granted
        on_late = partial(self._close, runs)
        if runs.is_open:  # When it is late, it reports its ends and returns the rest.
            first = runs.waiting[0]
            late_s = first.record.runs[first.key].late_s
            self._loop.timers[on_late] = clock() + late_s
        try:
            while runs.waiting:
                batch = runs.batch = RunBatch(runs, self._workspaces, self._loop)
                await self._carry_out(batch)
                batch.release()
                if batch.watch.void is not None or not runs.is_open:
                    break
        finally:
            self._loop.timers.pop(on_late, None)
            runs.batch = None
            del self._ranges[runs.key]
            self._close(runs)

    def _close(self, runs: LocalRange) -> None:
        """Let no further run of a range start, and report what is known of it."""
        batch = runs.batch
        was_open = runs.is_open
        runs.is_open = False
        if batch is not None and batch.followers and batch.execution is not None:
            batch.execution.slot.cut()  # The last run must be known first.
            return
        held = runs.held
        waiting = runs.waiting
        runs.held = []
        runs.waiting = []
        for ended, small in held:
            self._host.on_run_ended(ended, small)
        for run in waiting:
            self._listener.on_unstarted(run.key)
        if batch is not None and was_open:  # Its last run is to be announced.
            self._loop.timers[batch.changed.set] = 0.0

    # --- the life of a run ------------------------------------------------------------

    async def _carry_out(self, batch: RunBatch) -> None:
        """Lead a batch from its inputs to its ends."""
        slots: list[Slot] = []
        self.runs[batch.run.key] = batch
        if len(self._ranges) > 1:
            for each in self.runs.values():
                each.room.is_shared = True
        try:
            task = await self._prepare(batch, slots)
            execution = self._start(batch, task, slots[0])
            await self._watch(batch, execution)
            refusal = execution.refusal
            if execution.exit and batch.run.record.needs.allows_copies:
                self._listener.failed.add(batch.run.key)
        except (OSError, ValueError) as error:
            refusal = describe(error) or "it was stopped"
        finally:
            del self.runs[batch.run.key]
            self._storage_guard.end(batch.room)
            batch.run.capture.close()
            if batch.execution is not None:
                batch.way.drain()
            batch.watch.parent_pid = None  # Another batch may get the slot.
            for slot in slots:
                self.supervisor.release(slot)
        await self._judge.conclude(batch, None if refusal else execution)
        if refusal:
            self.disks.expire()
            batch.way.discard()
            batch.range.is_open = False
            self._listener.on_refused(batch.run.key, describe(refusal))

    async def _prepare(self, batch: RunBatch, slots: list[Slot]) -> PreparedRun:
        """Put the inputs in place, and a slot that suits them into `slots`."""
        record = batch.run.record
        await self._check_conditions(record)
        slots.append(self.supervisor.reserve())  # A new one starts meanwhile.
        if record.needs.disk:
            await self.disks.refresh()
            node = str(self._listener.offer["lasting_id"])
            await self.disks.make_room(disk_of_run(record, batch.run.key, node))
        task = await batch.way.prepare()
        binding = task.binding
        is_traced = _needs_sigill_detector(record.needs)
        if not slots[0].suits(binding, is_traced):
            slots.append(self.supervisor.reserve(binding, is_traced))
            self.supervisor.release(slots.pop(0))
        batch.watch.parent_pid = slots[0].pid
        task = await self.equipment.equip(batch.watch, record.needs, task)
        await slots[0].ready
        if is_traced:
            level = level_of(system.processor_features())
            if not await self.supervisor.watch(slots[0], level, batch.watch):
                batch.watch.note(old_processor.UNWATCHED, Lack.PROCESSOR)
        await self._check_room(record)
        return task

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

    def _start(self, batch: RunBatch, task: PreparedRun, slot: Slot) -> Execution:
        run = batch.run
        needs = batch.run.record.needs
        waiting = batch.range.waiting
        variables = {
            "OMP_NUM_THREADS": str(needs.cores),
            **task.variables,
            **variables_for(run.units, self._environ),
            "LEORONIC_NODE": self._host.shown_name(),
            "LEORONIC_CORES": str(needs.cores),
            "LEORONIC_MEMORY": str(needs.memory),
            "LEORONIC_STORAGE": str(needs.storage),
        }
        if batch.watch.void:  # The run is void already, so its command is skipped.
            task = PreparedRun("/", "false")
        count = len(task.followers)
        followers = waiting[:count]  # none, if the range has been closed meanwhile
        task = task._replace(
            variables=variables, followers=task.followers[: len(followers)]
        )
        if needs.has_workspace:
            self._guard_room(batch)
        own = list(map(_variables_of, (run, *followers)))
        if followers:
            slot.launch_batch(task, own, run.capture.is_merged)
            batch.followers = followers
            del waiting[:count]
        else:
            run.capture.connect(partial(slot.launch, task, own))
        batch.task = task
        run.capture.out.sought = os.fsencode(task.stray_path)
        batch.execution = self.supervisor.execute(slot, batch.changed.set)
        batch.execution.observer = task.observer
        if task.is_result is not None and is_exact(needs):
            batch.execution.is_result = task.is_result
        fetched_s = batch.way.fetching_s()
        batch.execution.fetching_s = lambda: batch.way.fetching_s() - fetched_s
        self._set_memory_rules(batch.execution, run.record)
        if needs.has_workspace:  # Its files are collected as soon as it is gone.
            batch.execution.linger_s = LINGER_S
        return batch.execution

    def _guard_room(self, batch: RunBatch) -> None:
        """Sample the free space. The task may be quicker than the first sample."""
        latest = self.disks.latest
        needs = batch.run.record.needs
        inputs = needs.disk - needs.storage  # The inspection may have preceded them.
        batch.room.bytes.most = max(latest.free_disk - latest.reclaimable - inputs, 0)
        batch.room.removed_before = self._store.eviction.removed_bytes
        self._storage_guard.begin(batch.room)

    def _set_memory_rules(self, execution: Execution, record: Record) -> None:
        """Set when a task counts as out of memory, and whether it may use swap space.

        Another machine's task is repeated if it runs out of memory here.
        """
        submitter = record.needs.submitter
        latest = self.disks.latest
        execution.oom_kills = latest.oom_kills
        if execution.slot.binding.is_sealed:
            execution.large_bytes = 0
            execution.may_swap = False
        if submitter and submitter.node != self._listener.offer["lasting_id"]:
            execution.large_bytes = LARGE_SHARE * latest.memory
            may_move = record.may_move_for_memory() and not submitter.is_for_one_machine
            execution.may_swap = not may_move

    async def _watch(self, batch: RunBatch, execution: Execution) -> None:
        """Report the last run's start, and capture its output until all is gone."""
        if batch.followers:
            await self._await_last(batch, execution)
        else:
            await batch.changed.wait(clock() + GATHER_S)
        run = batch.run
        is_announced = False
        if run.record.needs.timeout:
            self.supervisor.limit(execution, run.record.needs.timeout)
        while not execution.is_gone:
            if not batch.range.is_open and not is_announced:
                self._listener.on_started(run.key, execution.at)
                self.supervisor.sample_soon()
                await self._judge.conclude(batch, None)
                is_announced = True
                self._close(batch.range)
            received = await _read_output(batch)
            if run.capture.error is not None:
                execution.stop(lost_output(run.capture.error), GRACE_S)
            if batch.range.is_open or is_announced:
                await self._wait_for_output(batch, execution, received)
        await _read_output(batch)

    async def _await_last(self, batch: RunBatch, execution: Execution) -> None:
        """Wait until a batch reaches its last run, and make that the current one."""
        while execution.pipes is None and not execution.is_gone:
            await batch.changed.wait()
        del self.runs[batch.run.key]
        batch.take_last(execution)
        self.runs[batch.run.key] = batch
        if execution.pipes is None and not (execution.refusal or execution.mount_error):
            self._listener.killed.setdefault(batch.run.key, PARENT_LOST)  # with output
            batch.range.is_open = False
        if not batch.range.is_open:
            self._close(batch.range)
        _stop_if_asked(batch)

    async def _wait_for_output(
        self, batch: RunBatch, execution: Execution, received: int
    ) -> None:
        if execution.is_gone:
            return
        pipes = batch.run.capture.pipes
        changed = batch.changed
        if 0 < received < PIPE_BYTES / 2:
            # Let lines accumulate. The fewer there are, the longer a pipe lasts.
            await changed.wait(clock() + GATHER_S / (1 + received / PAGE_BYTES))
            return
        for fd in pipes:
            self._loop.watch(fd, changed.set)
        await changed.wait()
        for fd in pipes:
            self._loop.unwatch(fd)


def _note_full_disk(batch: RunBatch) -> None:
    if is_room_judged(batch) and batch.room.was_full(is_doubtful=False):
        batch.watch.note(OUT_OF_ROOM, Lack.ROOM)


def _needs_sigill_detector(needs: Needs) -> bool:
    """Nothing gains rights under it, so a node's own programs run without one."""
    submitter = needs.submitter
    if submitter is None or submitter.is_pool or not has_older_processor(needs):
        return False
    return submitter.serves_views and not asks_for_nodes_programs(needs, submitter)


async def _read_output(batch: RunBatch) -> int:
    """Take what a batch's current run has printed; return how many bytes that was."""
    received = await batch.run.capture.read()
    if batch.run.capture.out.has_sought:
        batch.watch.note("it prints the path of its directory", Lack.REAL_PATH)
    return received


def _stop_if_asked(batch: RunBatch) -> None:
    """Stop a batch's current run, if `Sandbox.kill` has asked for that."""
    if batch.run.stop is None:
        return
    cause, grace_s = batch.run.stop
    if batch.execution is None:
        batch.refuse(cause)
    elif batch.execution.is_gone:
        pass
    elif grace_s:
        batch.execution.stop(cause, grace_s)
    else:
        batch.execution.abort(cause)


def _variables_of(run: LocalRun) -> dict[str, str]:
    return {
        "LEORONIC_RUN": run.key,
        "LEORONIC_TASK_ID": run.record.shown,
        "LEORONIC_ATTEMPT": str(run.attempt),
    }
