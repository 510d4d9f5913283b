"""One notice for a file that many tasks have written, instead of one for each task.

The notice comes with the first such task, so an interrupted command has shown it too.
"""

from __future__ import annotations

from commands.port.wording import typed_path
from node.contents.delivery_notes import SEPARATOR, collisions_in
from records.record import Record

PATHS_MAX = 1000  # that are remembered; others get a notice for each task


class Collisions:
    """The files that one command has reported as written by several tasks."""

    def __init__(self) -> None:
        self._reported: set[tuple[str, str]] = set()  # a job's label, and a path

    def condense(self, record: Record, notes: str) -> str:
        """Return a task's notes without the known collisions. The first gets advice."""
        if not record.label:
            return notes
        advice = ""
        rest = SEPARATOR + notes
        for note, path in collisions_in(notes):
            if (record.label, path) in self._reported:
                rest = rest.replace(SEPARATOR + note, "", 1)
            elif len(self._reported) < PATHS_MAX:
                advice = advice if self._reported else _advice(path)
                self._reported.add((record.label, path))
        return rest[len(SEPARATOR) :] + advice


def _advice(path: str) -> str:
    return (
        ". Each task writes its own copy, and further copies are numbered likewise. "
        "If it is a scratch file, remove it in the command, or name what you want with "
        "--results. "
        "To collect lines in one file, let the tasks print them, and redirect outside "
        f"the quotes: leoronic_map 'COMMAND' -- VALUE... >>{typed_path(path)}"
    )
