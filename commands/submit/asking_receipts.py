"""Asking the receipts about some rows, and telling the user what they have said."""

from __future__ import annotations

from typing import Iterable, Mapping, Sequence

from commands.following import causes
from commands.inputs.continued_rows import RowFinding, judge_rows
from commands.inputs.input_request import InputRequest
from commands.port import remote_work
from commands.port.call import Call
from commands.port.wording import counted, listed
from node.receipts.skipping import OPTIONS, RUNS, RowVerdict
from records.compat import NamedTuple

NAMES_SHOWN = 3
_VERDICTS = {verdict.value: verdict for verdict in RowVerdict}


class Judgement(NamedTuple):
    """The answer of the receipts."""

    findings: list[RowFinding]  # by row
    checked_ns: int  # by the clock of their machine
    damaged: Sequence[str]  # the stores that have been set aside


async def judge(
    call: Call,
    node: str,
    request: InputRequest,
    pending: Mapping[str, str],
    skips_missing: bool,
) -> Judgement:
    """Ask a node ('' is this one). `pending` has bases, by the keys of rows."""
    fields = request, pending, skips_missing
    checked_ns, damaged, rows = await remote_work.run_on(call, node, judge_rows, fields)
    findings = [RowFinding(_VERDICTS[verdict], *rest) for verdict, *rest in rows]
    return Judgement(findings, checked_ns, damaged)


def _paths(findings: Iterable[RowFinding], verdict: RowVerdict) -> list[str]:
    found = (
        path for each in findings if each.verdict is verdict for path in each.paths
    )
    return list(dict.fromkeys(found))


def tell_damage(call: Call, judgement: Judgement) -> None:
    """Say that receipts are missing, if that may be why some rows run."""
    if judgement.damaged and any(each.verdict in RUNS for each in judgement.findings):
        call.err(
            "the receipts of earlier tasks were damaged, and are kept as "
            f"{judgement.damaged[-1]}. Until you remove that, a continued task fails "
            "if it would replace an older input"
        )


def tell_conversions(call: Call, findings: Sequence[RowFinding], remedy: str) -> None:
    """Name the files on which a line does not run a second time."""
    converted = _paths(findings, RowVerdict.CONVERTED)
    if converted:
        call.err(
            f"this line has already replaced {listed(converted, NAMES_SHOWN)}, and "
            f"does not run on its own results. For that, {remedy}"
        )
    spoiled = _paths(findings, RowVerdict.SPOILED)
    for path in spoiled[: causes.CAUSES_SHOWN]:
        call.err(
            f"{path} is the partial result of a failed task, so it is not run again. "
            "Restore it from your own backup"
        )
    if len(spoiled) > causes.CAUSES_SHOWN:
        call.err(f"the same holds for {listed(spoiled[causes.CAUSES_SHOWN :], 3)}")
    stuck = _paths(findings, RowVerdict.STUCK)
    if stuck:
        call.err(
            f"{listed(stuck, NAMES_SHOWN)} changed or is gone, but its task has "
            "replaced another file. Its value runs again only if you restore that"
        )


def tell_repeats(call: Call, findings: Sequence[RowFinding], unit: str) -> None:
    """Say why successes run again, and which missing results do not matter."""
    changed = [each.paths[0] for each in findings if each.verdict is RowVerdict.CHANGED]
    if changed:
        path = next((path for path in changed if path != OPTIONS), "")
        why = f"{path} changed" if path else "an option, variable or input may differ"
        call.err(f"running {counted(len(changed), unit)} again, because {why}")
    lost = _paths(findings, RowVerdict.MISSING)
    if lost:
        names = listed(lost, NAMES_SHOWN)
        call.err(f"making again what is missing or overwritten: {names}")
    current = (each for each in findings if each.verdict is RowVerdict.CURRENT)
    gone = list(dict.fromkeys(path for each in current for path in each.missing))
    if gone:
        are = "are" if gone[1:] else "is"
        call.err(f"{listed(gone, NAMES_SHOWN)} {are} no longer here")
