"""A run in a workspace: building that from the inputs, and capturing the result."""

from __future__ import annotations

import os
from functools import partial
from typing import Callable, Iterable, Sequence

import conditions
from leoronic.inputs.handover import WAY_VARIABLE
from leoronic.inputs.tree import as_task_sees
from node.contents.manifest import BadManifest, Item, Kind
from node.errors import words
from node.running.interfaces import Collected, Prepared
from node.workspace.changes import Changes
from node.workspace.copies import run_name
from node.workspace.earlier_results import ReceivedResults
from node.workspace.layout import Layout
from node.workspace.result_capture import CapturedResult, ResultCapture
from node.workspace.run_files import UnguardedRun
from node.workspace.snapshot import layers_of
from node.workspace.workspace_slots import WorkspaceSlot, WorkspaceSlots
from records.record import Record
from records.submitter import DIRECTORY_NAME
from records.ways import Way

# What a pool's task is sent and then removes; see python/leoronic/messages.py.
POOL_PROGRAM, POOL_COPIES = ".leoronic-pool", ".leoronic-outside"


class PrivateRun(UnguardedRun):
    """A run in a workspace."""

    _is_path_unreal = False  # whether the user expects the caller's path in results
    _inner = ""  # see WorkspaceSlot

    def __init__(self, slots: WorkspaceSlots, run_key: str, record: Record) -> None:
        self._slots, self._files = slots, slots.files
        self._name, self._record = run_name(run_key), record
        self._kind = ""  # Only runs of one kind share a workspace.
        submitter = record.needs.submitter
        self._is_of_pool = submitter is not None and submitter.is_pool
        if self._is_of_pool and not self._inner:
            # With private folders above it, the pool can tell what ".." stands for,
            # and a write there harms none of the node's files.
            path = os.path.normpath("/" + as_task_sees(record.home.directory)).strip(
                "/"
            )
            self._kind = self._inner = f"/root/{path}".rstrip("/")
        self._directory = as_task_sees(record.home.directory)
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
        slot = self._slot = self._slots.take(self._name, jobs, self._inner)
        try:
            if _follows_others(record):
                layout = await self._chained_layout(slot)
                await slot.thread.submit(self._build, slot, lambda: layout)
            elif _has_inputs(record) or not slot.workspace.is_empty:
                await slot.thread.submit(self._build, slot, partial(self._layout, slot))
        except RuntimeError:
            raise OSError("no thread can be started") from None
        except OSError:  # The store may have dropped one that was read before.
            self._slots.forget_manifests()
            raise
        finally:
            if self._fetched:
                files.contents.release(self._fetched)
        path, given = slot.workspace.path, record.needs.workspace
        variables = {"LEORONIC_WORKSPACE": path}
        if self._is_of_pool:
            variables[WAY_VARIABLE] = Way.PLAIN.value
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
            self._slots.retire_idle()
        try:
            finish = slot.thread.submit(self._finish, slot, wanted, keep)
            result, is_reusable = await finish
        except BadManifest as error:
            return Collected(failure=f"its files cannot be kept: {words(error)}")
        finally:
            if is_reusable:
                self._slots.park(slot, job)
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

    async def _chained_layout(self, slot: WorkspaceSlot) -> Layout:
        """Fetch what the task receives from earlier tasks, and return the layout."""
        chains, is_pilot = self._slots.chains, self._files.is_borrowed
        received = await chains.receive(
            self._record, self._directory, slot.thread, is_pilot
        )
        layout = await slot.thread.submit(self._layout, slot, received)
        outside = (
            await self._receive_outside(received) if received.wrote_outside else ()
        )
        for entry, manifest in (*layout.items.values(), *outside):
            if entry.is_large and manifest.source in received.origins:
                self._fetched.append(entry.digest)
                link = received.origins[manifest.source]
                await chains.large_file(link, entry.digest, entry.size)
        return layout

    async def _receive_outside(self, received: ReceivedResults) -> Iterable[Item]:
        """Get what earlier tasks wrote outside the directory; return what to fetch."""
        return ()

    # --- in the workspace's thread ----------------------------------------------------

    def _layout(
        self, slot: WorkspaceSlot, received: ReceivedResults | None = None
    ) -> Layout:
        needs = self._record.needs
        layout = slot.layout = Layout(slot.layout)
        for layer in layers_of(needs):
            layout.add_inputs(self._slots.read_manifest(layer.manifest), layer.only)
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

    def _result(self, changes: Changes, capture: ResultCapture) -> Changes:
        """Return what is to go home, given the changes in the workspace."""
        if not self._record.command.startswith(f"sh {POOL_PROGRAM}/start "):
            return changes
        entries = [
            entry
            for entry in changes.entries
            if entry.kind is not Kind.REMOVED
            or entry.path.partition("/")[0] not in (POOL_PROGRAM, POOL_COPIES)
        ]
        return changes._replace(entries=entries)

    def _build(self, slot: WorkspaceSlot, make_layout: Callable[[], Layout]) -> None:
        if not slot.is_noted:
            self._files.copies.note(slot.name, slot.folder)
            slot.is_noted = True
            if self._inner:
                os.mkdir(slot.folder, 0o700)
            if self._inner.count("/") > 1:
                os.makedirs(os.path.dirname(slot.workspace.path))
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
                changes = workspace.changes()
                if patterns:
                    capture = ResultCapture(files.contents, workspace.path, files.notes)
                    capture.lasting = files.directory
                    capture.seeks_own_path = self._is_path_unreal
                    own = self._result(changes, capture)
                    notes, is_confined = self._notes, self._is_confined
                    result = capture.store(own, patterns, notes, is_confined)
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
