"""What a pool does when a call has lacked something that it would have had here.

    a file outside its workspace      another node; on the script's machine, in place
    software that the script lacks    the node's programs
    a rename across a view's border   a plain workspace
    the rights of a set-id program    no view and no tracer, if possible in place

Each remedy adds to a call's *manner* or rules a node out, so nothing loops. Once a
manner has worked, the function's other calls begin with it. The node itself deals with
placeholders, missing programs and withheld files, by voiding the run.
"""

from __future__ import annotations

import os
import re
import time
from typing import Sequence

from .. import modules
from ..calls import Future, show_notes
from ..inputs.call_files import Manner
from ..inputs.package_versions import version_of
from ..inputs.states import is_file, lies_in, status_at
from ..messages import Look, Report, Result, Seen, Sight, Unfit, Use, Whose
from . import file_checks
from .batches import Stored
from .open_calls import OpenCalls
from .pool_options import PoolOptions
from .status import PoolStatus

NOT_INSTALLED = re.compile(
    r"^ModuleNotFoundError: |exit status 127\.$|_execute_child\n.*\nFileNotFoundError",
    re.MULTILINE,
)
NEEDS_FILES = (
    "Let this machine take calls, or see `leoronic doctor` on giving nodes views"
)
# The node's advice is written for the shell.
TERMS = {
    r"(outside the directory)\. To use other machines.*": r"\1",
    r"\. To wait for them, write.*": "",
    "--programs node": 'programs="node"',
    "--send": "send=",
    "--mirror": "mirror=True",
}


class Remedies:
    """Judges what the processes of one link report."""

    def __init__(
        self, options: PoolOptions, status: PoolStatus, backlog: OpenCalls
    ) -> None:
        self._options, self._status, self._backlog = options, status, backlog

    def rejects(self, seen: Seen, calls: Sequence[Future]) -> bool:
        """Return whether the calls that a process has are to run again, all of them."""
        if any(look.use is Use.HINDERED for look in seen.looks):
            return self._add(
                calls, {Manner.UNOBSERVED, Manner.WITHOUT_VIEW, Manner.IN_PLACE}
            )
        if any(look.use is Use.SPLIT for look in seen.looks):
            if self._options.may_run_in_place:
                return self._add(calls, {Manner.IN_PLACE})
        if calls and "no-send" not in self._options.given:
            for look in seen.looks:
                if self._has_remedy(look, seen, calls):
                    return True
        self.compare_packages(seen)
        return False

    def _has_remedy(self, look: Look, seen: Seen, calls: Sequence[Future]) -> bool:
        is_blind = look[:2] == (Use.UNKNOWN, Whose.COPY) and calls[0].files.uses_files
        if is_blind and not seen.sight.has_real_paths:
            text = f"{seen.node} can't tell if calls lack files outside this directory"
            self.tell(("blind", seen.node), f"{text} ({look.state})")
        if look.whose is Whose.COPY and seen.sight.is_view:
            return False
        gap = file_checks.gap_in(look, calls[0].files.view)
        if not gap:
            self._tell_of_own_file(look, seen.node, calls[0])
            return False
        if seen.sight is Sight.PLAIN_AT_HOME and self._options.may_run_in_place:
            return self._add(calls, {Manner.IN_PLACE})
        needs = calls[0].needs
        others = list(self._backlog.unfit.get(needs, ()))
        # Libraries search upwards for hidden files, and mostly do without them.
        is_optional = look.use is Use.STAT and os.path.basename(look.path)[:1] == "."
        is_certain = look.whose is Whose.COPY or (
            look.whose is Whose.MISPLACED and not is_optional
        )
        if not is_certain and self._status.is_everywhere([*others, seen.node]):
            text = f"{seen.node} {gap}, so results may differ from this machine's"
            self.tell(("gap", seen.node), text)
            return False
        if all(call.needs == needs for call in calls):
            unfit = Unfit("", seen.node, f"it {gap}")
            self._backlog.advice[needs] = NEEDS_FILES
            self._backlog.note_unfit(needs, unfit, self._status)
        else:
            for call in calls:
                call.runs_alone = True  # That shows which function it was.
        return True

    def _tell_of_own_file(self, look: Look, node: str, call: Future) -> None:
        if look.whose is not Whose.NODE or look.use is Use.CHANGE:
            return
        is_incidental = file_checks.is_incidental(look.path, call.files.view)
        if is_incidental and not lies_in(look.path, *call.files.outside):
            return
        if look.use is not Use.LEFT:
            if file_checks.differs(look, call.files.view):
                text = f"calls on {node} use its own {look.path}, not yours"
                self.tell(("differs", node), text)
        elif is_file(look.state) and file_checks.stays_behind(look):
            self.tell(
                ("stays", node), f"what calls wrote to {look.path} stays on {node}"
            )

    def may_reuse(self, call: Future, stored: Stored) -> bool:
        """Return whether the result of an earlier run of the script is still right."""
        if stored.seen is None:  # Version 1.2 noted only the files that it had sent.
            named = filter(None, map(status_at, call.files.outside))
            submitted = time.time() - time.monotonic() + call.submitted_at
            is_edited = any(
                self._status.ended_at < s.st_ctime < submitted for s in named
            )
            return call.files.agrees_with(stored.files_read) and not is_edited
        look = stored.basis.first_outdated(
            stored.looks, call.files.view, call.submitted_at
        )
        if look is None:
            self.compare_packages(stored.seen)
        elif look.use is Use.UNKNOWN:
            why = f"{stored.seen.node} could not tell what they rest on ({look.state})"
            self._backlog.tell_of_recomputing(why)
        return look is None and self._has_outputs(call, stored)

    def _has_outputs(self, call: Future, stored: Stored) -> bool:
        """An altered output only gets a warning, as many calls may write one file."""
        if self._options.may_run_in_place:  # Otherwise not all files come home.
            for path, exists in stored.basis.altered_outputs(
                stored.looks, call.files.view
            ):
                if not exists:
                    return False
                text = f"warning: {path} has changed since a stored call wrote it"
                remedy = "Remove it to have it written again"
                self.tell(("output", ""), f"{text}. {remedy}")
        return True

    def repeats(self, call: Future, result: Result, sight: Sight) -> bool:
        """Return whether a call is to run again, because a view has made it fail."""
        if not result.traceback:
            if call.manners:
                self._backlog.manners[call.name] = self._backlog.manners_of(call)
            return False
        if sight.is_view and b"cross-device link" in result.data:
            return self._add([call], {Manner.WITHOUT_VIEW})
        if sight is not Sight.FULL or "programs" in self._options.given:
            return False
        if not NOT_INSTALLED.search(result.traceback):
            return False
        call.first_failure = result
        call.needs += " and the node's programs"
        return self._add([call], {Manner.NODES_PROGRAMS})

    def _add(self, calls: Sequence[Future], manners: set[Manner]) -> bool:
        for call in calls:
            call.manners = call.manners.union(manners)
        return True

    def compare_packages(self, seen: Seen) -> None:
        """Warn of each package of which a node has another version than the script."""
        for package, theirs in sorted(seen.versions.items()):
            if (package, theirs) in self._backlog.told:
                continue
            self._backlog.told.add((package, theirs))
            ours = "" if modules.is_own(package) else version_of(package)
            if ours and ours != theirs:
                text = f"{seen.node} has {package} {theirs}, and this script has {ours}"
                show_notes([f"warning: {text}; results may differ"])

    def tell_of_wrong_files(self, reports: Sequence[Report]) -> None:
        """Warn if a task whose results are rejected has already delivered files."""
        seen = [report.seen for report in reports if report.seen]
        written = (
            x.path for s in seen for x in s.looks if x[:2] == (Use.CHANGE, Whose.COPY)
        )
        paths = list(filter(os.path.isfile, written))
        if paths and any(report.has_written for report in reports):
            what = paths[0] + (f" and {len(paths) - 1} more" if paths[1:] else "")
            why = f"calls that lacked something on {seen[0].node} have written {what}"
            show_notes([f"warning: {why}. They are repeated, and will find that there"])

    def pass_on(self, notes: Sequence[str]) -> None:
        """Print the node's messages about a task, each once and in the pool's terms."""
        for note in notes:
            text = note
            for pattern, replacement in TERMS.items():
                text = re.sub(pattern, replacement, text)
            if not text.startswith("new outside this directory"):  # as expected
                self.tell(("note", note), text)

    def tell(self, subject: tuple[str, str], text: str) -> None:
        """Print a message, unless the pool has printed one on that subject."""
        if subject not in self._backlog.told:
            self._backlog.told.add(subject)
            show_notes([text])
