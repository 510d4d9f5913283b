"""The steps that all ways with a workspace take: building it, and capturing results."""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import Callable, Iterable, Sequence, TypeVar

import conditions
from leoronic.shared.handover import WAY_VARIABLE, WHOLE_AT_HOME
from leoronic.shared.tree import as_task_sees
from node.contents.content_store import ContentStore
from node.contents.delivery_notes import listed
from node.contents.manifest import BadManifest, Entry, InodeFate, Item, Kind
from node.errors import FileChanged, words
from node.running.interfaces import CollectedRun, FinishedRun, GrantedRun, PreparedRun
from node.workspace.cache_names import is_cache
from node.workspace.changes import Changes
from node.workspace.copies import run_name
from node.workspace.earlier_results import ReceivedResults
from node.workspace.folders_above import USED_ABOVE, FoldersAbove
from node.workspace.layout import NO_MANIFEST, Layout
from node.workspace.result_capture import ResultCapture
from node.workspace.reusable_workspaces import ReusableWorkspace, ReusableWorkspaces
from node.workspace.run_files import RunFiles
from node.workspace.snapshot import named_layers
from node.workspace.watched_inputs import watched_inputs
from node.workspace.workspace import WorkspaceDirectory
from node.workspace.writing import with_reads
from records.digests import is_in_place
from records.ended import INPUT_CHANGED, OUT_OF_ROOM, RESULT_CHANGED, Lack, Void
from records.needs import Needs, Workspace
from records.record import Record
from records.submitter import NEARBY_NAME
from records.ways import (
    Way,
    asks_for_nodes_programs,
    has_whole_tree,
    is_exact,
    needs_callers_programs,
    obstacle_to_direct,
    removes_at_home,
)

T = TypeVar("T")

# What a pool's task is sent and then removes; see python/leoronic/messages.py.
POOL_PROGRAM, POOL_COPIES = ".leoronic-pool", ".leoronic-outside"
VIEWS_INNER = "/upper"  # The folder above it also has what the overlays need.
ROOT = "/root"  # Within a workspace's folder, this stands for the caller's /.


def _stands_in(needs: Needs, files: RunFiles) -> bool:
    """Return whether a copy takes the place of a directory that this node can see.

    Whoever asks for another machine's programs also gets its paths.
    """
    submitter = needs.submitter
    if submitter is None or submitter.is_pool or submitter.is_nested:
        return False
    if submitter.node == files.node:
        return not asks_for_nodes_programs(needs, submitter)
    return submitter.site == files.site and needs_callers_programs(needs, submitter)


def _way_for_pool(run: GrantedRun, way: Way, files: RunFiles) -> str:
    """Return WAY_VARIABLE. A copy at home only brings the program for a direct run."""
    needs = run.record.needs
    submitter = needs.submitter
    if way is Way.LOCAL and has_whole_tree(needs, run.record.runs[run.key]):
        return WHOLE_AT_HOME
    is_at_home = submitter is not None and submitter.is_at(files.node, files.site)
    is_direct = is_at_home and is_exact(needs) and not obstacle_to_direct(needs)
    return (Way.DIRECT if way is Way.PLAIN and is_direct else way).value


def started_in(directory: str, record: Record, contents: ContentStore) -> PreparedRun:
    """Return how a task starts in a directory, with what its options give it."""
    given = record.needs.workspace or Workspace()
    variables = {"LEORONIC_WORKSPACE": directory}
    variables.update(text.partition("=")[::2] for text in given.env)
    stdin = contents.path(given.stdin) if given.stdin else os.devnull
    return PreparedRun(directory, record.command, stdin, variables, given.umask)


class RunDirectory:
    """The workspace of one run. Call `take`, `fill`, and then `finish` or `discard`."""

    slot: ReusableWorkspace  # set by `take`; unrelated to the Slot of a parent process

    def __init__(
        self, workspaces: ReusableWorkspaces, run: GrantedRun, way: Way
    ) -> None:
        self.slots = workspaces
        self.files = workspaces.files
        self.record = run.record
        self.notes: list[str] = []  # for the user
        self.fetched: list[str] = []  # digests; the store keeps them until released
        self.takes_all_results = False  # of earlier tasks, whatever it names
        self.has_interims = False  # see node/runs/interim.py
        self._top = ""  # where the task sees the workspace
        self._inputs: list[list[str]] = []  # see PreparedRun
        submitter = run.record.needs.submitter
        is_pool = submitter is not None and submitter.is_pool
        self._pools_way = _way_for_pool(run, way, self.files) if is_pool else ""
        self._stands_in = way is Way.PLAIN and _stands_in(run.record.needs, self.files)
        self._name = run_name(run.key)
        self._caller = partial(run.record.caller_for, run.key)
        self._way = way
        self._kind = self._inner = ""  # Only runs of one kind share a workspace.
        if way is not Way.PLAIN:
            self._kind = way.value
            self._inner = VIEWS_INNER
        elif is_pool or self._stands_in:
            # With private folders above it, a use of ".." can be noticed, and a write
            # there harms none of the node's files.
            path = os.path.normpath("/" + as_task_sees(run.record.home.directory))
            self._kind = self._inner = f"{ROOT}/{path.strip('/')}".rstrip("/")
        self._is_taken = self._is_discarded = self._is_confined = False
        self._may_be_reused = False
        self._void: Void | None = None  # what `fill` is to return
        self._nearby = ""  # the digest of `Needs.nearby`, once it has been fetched
        self._changes: Changes | None = None  # of the workspace, once they are known

    # --- before the run ---------------------------------------------------------------

    async def take(self, directory: str) -> ReceivedResults | None:
        """Get a workspace; return the results of the tasks that this one runs after.

        Their paths are relative to `directory`. Returns None if it follows no task.
        """
        record = self.record
        # A job that this task runs after has finished, and had many of the same files.
        jobs = [job + self._kind for job in (record.label, *record.needs.after)]
        self.slot = self.slots.take(self._name, jobs, self._inner)
        self._is_taken = True
        self._top = self.slot.workspace.path if self._way is Way.PLAIN else directory
        if not record.needs.receives_results:
            return None
        try:
            return await self.slots.chains.receive(
                record, directory, self.slot.thread, self.files.is_untrusted
            )
        except RuntimeError:
            raise OSError("no thread can be started") from None

    async def fetch_nearby(self) -> None:
        """For a plain workspace: get the small files nearby. Raises OSError."""
        file = self.record.needs.nearby
        if file is None:
            return
        if file.digest not in self.files.contents.held:
            self.fetched.append(file.digest)
            entry = Entry(
                "the files nearby", Kind.FILE, size=file.size, digest=file.digest
            )
            await self.slots.chains.large_file(entry, self._caller())
        self._nearby = file.digest

    async def fill(
        self,
        lay_out: Callable[[], Layout],
        build: Callable[[Layout], None],
        received: ReceivedResults | None,
        outside: Iterable[Item] = (),
    ) -> Void | None:
        """In the thread, call `lay_out` and `build`; between them, fetch large files.

        Returns why the run fails, if it needs a user's file that has changed.
        """
        thread = self.slot.thread
        needs = self.record.needs
        origins = received.origins if received else {}
        items: list[Item] = []
        try:
            if received is None and not any(needs.data):
                await thread.submit(lambda: build(lay_out()))
                return None
            layout = await thread.submit(lay_out)
            items = [i for i in (*layout.items.values(), *outside) if i.entry.is_large]
            for entry, manifest in await thread.submit(self._not_in_place, items):
                link = origins.get(manifest.source)
                if link or entry.digest not in self.files.contents.held:
                    self.fetched.append(entry.digest)
                    node = link.worker if link else self._caller()
                    await self.slots.chains.large_file(entry, node)
            await thread.submit(build, layout)
        except RuntimeError:
            raise OSError("no thread can be started") from None
        except FileChanged as error:
            for entry, manifest in items:
                if entry.digest == error.digest and is_in_place(entry.digest):
                    return Void(Lack.VERSION, INPUT_CHANGED.format(entry.path))
                if entry.digest == error.digest and manifest.source in origins:
                    return Void(Lack.VERSION, RESULT_CHANGED.format(entry.path))
            raise
        except OSError:  # The store may have dropped one that was read before.
            self.slots.forget_manifests()
            raise
        finally:
            self._release_fetched()
        return self._void

    def need_delivered(self, why: str) -> bool:
        """Void the run if only a direct one could see what earlier tasks have left."""
        if is_exact(self.record.needs):
            self._void = Void(Lack.DIRECT, why)
        return self._void is not None

    def note_conflicts(self, paths: Sequence[str]) -> None:
        """Learn of files that several earlier tasks have written."""
        why = f"several earlier tasks wrote {listed(paths)}"
        if paths and not self.need_delivered(why):
            self.notes.append(f"{why}: it got the last")

    def _not_in_place(self, items: list[Item]) -> list[Item]:
        """In the thread: return the items that have to come from the store."""
        contents = self.files.contents

        def is_stored(digest: str) -> bool:
            if digest not in contents.held:
                with suppress(OSError):
                    return not contents.originals.locate(digest)
            return True

        return [item for item in items if is_stored(item.entry.digest)]

    def _release_fetched(self) -> None:
        fetched = self.fetched
        self.fetched = []
        if fetched:
            self.files.contents.use.release(fetched)

    def lay_out(self, received: ReceivedResults | None) -> Layout:
        """In the thread: return the inputs, with the results of earlier tasks."""
        needs = self.record.needs
        layout = self.slot.layout = Layout(self.slot.layout)
        read = self.slots.read_manifest
        inputs = [(read(layer.manifest), layer.only) for layer in named_layers(needs)]
        listing = needs.file(NEARBY_NAME)
        nearby = NO_MANIFEST
        if self._nearby:  # The first is laid out only once for a job.
            files = read(self._nearby)
            is_larger = all(len(files.entries) > len(m.entries) for m, _ in inputs[:1])
            inputs.insert(0 if is_larger else 1, (files, ()))
        elif listing and received is not None:  # One may be newer than a result.
            nearby = read(listing.digest)
            inputs.append((nearby, ()))
        for manifest, only in inputs:
            layout.add_inputs(manifest, only)
        if needs.submitter:
            for path, target in needs.submitter.links:
                layout.add_link(path, target)
        if received is not None and needs.workspace is not None:
            named = () if self.takes_all_results else needs.workspace.named
            layout.add_results(received.results, named, int(self.record.added * 1e9))
            self.note_conflicts(layout.conflicts)
        layout.drop_files_of(nearby)
        return layout

    def claim(self) -> bool:
        """In the thread: note the folder for removal; return whether it is new."""
        reusable = self.slot
        if reusable.is_noted:
            return False
        self.files.copies.note(reusable.name, reusable.folder)
        reusable.is_noted = True
        if self._inner:
            os.mkdir(reusable.folder, 0o700)
        if self._inner.count("/") > 1:
            os.makedirs(os.path.dirname(reusable.workspace.path))
        return True

    def build(self, layout: Layout, followers: Sequence[Record] = ()) -> None:
        """In the thread: make the workspace equal to a layout."""
        self.claim()
        tasks = self.record, *followers
        self._inputs = watched_inputs(tasks, self.slots.read_manifest, self._top)
        given = self.record.needs.workspace
        if given is not None and given.stdin and not is_in_place(given.stdin):
            self.files.contents.restore(given.stdin)
        self.notes[:0] = layout.notes
        self._is_confined = layout.is_confined
        self.slot.workspace.build(layout, self.is_cancelled)
        slot = self.slot
        if self._stands_in and slot.job != self.record.label + self._kind:
            above = slot.above or FoldersAbove(slot.folder, slot.folder + ROOT)
            slot.above = above
            above.imitate(self._inner[len(ROOT) :])

    def prepared(self) -> PreparedRun:
        """Return how the task starts in the workspace."""
        workspace = self.slot.workspace
        task = started_in(workspace.path, self.record, self.files.contents)
        variables = dict(task.variables)
        if self._pools_way:
            variables[WAY_VARIABLE] = self._pools_way
        own = f"/{os.path.basename(self.slot.folder)}/"
        return task._replace(
            variables=variables,
            inputs=self._inputs,
            is_direct=self._pools_way == Way.DIRECT,
            stray_path=self._stray_path,
            is_result=lambda path: own in path and not is_cache(path),
        )

    @property
    def _stray_path(self) -> str:
        """The part of the workspace's path that a local bash would not show, or ''."""
        return os.path.basename(self.slot.folder) if self._stands_in else ""

    def is_cancelled(self) -> bool:
        """Return whether the workspace is no longer wanted."""
        return self._is_discarded or self.files.is_closed

    # --- after the run ----------------------------------------------------------------

    async def finish(self, collect: Callable[[], T]) -> T:
        """Call a function in the thread, then clear or remove the workspace."""
        self._may_be_reused = (
            self.files.expects_more(self.record) and not self.has_interims
        )
        if not self._may_be_reused:
            self.slots.retire_idle()
        is_reusable = False
        try:
            result, is_reusable = await self.slot.thread.submit(
                lambda: self._finish(collect)
            )
        finally:
            if is_reusable:
                self.slots.park(self.slot, self.record.label + self._kind)
            else:
                self.slot.retire()
        return result

    def _finish(self, collect: Callable[[], T]) -> tuple[T, bool]:
        workspace = self.slot.workspace
        is_reusable = False
        try:
            result = collect()
            if self._may_be_reused and self._changes is not None:
                is_reusable = workspace.tidy(self._changes)
        finally:
            self.slot.disks.release()
            workspace.release()
            # A large one is removed by `retire`, so that the task's end need not wait.
            if not is_reusable and not self.slot.is_slow_to_remove:
                self.slot.remove()
        return result, is_reusable

    def changes(
        self, run: FinishedRun, workspace: WorkspaceDirectory
    ) -> Changes | None:
        """In the thread: return what a run has changed; None if that is not needed."""
        if not (run.is_wanted and (run.record.needs.results or self._may_be_reused)):
            return None
        changes = workspace.changes()
        if run.is_last:
            self._changes = changes
        return with_reads(self.without_program(changes), run.reads, self._top)

    def without_program(self, changes: Changes) -> Changes:
        """Drop the removals of the program files that a pool's task was sent."""
        if not self.record.command.startswith(f"sh {POOL_PROGRAM}/start "):
            return changes
        entries = [
            entry
            for entry in changes.entries
            if entry.kind is not Kind.REMOVED
            or entry.path.partition("/")[0] not in (POOL_PROGRAM, POOL_COPIES)
        ]
        return changes._replace(entries=entries)

    def capture_at(self, top: str) -> ResultCapture:
        """Return a ResultCapture for the results in a folder."""
        capture = ResultCapture(self.files.contents, top, self.files.notes)
        capture.lasting = self.files.workspaces
        capture.is_whole = not self.has_interims
        return capture

    def store(
        self, run: FinishedRun, changes: Changes | None, capture: ResultCapture
    ) -> CollectedRun:
        """In the thread: store what the run's --results ask for."""
        above = self.slot.above
        if run.is_wanted and above is not None and above.was_used():
            self._changes = None  # So the workspace is not used again.
            return CollectedRun(void=Void(Lack.REAL_PATH, USED_ABOVE))
        patterns = conditions.split_list(run.record.needs.results or "")
        if changes is None:
            return CollectedRun()
        if not (patterns or any(entry.path[0] == "/" for entry in changes.entries)):
            return CollectedRun()
        if self._freed_bytes(changes) in run.now_free:
            return CollectedRun(void=Void(Lack.ROOM, OUT_OF_ROOM))
        stray = self._stray_path
        path = (
            capture.first_with(os.fsencode(stray), changes, patterns) if stray else ""
        )
        if path:
            void = Void(Lack.REAL_PATH, f"{path} contains the path of its directory")
            return CollectedRun(void=void)
        needs = run.record.needs
        if run.has_succeeded and is_exact(needs):
            unkept = capture.first_unkept(changes, patterns)
            if unkept:
                return CollectedRun(void=Void(Lack.DIRECT, unkept))
        notes = [*self.notes, *run.notes]
        try:
            result = capture.store(changes, patterns, notes, self._is_confined)
        except BadManifest as error:
            self._changes = None
            return CollectedRun(failure=f"its files cannot be kept: {words(error)}")
        small = {result.digest: result.small} if result.small else {}
        left = result.size, result.digest
        removed = self._removed_bytes(run, changes)
        return CollectedRun(left, result.large, small, removed_bytes=removed)

    def _removed_bytes(self, run: FinishedRun, changes: Changes) -> int | None:
        """Return the size of the files that a delivery would remove, if any."""
        removes = any(entry.kind is Kind.REMOVED for entry in changes.entries)
        is_applied = removes and removes_at_home(run.record.needs)
        return changes.gone_bytes if is_applied else None

    def _freed_bytes(self, changes: Changes) -> int:
        """Return the size of the workspace's inputs that were removed or replaced."""
        placed = self.slot.workspace.placed
        gone = (e.path for e in changes.entries if e.inode is not InodeFate.SAME)
        return sum(placed[path].entry.size for path in gone if path in placed)

    def discard(self) -> None:
        """Stop building, and remove the workspace."""
        self._is_discarded = True
        self._release_fetched()
        if self._is_taken:
            self.slot.retire()
