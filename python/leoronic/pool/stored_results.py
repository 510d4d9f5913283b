"""Decides whether a result that a named pool has stored is still right."""

from __future__ import annotations

import math
import os
import time
from typing import NamedTuple, Sequence

from ..calls import Future
from ..inputs.call_files import WorkspaceFiles
from ..inputs.states import contents_at, is_file, status_at
from ..messages import Look, Report, Result, Seen, Use, Whose
from ..shared.file_status import is_touched_since
from .call_gaps import unseen
from .file_checks import PASSING, is_current, is_incidental
from .link import NodeLink
from .open_calls import OpenCalls


class StoredLooks:
    """The looks of one process, in order. A result rests on those before it."""

    def __init__(self, reports: Sequence[Report]) -> None:
        self.looks = [x for r in reports if r.seen for x in r.seen.looks]
        self.files_read = {p: d for r in reports for p, d in r.files_read.items()}
        self.files_read.update(x for r in reports for x in r.originals_read.items())
        left = [(n, x) for n, x in enumerate(self.looks) if x.use is Use.LEFT]
        self._left = {(look.path, look.state) for _, look in left}
        # The index of the last look at each output.
        self._outputs = {x.path: n for n, x in left if x.whose.is_scripts}
        self._read = {look.path for look in self.looks if look.use is Use.READ}
        self._checked: tuple[WorkspaceFiles | None, float] = (None, -math.inf)
        self._count = 0  # of the first looks, which were current then
        self._output_count = 0  # of the first looks whose outputs have been checked

    def first_outdated(self, count: int, call: Future) -> Look | None:
        """Return why a result that rests on so many looks cannot be reused."""
        view = call.files.view
        if self._checked[0] is not view or self._checked[1] < call.submitted_at:
            self._checked = view, time.monotonic()
            failed = (n for n, x in enumerate(self.looks) if not self._holds(x, view))
            self._count = next(failed, len(self.looks))
        return self.looks[self._count] if self._count < count else None

    def has_outputs(self, count: int, view: WorkspaceFiles) -> bool:
        """Return whether the files that the first looks have left are still so."""
        for index in range(self._output_count, count):
            path, state = self.looks[index][2:4]
            is_last = self._outputs.get(path) == index
            if is_last and is_file(state) and not is_incidental(path, view):
                if contents_at(os.path.join(view.home, path)) != state:
                    return False
            self._output_count = index + 1
        return True

    def _holds(self, look: Look, view: WorkspaceFiles) -> bool:
        is_doubtful = look.whose is Whose.DOUBTFUL and look.state
        if look.use in (Use.CHANGE, Use.LEFT, *PASSING) or is_doubtful:
            return not unseen(look, view)
        if is_current(look, view, look.path in self._read):
            return True
        # Many programs look for their output before they write it.
        path = os.path.join(view.home, look.path)
        return look.use is Use.STAT and (look.path, contents_at(path)) in self._left


class StoredResult(NamedTuple):
    """A result from a task's output, with what it rests on."""

    result: Result
    stdout: bytes
    stderr: bytes
    seen: Seen | None  # without the looks; None if version 1.2 stored the result
    stored_looks: StoredLooks
    looks: int  # how many of its looks precede the result

    def suits(self, call: Future, link: NodeLink, backlog: OpenCalls) -> bool:
        """Return whether it is still right for a call of a later run of the script."""
        files = call.files
        stored_looks = self.stored_looks
        if self.seen is None:  # Version 1.2 noted only the files that it had sent.
            named = filter(None, map(status_at, files.outside))
            submitted = time.time() - time.monotonic() + call.submitted_at
            earlier = (
                s for s in named if not is_touched_since(s, int(submitted * 1e9))
            )
            if any(
                is_touched_since(s, int(link.status.ended_at * 1e9)) for s in earlier
            ):
                return False
            return (
                not files.uses_files
                or stored_looks.files_read.items() <= files.view.digests.items()
            )
        look = stored_looks.first_outdated(self.looks, call)
        if look is not None and look.use is Use.UNKNOWN:
            why = f"{self.seen.node} could not tell what they rest on ({look.state})"
            backlog.tell_of_recomputing(why)
        if look is None and link.options.may_run_in_place:  # Then all files come home.
            return stored_looks.has_outputs(self.looks, files.view)
        return look is None


def stored_in(reports: Sequence[Report]) -> list[StoredResult]:
    """Return the results of a task, each with what was printed and used up to it."""
    found = []
    stored_looks = StoredLooks(reports)
    seen = None
    count = 0
    stdout = stderr = b""
    for report in reports:
        stdout = stdout + report.stdout
        stderr = stderr + report.stderr
        if report.seen is not None:
            count += len(report.seen.looks)
            seen = report.seen._replace(looks=[])
        for result in report.results:
            found.append(
                StoredResult(result, stdout, stderr, seen, stored_looks, count)
            )
            stdout = stderr = b""
    return found
