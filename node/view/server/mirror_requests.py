"""Where a mirror gets names and bytes, and the requests that it has made there."""

from __future__ import annotations

from typing import Callable, Sequence

from node.view.directory_index import Scope
from node.view.entries import AWAY, Denied
from node.view.packs.footprint import is_installed
from node.view.packs.pack_file import PackedPages
from node.view.server.open_files import OpenFiles
from node.view.trace_file import TraceFile
from node.view.view_frames import Head

FILE_BYTES = 8 << 10  # Handling one more file takes about as long as sending these.

OnAnswer = Callable[[Head, bytes], None]


class Unanswered(Exception):
    """The caller has been asked for something, and its answer has not arrived."""


class MirrorSource:
    """The sources from which the mirrors of one job get names and bytes."""

    def __init__(
        self, ask: Callable[[Head, OnAnswer], None], scope: Scope, is_local: bool
    ) -> None:
        self.ask = ask
        self.scope = scope
        self.is_local = is_local  # The caller's files can be read directly.
        self.shares: Sequence[str] = ()  # So can those at these mount points.
        self.since_ns = 0  # see Requester
        self.is_at_home = is_local  # This node is the caller itself.
        self.salt = 1  # see FileRow
        self.has_label = True  # Otherwise nothing can resume it, so no read is noted.
        self.trace: TraceFile | None = None
        self.packs = PackedPages()
        self.files = OpenFiles()
        self.is_foreseen = False  # The packs are from a view, and need no refining.


class MirrorRequests:
    """The open and the denied requests of a mirror, and its current source."""

    def __init__(self, source: MirrorSource) -> None:
        self.source = source
        self.asked: set[str] = set()  # paths of directories, and names of chunks
        self.denied: dict[str, Denied] = {}  # likewise, until all waiters have seen it

    def may_use_own(self, denial: Denied) -> bool:
        """Return whether this machine's equal copy of a program may be read instead."""
        return denial.why == AWAY and self.source.scope.is_program(denial.path)

    def is_installed(self, path: str) -> bool:
        """Return whether a path belongs to the programs of another machine."""
        return not self.source.is_local and is_installed(path, self.source.scope)
