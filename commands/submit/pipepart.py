"""--pipepart: a map whose tasks have no values, but each a piece of one file."""

from __future__ import annotations

import os
import re
from typing import Sequence

from commands.adding.options import Options
from commands.bash.placeholders import Fields, RowKind, join_words
from commands.inputs.cutting import CutRules
from commands.inputs.file_pieces import PieceRequest, pieces_for
from commands.port.call import Call
from commands.port.errors import UsageError, invalid_argument
from commands.port.wording import counted, quoted
from commands.submit.braces import check_piece_command
from commands.submit.values import LIST_MARKS, Values
from conditions import ConditionKind
from records.record import NewTask

_EXCLUDED = {
    "--csv": "Give only one",
    "-a": "Write: --pipepart FILE 'COMMAND'",
    "-I": "Standard input is the piece",
    "--separator": "Pieces are cut between lines",
    "--encoding": "Pieces keep their bytes",
    "-0": "Pieces are cut between lines",
    "-i": "Standard input is the piece",
    "-n": "Standard input is the piece",
}
_ALTERNATIVES = (
    ("--record-lines", "--record-start"),
    ("--header", "--no-header"),
    ("--header-lines", "--no-header"),
    ("--block", "--max-args"),
)
# The node would open its own descriptor, not the shell's.
_STREAM = re.compile(r"-|/+(?:dev/(?:stdin|fd/.*)|proc/self/.*)")


async def read_pieces(call: Call, options: Options) -> Values:
    """Return the command, and a row for each piece of the file."""
    name = options.get("--pipepart")
    _check(options)
    if not name or _STREAM.fullmatch(os.path.normpath(name)):
        raise invalid_argument("--pipepart", name, "Write the data to a file first")
    if "--after" in options or ConditionKind.AFTER.verb in " ".join(
        options.all("--if")
    ):
        raise UsageError(
            "--pipepart cuts the file as it is now, so it cannot take --after. "
            "First wait for the other job, with: leoronic_wait"
        )
    fields = Fields(kind=RowKind.NONE)
    command = join_words(options.words, fields)
    await call.in_thread(check_piece_command, command)
    request = PieceRequest(
        name,
        call.path(name),
        _rules(options),
        options.number("--header-lines"),
        "--dry-run" in options,
    )
    pieces = await pieces_for(call, request)
    return Values(command, fields, [()] * len(pieces), pieces=pieces)


def announce_pieces(call: Call, tasks: Sequence[NewTask]) -> None:
    """Say how the file of some tasks is cut, if they have one."""
    piece = tasks[0].needs.piece
    if piece is not None:
        call.err(
            f"reads {quoted(piece.name)} in {counted(len(tasks), 'piece')}; "
            "leave it alone until the job ends"
        )


def _check(options: Options) -> None:
    for option, remedy in _EXCLUDED.items():
        if option in options:
            raise UsageError(f"--pipepart does not work with {option}. {remedy}")
    if not {"--", *LIST_MARKS}.isdisjoint(options.words):
        raise UsageError(
            "--pipepart takes one file and no values. "
            "Write: leoronic_map --pipepart FILE 'COMMAND'"
        )
    for pair in _ALTERNATIVES:
        if all(option in options for option in pair):
            raise UsageError("give only one of %s and %s" % pair)


def _rules(options: Options) -> CutRules:
    block = options.number("--block")
    start = options.get("--record-start")
    if "--block" in options and not block:
        raise invalid_argument("--block", options.get("--block"), "Write 64K or 10M")
    if "--record-start" in options and (not start or "\n" in start):
        raise invalid_argument("--record-start", start, "Write how a line begins")
    lines = options.number("--record-lines") or 1
    if "--header-lines" in options:
        has_header = options.number("--header-lines") > 0
    else:
        has_header = "--header" in options
    return CutRules(block, lines, start, has_header, options.number("--max-args"))
