"""Naming a map's line, its call and its rows for their receipts."""

from __future__ import annotations

import os
import time
from collections import Counter
from typing import Sequence

from commands.bash.placeholders import VALUE_CHARS_MAX, RowKind
from commands.inputs.input_request import InputRequest, ReceiptTerms
from leoronic.shared.task_options import OUTCOME, TASK_OPTIONS
from node.receipts.receipt import short_name
from records.digests import unsalted
from records.needs import File, Needs, Workspace
from records.submitter import KEEP

_OUTCOME_FIELDS = [o.field for o in TASK_OPTIONS if o.field and o.effect is OUTCOME]


def new_basis() -> str:
    """Return a name for a call's basis. Those of later calls are greater."""
    return f"{time.time_ns():016x}{os.urandom(4).hex()}"


def meaning_of(needs: Needs, no_send: bool, sends: Sequence[str]) -> str:
    """Return a hash of the options that can affect a task's results."""
    workspace = needs.workspace or Workspace()
    stdin = "" if needs.piece else unsalted(workspace.stdin)
    keeps = needs.submitter is not None and needs.submitter.removals == KEEP
    chosen = [getattr(needs, field) for field in _OUTCOME_FIELDS]
    given = stdin, workspace.env, no_send, sorted(sends)
    return short_name(needs.results, workspace.mirror, keeps, given, chosen)


def key_of_piece(piece: File) -> str:
    """Return the key of a piece's row. It changes with the file, and with the cuts."""
    return "=" + short_name(unsalted(piece.digest))


def terms_of(
    request: InputRequest, needs: Needs, pieces: Sequence[File]
) -> ReceiptTerms:
    """Return the terms for the rows of a map. With --pipepart, each has a piece."""
    is_grouped = request.row_kind is RowKind.GROUP
    keys = {str(row): key_of_piece(piece) for row, piece in enumerate(pieces)}
    return ReceiptTerms(
        line=short_name(request.commands[0]),
        basis=new_basis(),
        command=request.commands[0],
        meaning=meaning_of(needs, request.no_send, request.sends),
        is_list=is_grouped or all(len(row) < 2 for row in request.rows[:1]),
        is_grouped=is_grouped,
        keys=keys or _keys_of(request),
    )


def _keys_of(request: InputRequest) -> dict[str, str]:
    """Return keys for the rows that their shown values do not identify."""
    names = sorted(request.names.items())
    is_numbered = "{#}" in request.commands[0]
    seen: Counter[tuple[str, ...]] = Counter()
    keys = {}
    for row, words in enumerate(map(tuple, request.rows)):
        number = row if is_numbered else seen[words]
        seen[words] += 1
        text = "".join(words)
        is_unclear = len(words) > 1 and (" " in text or not all(words))
        is_unclear = is_unclear or text[:1] == "=" or len(text) > VALUE_CHARS_MAX // 8
        if is_numbered or number or names or is_unclear or not text:
            keys[str(row)] = "=" + short_name(words, number, names)
    return keys
