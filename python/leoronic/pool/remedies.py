"""Carries out the verdicts on calls that have lacked something, and tells the user.

The node decides (cluster/scheduling/jobs/verdicts.py). Each of its blames is a machine
or a Manner, and holds for the function's other calls too. The node also voids runs
itself, for dummies and withheld files.
"""

from __future__ import annotations

import errno
import json
import os
from functools import lru_cache
from typing import NamedTuple, Sequence

from .. import modules
from ..calls import Future
from ..inputs.call_files import Manners, Workaround
from ..inputs.package_versions import version_of
from ..inputs.states import is_file, lies_in
from ..messages import Look, Report, Result, Seen, Unfit, Use, Whose
from ..shared import control
from ..source import PYTHON
from . import call_gaps
from .call_gaps import Gap
from .file_checks import is_incidental
from .open_calls import OpenCalls
from .pool_options import PoolOptions
from .status import PoolStatus

ANY_PROGRAMS = 'To use the packages that are installed there, add programs="any"'
NEEDS_FILES = (
    "Let this machine take calls, or see `leoronic doctor` on giving nodes views"
)
_ask = lru_cache(maxsize=64)(control.ask)


class NodeDecision(NamedTuple):
    """The node's CallDecision."""

    blames: Sequence[str]
    is_failure: bool


class Remedies:
    """Acts on what the processes of one link report."""

    def __init__(
        self, options: PoolOptions, status: PoolStatus, backlog: OpenCalls
    ) -> None:
        self._options = options
        self._status = status
        self._backlog = backlog

    def rejects(self, report: Report, calls: Sequence[Future], had: Manners) -> str:
        """Return why all calls that a process has are to run again, or ''."""
        seen = report.seen
        is_sent = "no-send" not in self._options.given
        if seen is None:
            return ""
        for look in seen.looks if calls else ():
            gap = call_gaps.gap_in(look, calls[0].files.view, seen, report)
            if gap is None or not (is_sent or gap.lack in ("RIGHTS", "ROOM")):
                if is_sent:
                    self._remark_on(look, seen, calls, report)
                continue
            why = self.repeats(gap, calls, seen, had)
            if why:
                return why
            if gap.lack != "RIGHTS":
                text = (
                    f"{seen.node} {gap.what}, so results may differ from this machine's"
                )
                self._backlog.tell(text, about=(gap.lack, seen.node))
        self.tell_of(seen)
        return ""

    def repeats(
        self, gap: Gap, calls: Sequence[Future], seen: Seen, had: Manners
    ) -> str:
        """Have a gap judged; return why calls run again or have failed, or ''."""
        backlog = self._backlog
        why = f"on {seen.node} it {gap.what}"
        decision = self._decision(gap, calls[0], seen.node, seen.sight.is_at_home, had)
        if gap.lack == "ROOM":
            if decision.is_failure:
                text = f"{os.strerror(errno.ENOSPC)} on {seen.node}"
                backlog.fail(calls, OSError(errno.ENOSPC, text))
                return why
            backlog.tell_of_repeat(calls, why)
        if (
            self._status.name_of(seen.node) not in decision.blames
            and not decision.is_failure
        ):
            manners = frozenset(map(Workaround, decision.blames))
            backlog.adopt(manners, calls)
            if manners & {Workaround.AT_HOME, Workaround.NODES_PROGRAMS}:
                where = " on this machine" * (Workaround.AT_HOME in manners)
                backlog.tell_of_repeat(calls, why, where)
            return why if manners else ""
        if all(call.needs == calls[0].needs for call in calls):
            backlog.advice[calls[0].needs] = NEEDS_FILES
            self._rule_out(calls[0], seen.node, f"it {gap.what}", decision)
        else:
            for call in calls:
                call.runs_alone = True  # That shows which function it was.
        return why

    def on_unfit(self, call: Future, unfit: Unfit) -> None:
        """Have it judged that a node could not import what a call needs."""
        gap = Gap("PROGRAM", unfit.reason, is_certain=True)
        decision = self._decision(
            gap, call, unfit.node, False, self._backlog.manners_of(call)
        )
        self._rule_out(call, unfit.node, unfit.reason, decision)

    def _decision(
        self, gap: Gap, call: Future, node: str, is_at_home: bool, had: Manners
    ) -> NodeDecision:
        status = self._status
        unfit = self._backlog.unfit.get(call.needs, ())
        machine = status.name_of(node)
        case = {
            "lack": gap.lack,
            "is_certain": gap.is_certain,
            "machine": machine,
            "is_at_home": is_at_home,
            "machines": [each.name for each in status.nodes],
            "home": status.home,
            "avoided": sorted({*had, *unfit} - {machine}),
            "may_run_in_place": self._options.may_run_in_place,
        }
        return NodeDecision(**json.loads(_ask("pool_verdict", json.dumps(case))))

    def _rule_out(
        self, call: Future, node: str, reason: str, decision: NodeDecision
    ) -> None:
        self._backlog.unfit.setdefault(call.needs, {})[self._status.name_of(node)] = (
            reason
        )
        if decision.is_failure and self._status.nodes:
            self._backlog.give_up_on(call.needs)

    def repeats_failure(
        self, call: Future, result: Result, seen: Seen, had: Manners
    ) -> str:
        """Return why a call that a view has made fail is to run again, or ''."""
        gap = call_gaps.gap_in_failure(result, seen.sight) if result.traceback else None
        if call.manners and not result.traceback:
            self._backlog.note_success(call)
        if gap is None or (gap.lack != "NO_VIEW" and self._options.fixes_programs):
            return ""
        call.first_failure = result
        return self.repeats(gap, [call], seen, had)

    def _remark_on(
        self, look: Look, seen: Seen, calls: Sequence[Future], report: Report
    ) -> None:
        tell = self._backlog.tell
        node = seen.node
        files = calls[0].files
        if look[:2] == (Use.UNKNOWN, Whose.COPY):
            if files.uses_files and not seen.sight.has_real_paths:
                text = f"{node} can't tell if calls lack files outside this directory"
                tell(f"{text} ({look.state})", about=("blind", node))
        elif look.use is Use.AWAIT and call_gaps.is_missed(look, files.view):
            what = "is gone" if look.state else "exists"
            tell(
                f"warning: calls on {node} do not see that {look.path} {what} here now"
            )
        elif look.whose is Whose.NODE and look.use is Use.LEFT:
            is_over = len(report.results) >= len(calls)  # or one may yet remove it
            is_wanted = lies_in(look.path, *files.outside) or (
                is_over and "/." not in look.path
            )
            if is_wanted and is_file(look.state) and call_gaps.stays_behind(look):
                tell(
                    f"what calls wrote to {look.path} stays on {node}",
                    about=("stays", ""),
                )
        elif look.whose is Whose.NODE and look.use in (Use.STAT, Use.READ, Use.LIST):
            is_named = lies_in(look.path, *files.outside)
            if is_named or not is_incidental(look.path, files.view):
                if call_gaps.differs(look, files.view):
                    text = f"calls on {node} use its own {look.path}, not yours"
                    tell(text, about=("differs", node))

    def tell_of(self, seen: Seen) -> None:
        """Pass on a process's warnings, and warn of its other versions."""
        for note in seen.notes:
            self._backlog.tell(note)
        for package, theirs in sorted(seen.versions.items()):
            if (package, theirs) not in self._backlog.told:
                ours = "" if modules.is_own(package) else version_of(package)
                ours = PYTHON if package == "Python" else ours
                text = f"{seen.node} has {package} {theirs}, and this script has {ours}"
                text = f"warning: {text}; results may differ" * (
                    ours not in ("", theirs)
                )
                self._backlog.tell(text, about=(package, theirs))

    def on_void(self, task: str, calls: Sequence[Future], is_plain: bool) -> str:
        """Learn from a run that the node has voided; return why, or ''.

        `is_plain`: the calls can have done nothing but change their copy.
        """
        why, missed = self._status.voids.pop(task, ("", ""))
        blame = self._status.blames.pop(task, "")
        self._backlog.missed += [missed] if missed else []
        if blame in (Workaround.AT_HOME, Workaround.WITHOUT_VIEW):
            self._backlog.adopt(frozenset([Workaround(blame)]), calls)
        elif any(blame == node.name for node in self._status.nodes):
            for needs in {call.needs for call in self._backlog.open_calls()}:
                self._backlog.unfit.setdefault(needs, {})[blame] = why
                self._backlog.advice[needs] = ANY_PROGRAMS
        if why and (blame or not is_plain):
            self._backlog.tell_of_repeat(calls, why)
        return why
