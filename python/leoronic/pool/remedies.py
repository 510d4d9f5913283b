"""Sends calls that have lacked something to where they get their local result.

A lack shows in the looks of a process (call_gaps.py), or as a run that the node has
voided. Calls are repeated unless they have had an effect, and otherwise raise an error.
"""

from __future__ import annotations

import errno
import os
from typing import Sequence

from ..calls import Future, TaskDied
from ..inputs.call_files import DIRECT, Workaround
from ..messages import Need, Report, Result, Seen, Unfit, Use
from . import call_gaps
from .call_gaps import Gap
from .open_calls import OpenCalls
from .pool_options import PoolOptions
from .status import PoolStatus

ANY_PROGRAMS = 'To use the packages that are installed there, add programs="any"'
NEEDS_FILES = (
    "Let this machine take calls, or see `leoronic doctor` on giving nodes views"
)
NODES_PATHS = '. To use the paths of each node, add programs="node"'
# The blames of the node's cluster/scheduling/jobs/verdicts.py.
BLAMES = {
    "any machine but the caller's": Need.HOME,
    "any way but the direct one": Need.DIRECT,
    "any view": Need.DIRECT,
}
OUT_OF_ROOM = "it has run out of room for files"
MANNERS = {
    Need.HOME: frozenset([Workaround.AT_HOME]),
    Need.DIRECT: DIRECT,
    Need.COMPANY: DIRECT,
    Need.RIGHTS: DIRECT | {Workaround.UNOBSERVED},
}


class Remedies:
    """Acts on what the processes of one link report."""

    def __init__(
        self, options: PoolOptions, status: PoolStatus, backlog: OpenCalls
    ) -> None:
        self._options = options
        self._status = status
        self._backlog = backlog

    def rejects(self, report: Report, calls: Sequence[Future]) -> str:
        """Return why the calls that a process has do not count, or ''."""
        if report.seen is None or not calls:
            return ""
        is_over = len(report.results) >= len(calls)
        for look in report.seen.looks:
            if look.use is Use.NEED or "no-send" not in self._options.given:
                gap = call_gaps.gap_in(look, calls[0].files, report, is_over)
                if gap and not (gap.is_about_node and self._options.wants_nodes_paths):
                    self._remedy(gap, calls, report.seen.node)
                    return gap.why
        return ""

    def _remedy(self, gap: Gap, calls: Sequence[Future], node: str) -> None:
        """Change where calls run, or fail them if nothing would help."""
        backlog = self._backlog
        needs = {call.needs for call in calls}
        if gap.need is not Need.OTHER_NODE:
            self.move(gap, backlog.alike(calls))
        elif len(needs) == 1:
            advice = NEEDS_FILES + NODES_PATHS * gap.is_about_node
            self._rule_out(needs.pop(), node, gap.why, advice)
        else:
            for call in calls:
                call.runs_alone = True  # That shows which function it was.

    def move(self, gap: Gap, calls: Sequence[Future]) -> None:
        """Move all of the pool's calls to this machine; or else fail these."""
        backlog, options = self._backlog, self._options
        if self._is_served_at_home(gap.need):
            backlog.manners |= MANNERS[gap.need]
            where = "only on this machine" if gap.need is Need.HOME else "directly here"
        elif options.may_fork:
            backlog.forks.template_for(())
            backlog.forks.is_used = True
            where = "in forks of the script"
            if options.name:
                backlog.tell("calls in forks end with the script, and are not kept")
        else:
            return backlog.fail(calls, TaskDied(options.refusal(gap.why)))
        if any(node.name != self._status.home for node in self._status.nodes):
            backlog.tell(f"calls now run {where}: {gap.why}", about=where)

    def _is_served_at_home(self, need: Need) -> bool:
        """Return whether this machine's node can meet a need."""
        options, slots = self._options, self._status.home_slots
        if need is Need.FORK or not self._status.home:
            return False
        if need is Need.HOME:
            return "no-send" not in options.given
        if need is Need.COMPANY and options.may_fork and not options.name:
            return slots >= options.most_forks
        return need is Need.RIGHTS or options.may_run_in_place

    def on_unfit(self, call: Future, unfit: Unfit) -> None:
        """Learn that a node could not import what a call needs."""
        is_at_home = self._status.name_of(unfit.node) == self._status.home
        if is_at_home and self._options.may_fork and not self._backlog.forks.is_used:
            self.move(Gap(Need.FORK, unfit.reason), ())
        else:
            self._rule_out(call.needs, unfit.node, unfit.reason)

    def _rule_out(self, needs: str, node: str, reason: str, advice: str = "") -> None:
        unfit = self._backlog.unfit.setdefault(needs, {})
        unfit[self._status.name_of(node)] = reason
        if advice:
            self._backlog.advice[needs] = advice
        if self._backlog.forks.is_used or self._status.is_everywhere(list(unfit)):
            self._backlog.give_up_on(needs)

    def repeats_failure(self, call: Future, result: Result, seen: Seen) -> str:
        """Return why a call that has raised is to try the programs of nodes, or ''."""
        gap = call_gaps.gap_in_failure(result, seen.sight) if result.traceback else None
        if call.uses_nodes_programs and not result.traceback:
            self._backlog.with_nodes_programs.add(call.name)
        if gap is None or self._options.fixes_programs or call.uses_nodes_programs:
            return ""
        call.first_failure = result
        call.uses_nodes_programs = True
        call.needs += " and the node's programs"
        self._backlog.tell(f"a call of {call.name} runs again: {gap.why}")
        return gap.why

    def on_void(self, task: str, calls: Sequence[Future]) -> str:
        """Learn from a run that the node has voided; return why, or ''."""
        backlog = self._backlog
        why, missed, blame, node = self._status.take_void(task)
        backlog.missed += [missed] if missed else []
        is_at_home = node == self._status.home and self._options.may_run_in_place
        if not calls:
            return why
        if blame in BLAMES or (blame == OUT_OF_ROOM and is_at_home):
            self._remedy(Gap(BLAMES.get(blame, Need.DIRECT), why), calls, node)
        elif blame == OUT_OF_ROOM:
            for needs in {call.needs for call in calls}:
                text = f"{os.strerror(errno.ENOSPC)} on {node}"
                backlog.advice[needs] = OSError(errno.ENOSPC, text)
                self._rule_out(needs, node, why)
        elif any(blame == each.name for each in self._status.nodes):
            for needs in {call.needs for call in backlog.open_calls()}:
                backlog.unfit.setdefault(needs, {})[blame] = why
                backlog.advice[needs] = ANY_PROGRAMS
        return why

    def repeat(self, calls: Sequence[Future], why: str, has_effects: bool) -> None:
        """Run calls again whose run does not count, unless that would do harm."""
        for call in calls if has_effects else ():
            call.failures += 1
            if call.first_failure is not None:
                self._backlog.finish(call, call.first_failure)
            elif call.failures > self._options.retries:
                text = (
                    f"{call.name} would have to run again ({why}), but may have sent "
                    "or changed something. Allow it with retries=1, or use direct=True"
                )
                self._backlog.fail([call], TaskDied(text))
        self._backlog.requeue_lost(calls, why)
