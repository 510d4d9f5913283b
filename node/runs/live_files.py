"""Where the files of a run are while it is in progress, whatever its way is."""

from __future__ import annotations

from typing import Sequence

from node.view.worker.known_jobs import KnownJob
from node.view.writes.outside_files import OutsideFiles
from node.workspace.run_directory import RunDirectory
from node.workspace.workspace import WorkspaceDirectory
from records.compat import NamedTuple


class OutsidePart(NamedTuple):
    """The upper layer of a full view's root."""

    files: OutsideFiles
    workspace: WorkspaceDirectory
    job: KnownJob


class LiveFiles(NamedTuple):
    """The files of a run that is in progress."""

    directory: RunDirectory
    top: str = ""  # the path of its view of the directory
    lowers: Sequence[str] = ()  # of its view of the directory
    outside: OutsidePart | None = None
