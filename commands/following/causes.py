"""How a wait ends: one line for each cause of failure, and for each avoided machine."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, Sequence

from cluster.scheduling.jobs.halting import is_halted
from cluster.scheduling.jobs.verdicts import (
    ANY_VIEW,
    COPY_AT_HOME,
    ELSEWHERE,
    INDIRECT,
    why_unchecked,
)
from cluster.scheduling.rules.eligibility import HARDWARE
from cluster.scheduling.rules.pairing import Pairing
from cluster.scheduling.rules.way_choice import UNLISTED
from cluster.scheduling.rules.way_rules import barred_from_direct, why_home_only
from commands.following import reasons
from commands.following.lookup import title
from commands.following.task_list import TaskList
from commands.port.call import Call
from commands.port.terms import SHELL_TERMS, Terms
from commands.port.wording import counted, listed, typed_path
from leoronic.shared.credentials import has_known_name
from node.view.places import cache_around
from records.ended import CauseKind, classify
from records.needs import Needs
from records.record import Record, State, evidence_in
from records.submitter import IF_ASKED, KEEP, MINE, USUAL, Submitter
from records.ways import Way, asks_for_nodes_programs, way_of

if TYPE_CHECKING:
    from cluster.core import Core
    from cluster.scheduling.jobs.findings import Finding, Findings

CAUSES_SHOWN = 10  # then the rest are only counted
MACHINES_SHOWN = 4
MUST_TAKE_TURNS = "several "  # begins a cause for which --direct alone would be wrong
_VARYING = re.compile(r"\d+|\b[0-9a-f]{8,}\b")  # numbers, pids and workspaces' names
# A record has only this text. A path in the task's directory is relative.
_WITHHELD = re.compile(r"it reads (.*), which is private", re.DOTALL)
_UNSENT = re.compile(r"it needs (.*), which was not sent", re.DOTALL)


async def report_failures(call: Call, records: TaskList) -> int:
    """Say why some tasks were unsuccessful, and return the exit code."""
    groups: dict[object, list[int]] = {}
    for index, record in enumerate(records):
        groups.setdefault(cause_of(record), []).append(index)
        await call.checkpoint()
    ranked = sorted(groups.values(), key=lambda g: (is_halted(records[g[0]]), -len(g)))
    for group in ranked[:CAUSES_SHOWN]:
        examples = await _examples(call, records.chosen(group))
        call.err(describe(call.core, examples, len(group)))
    hidden = sum(map(len, ranked[CAUSES_SHOWN:]))
    if hidden:
        call.err(f"... and {hidden} more. See: leoronic_get_queue failed")
    return 1 if records else 0


async def _examples(call: Call, group: TaskList) -> list[Record]:
    """Return the first task, and all others that `describe` would learn more from."""
    kinds: dict[object, Record] = {}
    largest = group[0]
    for record in group:
        detail = reasons.detail(record)
        kinds.setdefault((detail.get("node"), bool(evidence_in(detail).sign)), record)
        largest = max(largest, record, key=peak_of)
        await call.checkpoint()
    return [*kinds.values(), largest]


def peak_of(record: Record) -> int:
    """Return the most memory that a task has used, or 0 if that is unknown."""
    return reasons.detail(record).get("peak", 0)


def cause_of(record: Record) -> object:
    """Return what is equal for tasks that ended alike, whatever their values are."""
    text = record.delivery_error or reasons.cause(record)
    for value in (record.value, *record.value.split()):
        name = os.path.basename(value)
        for part in (
            value,
            os.path.splitext(value)[0],
            name,
            os.path.splitext(name)[0],
        ):
            if part and part in text:
                text = re.sub(rf"(?<![^\W_]){re.escape(part)}(?![^\W_])", "0", text)
    if record.state is State.DELETED:
        return record.state, is_halted(record)
    code = reasons.detail(record).get("exit")
    return record.state, code, bool(record.delivery_error), _VARYING.sub("0", text)


def machines_of(records: Sequence[Record]) -> list[str]:
    """Return the names of the machines on which some tasks run or ran."""
    return sorted({reasons.detail(record).get("node", "") for record in records} - {""})


def example_of(group: Sequence[Record]) -> Record:
    """Return the first of some like failures, or the largest if memory ran out."""
    largest = max(group, key=peak_of)
    is_memory = classify(reasons.cause(largest)) is CauseKind.OUT_OF_MEMORY
    return largest if is_memory else group[0]


def describe(core: Core, group: list[Record], count: int = 1) -> str:
    """Say in one line how `count` tasks like these ended, and what to do next."""
    first = example_of(group)
    if is_halted(first):
        return f"--halt has cancelled {counted(count, 'waiting task')}"
    text = reasons.ending(first)
    if count > 1 and first.state is State.FAILED and not first.delivery_error:
        where = listed(machines_of(group), MACHINES_SHOWN)
        tasks = f"{title(first)} and {count - 1} more"
        text = f"{tasks} {reasons.failure(first, where)}"
    elif count > 1:
        text = f"{counted(count)} ended like this one: {text}"
    advice = next_step(core, group) or _unchecked(core, first)
    return f"{text.rstrip('.')}. {advice}" if advice else text


def next_step(core: Core, group: Sequence[Record]) -> str:
    """Return what would help tasks that failed alike, unless their error says so."""
    record = group[0]
    submitter = record.needs.submitter
    if record.state is not State.FAILED or submitter is None:
        return ""
    advice = _advice_for_void(record, submitter)
    if advice:
        return advice
    if _has_no_machine(record):
        return _advice_without_machine(core, record)
    is_chosen = asks_for_nodes_programs(record.needs, submitter)
    unchecked = "" if is_chosen else _unchecked(core, record)
    if classify(reasons.cause(record)) is CauseKind.TIMED_OUT:
        return "Allow more with --timeout" + (unchecked and f". {unchecked}")
    return unchecked


def _unchecked(core: Core, record: Record) -> str:
    """Say why a failure on another machine was not tried at home, or return ""."""
    detail = reasons.detail(record)
    submitter = record.needs.submitter
    if submitter is None or submitter.is_pool or record.state is not State.FAILED:
        return ""
    is_local = way_of(detail) is Way.LOCAL or detail.get("node") in (None, record.adder)
    if is_local or "void" in detail:
        return ""
    why = why_unchecked(record.needs, submitter, "connected" in detail)
    findings = core.scheduler.verdicts.findings(record)
    if "sign" in detail and (findings is None or findings.is_to_check(record)):
        why = "it could not go there"
    return why and f"It was not checked on {record.adder}, since {why}"


def _advice_without_machine(core: Core, record: Record) -> str:
    scheduler = core.scheduler
    pairings = [
        Pairing(scheduler, w, record, core.now) for w in scheduler.workers.values()
    ]
    if any(
        p.is_at_home and not p.passes(HARDWARE) and why_home_only(p) for p in pairings
    ):
        advice = f"Drop the options that rule out {record.adder}"
        return advice + sending_advice(core, record, SHELL_TERMS)
    if reasons.left_out(core, record):
        return "To use the other machines' own programs, add: --programs any"
    if UNLISTED in record.given_up:
        return "Use a smaller directory, or send only some files: --no-send --send PATH"
    if any(p.is_at_home and barred_from_direct(p) for p in pairings):
        return ""
    return "Install what is missing, or allow more machines"


def adding_direct(needs: Needs) -> str:
    """Advise --direct, without the options of a task that rule it out."""
    submitter = needs.submitter or Submitter()
    is_given = {
        "--results" if needs.results else "--no-results": needs.results != "*",
        "--no-remove": submitter.removals == KEEP,
        "--no-send": submitter.removals == IF_ASKED,
        "--race": needs.race,
        "--programs": submitter.programs not in (USUAL, MINE),
    }
    others = " and ".join(filter(is_given.get, is_given))
    return (others and f"leave out {others}, and ") + "add: --direct"


def side_by_side_advice(needs: Needs) -> str:
    """Return the sentence for a map whose tasks run directly, one after another."""
    return f"Its tasks take turns; to run them side by side, {adding_direct(needs)}"


def _advice_for_void(record: Record, submitter: Submitter) -> str:
    evidence = reasons.evidence(record)
    if not evidence.void:
        return ""
    if "connected" in reasons.detail(record):
        again = "Check what it has sent. To run it on this machine, "
        again += adding_direct(record.needs)
        if evidence.void.startswith(MUST_TAKE_TURNS):
            again += " --at-most 1"
        return again + _advice_to_send(evidence.void, SHELL_TERMS)
    if classify(evidence.void) is CauseKind.TOO_OLD:
        return f"Use a newer machine, or {reasons.FOR_OLD_PROCESSORS}"
    if not submitter.may_repeat and not submitter.direct:
        again = "Drop --retries 0, so that it can run again with what it lacked"
        return again + _advice_to_send(evidence.void, SHELL_TERMS)
    return ""


def sending_advice(core: Core, record: Record, terms: Terms) -> str:
    """Return a further sentence if a file that was not sent keeps a job at home."""
    findings = core.scheduler.verdicts.findings(record)
    finding = findings.avoided.get(ELSEWHERE) if findings else None
    return _advice_to_send(finding.void, terms) if finding else ""


def _advice_to_send(void: str, terms: Terms) -> str:
    unsent = _UNSENT.fullmatch(void)
    if unsent:
        return f". To send it, add: {terms.send} {typed_path(unsent[1])}"
    return f". {_remedy_for_move(void, terms)}" if _WITHHELD.fullmatch(void) else ""


def _has_no_machine(record: Record) -> bool:
    return classify(record.given_up) is CauseKind.NO_MACHINE


def _moved(blame: str, finding: Finding, record: Record, terms: Terms) -> str:
    home = record.adder
    if blame in (INDIRECT, COPY_AT_HOME):
        text = f"the job ran directly on {home}: {finding.void}"
        remedy = _remedy_for_move(finding.void, terms)
        remedy = remedy or side_by_side_advice(record.needs)
        is_shared = finding.void.startswith(MUST_TAKE_TURNS)
        return f"{text}. {remedy}" if record.value and not is_shared else text
    if blame == ANY_VIEW:
        return f"the job ran on copies of your files: {finding.void}"
    if classify(finding.void) is CauseKind.TOO_OLD:
        what = f"a task was moved from {finding.node}: {finding.void}"
        return f"{what}. To use that machine, {reasons.FOR_OLD_PROCESSORS}"
    if blame != ELSEWHERE:
        return f"{finding.node} cannot use your programs for this job: {finding.void}"
    remedy = _remedy_for_move(finding.void, terms)
    return f"the job was moved to {home}: {finding.void}" + (remedy and ". " + remedy)


def _remedy_for_move(void: str, terms: Terms) -> str:
    withheld = _WITHHELD.fullmatch(void)
    if withheld:
        path = withheld[1]
        if path.startswith("~/") and not has_known_name(path):
            # A model has many files, and so have a program's settings.
            cache = re.match(r"~/\.cache/[^/]+", path)
            path = cache[0] if cache else cache_around(path, "~") or path
        return f"To let other machines read it, add: {terms.send} {typed_path(path)}"
    remedy = f"To use other machines, add: {terms.nodes_programs}"
    return remedy if "set-id" in void else ""


class Avoidances:
    """Tells the user which machines the jobs of a wait have come to avoid."""

    def __init__(self, call: Call) -> None:
        self._call = call
        self._jobs: dict[Findings, Record] = {}  # each with one of its tasks
        self._stranded: set[Findings] = set()  # jobs that had nowhere to move to

    def note(self, record: Record) -> None:
        """Take in a finished task."""
        findings = self._call.core.scheduler.verdicts.findings(record)
        # A task that has failed as void has not moved, and its failure gives the cause.
        if findings is not None and "void" not in reasons.detail(record):
            self._jobs[findings] = record
            if _has_no_machine(record):
                self._stranded.add(findings)

    def report(self) -> None:
        """Print one line for each cause."""
        texts = [
            self._text(blame, finding, record)
            for findings, record in self._jobs.items()
            if findings not in self._stranded  # Its failure names the causes.
            for blame, finding in findings.avoided.items()
            # Its advice to add --direct could be wrong for the other cause.
            if not (blame == COPY_AT_HOME and INDIRECT in findings.avoided)
            # A pool says that itself.
            if blame != INDIRECT or self._call.terms.has_command_line
        ]
        for text in list(dict.fromkeys(texts))[:CAUSES_SHOWN]:
            self._call.err(text)

    def _text(self, blame: str, finding: Finding, record: Record) -> str:
        home = record.adder
        if finding.lack:
            return f"{finding.node} lacks {finding.lack}, so it got no more of the job"
        if finding.void:
            return _moved(blame, finding, record, self._call.terms)
        text = f"tasks that failed on {finding.node} succeeded on {home}"
        return f"{text}, so it got no more of the job: {finding.cause}"
