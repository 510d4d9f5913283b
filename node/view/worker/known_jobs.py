"""What a node remembers about a job while it runs its tasks."""

from __future__ import annotations

import os
import stat
from typing import Mapping, Sequence

from node.contents.manifest import Entry, Kind
from node.kernel.mounts import have_mounts_changed, mounts_version
from node.running.interfaces import LackRecorder
from node.view.directory_index import DirectoryIndex
from node.view.entries import FileRow
from node.view.worker.caller_link import CallerLink, NestedLink
from node.view.worker.withheld_inputs import WithheldInputs
from records.needs import File
from records.noted_disks import Disks

BATCH_FIRST = 16
USES_MAX = 1000  # of a batch; a single instance is looked for at a program's start
MODE_BITS = {
    Kind.FILE: stat.S_IFREG,
    Kind.DIRECTORY: stat.S_IFDIR,
    Kind.LINK: stat.S_IFLNK,
}


class Amendment:
    """The results of earlier tasks, as changes to the index of a job's directory."""

    def __init__(self, earlier: Mapping[str, Entry]) -> None:
        self.earlier = earlier
        self.rows = {path: _row_of(entry) for path, entry in earlier.items()}
        self.key = hash(frozenset(self.rows.items()))


class Neighbours:
    """The addresses and locks that the runs of this node use, by job and name."""

    def __init__(self) -> None:
        self._uses: dict[LackRecorder, dict[tuple[str, str], bool]] = {}

    def meet(self, run: LackRecorder, key: tuple[str, str], is_taking: bool) -> bool:
        """Note a use; return whether another run has one too, and either takes it."""
        live = self._uses = {r: u for r, u in self._uses.items() if r.parent_pid}
        others = [u[key] for r, u in live.items() if r is not run and key in u]
        if others and (is_taking or any(others)):
            return True
        own = live.setdefault(run, {})
        if key in own or len(own) < USES_MAX:
            own[key] = own.get(key, False) or is_taking
        return False


class KnownJob:
    """What this node remembers about a job while it runs its tasks.

    `caller` leads to its submitter, and `home` to the node that has its directory.
    """

    def __init__(
        self, index: DirectoryIndex, since_ns: int, caller: CallerLink, home: CallerLink
    ) -> None:
        self.key = os.urandom(8).hex()
        self.index = index.as_mounted()
        self.since_ns = since_ns
        self.caller = caller
        self.home = home
        self.ask = caller.ask if home is caller else NestedLink(home, caller, index).ask
        self.missed_once: set[str] = set()  # by its tasks here
        self.missed_often: set[str] = set()
        self.lent: set[str] = set()  # see LentInputs.steps
        # By lent input: a stored file and an offset, or a digest and AT_CALLER.
        self.stored: dict[str, tuple[str, int]] = {}
        self.is_outdated = False  # Its next run needs a view that has cached nothing.
        self.runs_set_id = False  # So its copies get no filter; see copy_filter.py.
        self.hides_inputs = False  # Its view does not show all that was sent.
        # What a server has been told of `stored`, by its pid and the mirror's path.
        self.told: dict[tuple[int, str], dict[str, tuple[str, int]]] = {}
        self.written: set[str] = set()  # lent inputs that its tasks here have touched
        self.rewrites_files = False  # Its tasks write into several existing files.
        self.outruns_checksums = False  # A run has just done so; see lent_inputs.py.
        self.suits_layers: dict[str, bool] = {}  # by manifest; see input_layers.py
        self.layer_folders: dict[str, set[str]] = {}  # likewise
        self.batch_length = BATCH_FIRST  # the most tasks that its next batch here gets
        self.small_files: Sequence[File] | None = None  # once they have been fetched
        self.neighbours = Neighbours()  # The keeper puts the node's here.
        self.is_local = False  # This node sees the same files as the submitter.
        self.mount_points: list[str] = []  # of the disks that its add has noted
        self._mounts_version = 0  # for which its view is planned
        self.entries: dict[str, Entry] = {}  # for dummies, made once
        self.withheld = WithheldInputs()  # for a plain workspace at home
        self.amendment = Amendment({})  # for views; that of the latest run

    def note_mounts(self, disks: Disks) -> None:
        """Note the mounts for which its view is planned."""
        self.mount_points = [disk.point for disk in disks]
        self._mounts_version = mounts_version()

    @property
    def has_old_mounts(self) -> bool:
        """Whether its view could lead beneath a mount point."""
        return have_mounts_changed(self._mounts_version, self.mount_points)


def _row_of(entry: Entry) -> FileRow | None:
    """Describe an earlier task's result as the caller would."""
    if entry.kind is Kind.REMOVED:
        return None
    mode = MODE_BITS[entry.kind] | entry.mode
    return FileRow(mode, entry.size, entry.time_ns, target=entry.target)
