"""What a run leaves on its node, at paths that its job spells out. May block."""

from __future__ import annotations

import stat
from typing import Mapping

from leoronic.shared.file_status import Stamp, stamp_of
from node.contents.delivery_notes import listed
from node.contents.filesystem import status_of
from node.view.places import is_nodes


class LeftOnNode:
    """Notices what a run leaves at some paths that belong to its node.

    Create it before the run. Each path comes with the words for its place in a message.
    """

    def __init__(self, places: Mapping[str, str]) -> None:
        self.places = places
        self._before = {path: _stamp_at(path) for path in places}

    def notes(self, node: str) -> list[str]:
        """After the run: say where it has written."""
        looks = ((path, _stamp_at(path)) for path in self.places)
        written = {
            self.places[p] for p, now in looks if now not in (None, self._before[p])
        }
        note = f"what it wrote to {listed(sorted(written))} stays on {node}"
        return [note] if written else []


def _stamp_at(path: str) -> Stamp | None:
    """In /tmp, anything but a file with contents is a lock or scratch space."""
    now = status_of(path)
    if now is None or (
        is_nodes(path) and not (stat.S_ISREG(now.st_mode) and now.st_size)
    ):
        return None
    return stamp_of(now)
