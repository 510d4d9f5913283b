"""The words in which advice names an option, which depend on who reads it. Pure."""

from __future__ import annotations

from node.contents.delivery_notes import TO_WAIT_FOR_THEM
from records.compat import NamedTuple


class Terms(NamedTuple):
    """How a caller writes the options that messages advise."""

    send: str
    nodes_programs: str
    mirror: str
    # The caller has typed a command line, which it could change or type elsewhere.
    has_command_line: bool

    def of_stored(self, notes: str) -> str:
        """Return the notes of a record. Nodes of every release store a shell's."""
        if not self.has_command_line:
            notes = notes.replace(f". {TO_WAIT_FOR_THEM}", "")
        return notes.replace(SHELL_TERMS.mirror, self.mirror)


SHELL_TERMS = Terms("--send", "--programs node", "--mirror", has_command_line=True)
