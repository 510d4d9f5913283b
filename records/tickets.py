"""The ticket by which a map's task finds its receipt at home (node/receipts/). Pure.

    LINE BASIS [KEY]

LINE is a hash of the command with its placeholders. BASIS names the call, and is
greater for a later one. KEY is there only if the task's value does not identify its
row, so that most tasks of a call have equal tickets.
"""

from __future__ import annotations

from records.compat import NamedTuple

TICKET = r"[0-9a-f]{16} [0-9a-f]{24}(?: =[0-9a-f]{16})?"


class Ticket(NamedTuple):
    """The parts of a ticket. All are '' for a task without one."""

    line: str = ""
    basis: str = ""
    key: str = ""

    def __str__(self) -> str:
        return " ".join(filter(None, self))


def read_ticket(text: str) -> Ticket:
    """Undo `str`."""
    return Ticket(*text.split())
