"""The files of this node's runs, from before the start until after the end.

A seven-field task runs in the working directory, with copies of its FILES. Any other
task runs in a workspace. Each workspace has a thread of its own, so a large copy holds
up no other run. While more tasks are waiting, the workspace and its thread are kept for
a moment, because the job's next task usually follows at once and needs the same files.
"""

from __future__ import annotations

import os
from functools import lru_cache, partial
from typing import Callable, Sequence

import conditions
from node.contents.content_store import ContentStore
from node.contents.manifest import OUTSIDE, BadManifest, Manifest
from node.errors import words
from node.futures import LoopFuture
from node.legacy.format2 import load_manifest
from node.loop import Loop
from node.running.interfaces import Collected, Prepared, Witness
from node.workspace.changes import Changes
from node.workspace.copies import Copies, run_name
from node.workspace.copy_names import renames, unique_name
from node.workspace.earlier_results import EarlierResults, ReceivedResults
from node.workspace.layout import Layout
from node.workspace.result_capture import OVERFLOW_PREFIX, CapturedResult, ResultCapture
from node.workspace.reuse import is_worth_keeping
from node.workspace.snapshot import layers_of
from node.workspace.workspace import WorkspaceDirectory
from records.record import Content, Record
from records.submitter import DIRECTORY_NAME

LINGER_S = 0.3  # an idle workspace waits this long for the job's next task ...
LINGER_LARGE_S = 2.0  # ... or this long, if it holds large files
MANIFESTS_MAX = 256  # of inputs, kept parsed; neighbours in a job share theirs
MANIFESTS_S = 5.0  # after the last workspace has gone, parsed manifests go too


class WorkspaceSlot:
    """A workspace, with the thread that works on it.

    The workspace is the slot's private folder itself, or `inner` within that.
    """

    def __init__(self, files: RunFiles, name: str, inner: str) -> None:
        self.name, self.job = name, ""
        self.folder = os.path.join(files.directory, name)
        self.workspace = WorkspaceDirectory(self.folder + inner, files.contents)
        self.thread = files.loop.thread()
        self.layout: Layout | None = None  # of the latest run
        self.is_noted = False  # so that it is removed after a crash
        self._files = files

    def retire(self) -> None:
        """Remove it, once its thread has finished what it is doing."""
        self._files.forget(self)
        self.thread.do(self.workspace.release)
        self.thread.do(self.workspace.placeholders.close)
        self.thread.do(partial(self._files.copies.remove, self.name))
        self.thread.close(0)


class RunFiles:
    """The files of runs in the working `directory`. `notes` is on the state disk."""

    def __init__(
        self,
        loop: Loop,
        directory: str,
        notes: str,
        contents: ContentStore,
        chains: EarlierResults,
    ) -> None:
        self.loop, self.directory, self.notes = loop, directory, notes
        self.contents, self.chains = contents, chains
        self.copies = Copies(directory, notes, contents)
        self.copier = loop.thread()  # for all seven-field tasks: they share a directory
        self.is_closed = False
        self.is_borrowed = False  # A pilot need not guard itself against its like.
        # Whether another task may follow this one. The role knows better than this.
        self.expects_more: Callable[[Record], bool] = lambda record: bool(record.label)
        # Opens the runs of tasks that have an index of their directory; see node/view/.
        self.open_guarded: Callable[[str, Record, Witness], PrivateRun] | None = None
        self._slots: set[WorkspaceSlot] = set()
        self._idle: list[WorkspaceSlot] = []
        self._load_manifest = lru_cache(MANIFESTS_MAX)(load_manifest)
        os.makedirs(notes, 0o700, exist_ok=True)
        self.copier.do(partial(self._clear, os.listdir(notes)))

    def open(
        self, run_key: str, record: Record, witness: Witness | None = None
    ) -> SharedRun | PrivateRun:
        """Return the files of a new run, without touching a disk."""
        if not record.needs.has_workspace:
            return SharedRun(self, run_name(run_key), record)
        if self.open_guarded and witness and record.needs.file(DIRECTORY_NAME):
            return self.open_guarded(run_key, record, witness)
        return PrivateRun(self, run_key, record)

    def has_file(self, name: str) -> bool:
        """In a thread: decide the condition worker:has_file."""
        return self.copies.has_file(name)

    def may_place(self, argument: str) -> bool:
        """In a thread: decide the condition worker:may_place."""
        return self.copies.may_place(argument)

    def close(self, wait_s: float) -> None:
        """Remove what was placed for any run, waiting at most this long."""
        self.is_closed = True

        def remove_all() -> None:
            for slot in slots:
                slot.thread.close(wait_s)
            for run in self.copies.noted_runs():
                self.copies.remove(run, has_run=True)

        slots = list(self._slots)
        self.copier.do(remove_all)
        self.copier.close(wait_s)

    def _clear(self, names: list[str]) -> None:
        """Remove what a crash has left."""
        for run in set(names).intersection(self.copies.noted_runs()):
            self.copies.remove(run)
        for name in names:
            if name.startswith((OVERFLOW_PREFIX, "left-")):  # The second is format 2's.
                os.unlink(os.path.join(self.notes, name))

    # --- for runs ---------------------------------------------------------------------

    def take_slot(self, name: str, jobs: Sequence[str], inner: str) -> WorkspaceSlot:
        """Return an idle workspace of one of these jobs, best first, or a new one."""
        self.loop.timers.pop(self.forget_manifests, None)
        idle = {slot.job: slot for slot in self._idle}
        for slot in filter(None, map(idle.get, jobs)):
            self._idle.remove(slot)
            del self.loop.timers[slot.retire]
            return slot
        slot = WorkspaceSlot(self, name, inner)
        self._slots.add(slot)
        return slot

    def park(self, slot: WorkspaceSlot, job: str) -> None:
        """Keep a workspace for the next task of a job."""
        slot.job = job
        self._idle.append(slot)
        linger_s = LINGER_LARGE_S if slot.workspace.has_large_files else LINGER_S
        self.loop.timers[slot.retire] = self.loop.clock() + linger_s

    def retire_idle(self) -> None:
        """Remove all idle workspaces: they may be in the user's way."""
        for slot in list(self._idle):
            slot.retire()

    def remove_idle_copies(self) -> LoopFuture[None]:
        """Remove the copies of FILES that were kept for a next run."""
        self.loop.timers.pop(self.remove_idle_copies, None)
        return self.copier.submit(self.copies.remove_idle)

    def forget(self, slot: WorkspaceSlot) -> None:
        """Forget a workspace that is being removed."""
        self._slots.discard(slot)
        if slot in self._idle:
            self._idle.remove(slot)
            self.loop.timers.pop(slot.retire, None)
        if not self._slots:
            self.loop.timers[self.forget_manifests] = self.loop.clock() + MANIFESTS_S

    def forget_manifests(self) -> None:
        """Let go of all manifests that have been read."""
        self._load_manifest.cache_clear()
        self.chains.forget()

    def read_manifest(self, digest: str, path: str) -> Manifest:
        """In a thread: return a stored manifest, which is read only once."""
        return self._load_manifest(path)


class UnguardedRun:
    """A run that cannot tell whether it lacks a file."""

    difference = ""
    trace: Content | None = None
    waited_s = 0.0

    def drain(self) -> None:
        """Do nothing."""

    async def settle(self, has_succeeded: bool, errors: str) -> None:
        """Do nothing."""


class SharedRun(UnguardedRun):
    """A seven-field task's run in the working directory."""

    def __init__(self, files: RunFiles, name: str, record: Record) -> None:
        self._files, self._name, self._record = files, name, record
        self._is_discarded = False

    async def prepare(self) -> Prepared:
        """Copy its FILES, and put their unique names into its command."""
        files, needs, command = self._files, self._record.needs, self._record.command
        if needs.files:
            place = files.copies.place
            await files.copier.submit(place, self._name, needs, self._is_cancelled)
        if needs.files and not needs.keep_names:
            names = [file.name for file in needs.files]
            unique = [unique_name(self._name, *each) for each in enumerate(names)]
            command, _ = renames(command, names, unique.__getitem__)
        return Prepared(files.directory, command)

    async def collect(self, wanted: bool, notes: Sequence[str]) -> Collected:
        """Remove or recycle the copies. What the task wrote stays where it is."""
        files, own = self._files, self._record.needs.files
        keep = files.expects_more(self._record)
        if keep and any(map(is_worth_keeping, own)):
            await files.copier.submit(files.copies.recycle, self._name)
            files.loop.timers[files.remove_idle_copies] = (
                files.loop.clock() + LINGER_LARGE_S
            )
        elif own:
            await files.copier.submit(files.copies.remove, self._name, True)
        if not keep and files.remove_idle_copies in files.loop.timers:
            await files.remove_idle_copies()
        return Collected()

    def discard(self) -> None:
        """Stop copying, and remove the copies."""
        self._is_discarded = True
        if self._record.needs.files:
            self._files.copier.do(partial(self._files.copies.remove, self._name))

    def _is_cancelled(self) -> bool:
        return self._is_discarded or self._files.is_closed


class PrivateRun(UnguardedRun):
    """A run in a workspace."""

    _is_path_unreal = False  # whether the user expects the caller's path in results
    _inner = ""  # see WorkspaceSlot

    def __init__(self, files: RunFiles, run_key: str, record: Record) -> None:
        self._files, self._name, self._record = files, run_name(run_key), record
        self._kind = ""  # Only runs of one kind share a workspace.
        self._takes_all_results = False  # of earlier tasks, whatever it names
        self._slot: WorkspaceSlot | None = None
        self._notes: Sequence[str] = ()
        self._is_confined = False
        self._fetched: list[str] = []  # digests; the store keeps them until released
        self._is_discarded = False

    async def prepare(self) -> Prepared:
        """Build the workspace from the inputs and the results of earlier tasks."""
        record, files = self._record, self._files
        # A job that it runs after is over, and had many of the same files.
        jobs = [job + self._kind for job in (record.label, *record.needs.after)]
        slot = self._slot = files.take_slot(self._name, jobs, self._inner)
        try:
            if _follows_others(record):
                layout = await self._chained_layout(slot)
                await slot.thread.submit(self._build, slot, lambda: layout)
            elif _has_inputs(record) or not slot.workspace.is_empty:
                await slot.thread.submit(self._build, slot, partial(self._layout, slot))
        except RuntimeError:
            raise OSError("no thread can be started") from None
        except OSError:  # The store may have dropped one that was read before.
            files.forget_manifests()
            raise
        finally:
            if self._fetched:
                files.contents.release(self._fetched)
        path, given = slot.workspace.path, record.needs.workspace
        variables = {"LEORONIC_WORKSPACE": path}
        stdin, umask = os.devnull, None
        if given is not None:
            variables.update(text.partition("=")[::2] for text in given.env)
            stdin = files.contents.path(given.stdin) if given.stdin else stdin
            umask = given.umask
        submitter = record.needs.submitter
        runs_files = submitter is not None and submitter.runs_files
        executables = slot.workspace.executables() if runs_files else {}
        return Prepared(path, record.command, stdin, variables, umask, executables)

    async def collect(self, wanted: bool, notes: Sequence[str]) -> Collected:
        """Capture the result if it is wanted, then clear or remove the workspace."""
        slot, job = self._slot, self._record.label + self._kind
        assert slot is not None
        self._notes = [*self._notes, *notes]
        keep, is_reusable = self._files.expects_more(self._record), False
        if not keep:
            self._files.retire_idle()
        try:
            finish = slot.thread.submit(self._finish, slot, wanted, keep)
            result, is_reusable = await finish
        except BadManifest as error:
            return Collected(failure=f"its files cannot be kept: {words(error)}")
        finally:
            if is_reusable:
                self._park(slot, job)
            else:
                slot.retire()
        if not wanted or not self._record.needs.results:
            return Collected()
        small = {result.digest: result.small} if result.small else {}
        return Collected((result.size, result.digest), result.large, small)

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._is_discarded = True
        if self._slot is not None:
            self._slot.retire()

    def _park(self, slot: WorkspaceSlot, job: str) -> None:
        self._files.park(slot, job)

    async def _chained_layout(self, slot: WorkspaceSlot) -> Layout:
        """Fetch what the task receives from earlier tasks, and return the layout."""
        chains, is_pilot = self._files.chains, self._files.is_borrowed
        received = await chains.receive(self._record, slot.thread, is_pilot)
        layout = await slot.thread.submit(self._layout, slot, received)
        await self._receive_outside(received.outside)
        for entry, manifest in layout.items.values():
            if entry.is_large and manifest.source in received.origins:
                self._fetched.append(entry.digest)
                link = received.origins[manifest.source]
                await chains.large_file(link, entry.digest, entry.size)
        return layout

    async def _receive_outside(self, keys: set[str]) -> None:
        """Get what the earlier tasks with these keys wrote outside the directory."""

    # --- in the workspace's thread ----------------------------------------------------

    def _layout(
        self, slot: WorkspaceSlot, received: ReceivedResults | None = None
    ) -> Layout:
        files, needs = self._files, self._record.needs
        layout = slot.layout = Layout(slot.layout)
        for layer in layers_of(needs):
            source = files.contents.path(layer.manifest)
            layout.add_inputs(files.read_manifest(layer.manifest, source), layer.only)
        if needs.submitter:
            for path, target in needs.submitter.links:
                layout.add_link(path, target)
        if received is not None and needs.workspace is not None:
            named = () if self._takes_all_results else needs.workspace.named
            layout.add_results(received.results, named, int(self._record.added * 1e9))
        self._complete(layout)
        self._notes, self._is_confined = layout.notes, layout.is_confined
        return layout

    def _complete(self, layout: Layout) -> None:
        """Make the last changes to the layout."""
        layout.drop(OUTSIDE)

    def _changes(self, slot: WorkspaceSlot) -> Changes:
        return slot.workspace.changes()

    def _build(self, slot: WorkspaceSlot, make_layout: Callable[[], Layout]) -> None:
        if not slot.is_noted:
            self._files.copies.note(slot.name, slot.folder)
            slot.is_noted = True
            if self._inner:
                os.mkdir(slot.folder, 0o700)
        slot.workspace.build(make_layout(), self._is_cancelled)

    def _finish(
        self, slot: WorkspaceSlot, wanted: bool, keep: bool
    ) -> tuple[CapturedResult, bool]:
        """Return the result, and whether the workspace can serve another run."""
        files, workspace = self._files, slot.workspace
        result, is_reusable = CapturedResult(), False
        try:
            patterns = conditions.split_list(self._record.needs.results or "")
            if wanted and (patterns or keep):
                changes = self._changes(slot)
                if patterns:
                    capture = ResultCapture(files.contents, workspace.path, files.notes)
                    capture.lasting = files.directory
                    capture.seeks_own_path = self._is_path_unreal
                    notes, is_confined = self._notes, self._is_confined
                    result = capture.store(changes, patterns, notes, is_confined)
                is_reusable = keep and workspace.tidy(changes)
        finally:
            workspace.release()
            # A large one is removed by `retire`, so that the task's end need not wait.
            if not is_reusable and not workspace.is_slow_to_remove:
                files.copies.remove(slot.name)
        return result, is_reusable

    def _is_cancelled(self) -> bool:
        return self._is_discarded or self._files.is_closed


def _has_inputs(record: Record) -> bool:
    submitter = record.needs.submitter
    has_index = record.needs.file(DIRECTORY_NAME)
    return bool(layers_of(record.needs) or has_index or (submitter and submitter.links))


def _follows_others(record: Record) -> bool:
    return record.needs.workspace is not None and bool(record.needs.after)
