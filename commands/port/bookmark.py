"""Where a waiting call is, so that it can continue after its node has restarted.

A node that restarts for an update ends each such call with the answer line
`T update_attach BOOKMARK`. The client waits for the node and makes that call
(attaching.py). The bookmark holds everything, because through a ghost another comrade
may answer. Its reader is newer than its writer, so the fields must stay compatible.
"""

from __future__ import annotations

import json
import zlib
from binascii import a2b_base64, b2a_base64
from typing import Callable, Mapping, Sequence, Tuple

from records.compat import NamedTuple

VERB = "update_attach"
RETURN_S = 60.0  # how long such a call waits for other nodes to return

Marks = Mapping[str, Tuple[int, str]]  # a stream's bytes that were printed, and hash


class WaitPosition(NamedTuple):
    """How far `wait.attend` has come. Tasks are given by their keys."""

    remaining: Sequence[str] = ()
    failures: Sequence[str] = ()
    flaws: Sequence[str] = ()  # messages about what is wrong with the output so far
    # What has been printed of the first remaining task:
    run: str = ""  # '' while the task waits for another
    marks: Marks = {}
    is_spoiled: bool = False
    jobs: Sequence[str] = ()  # the labels of those that the call sums up at its end
    output_task: str = ""  # the one that has the note of a map's output file


class SavedBookmark(NamedTuple):
    """A bookmark in the form that is sent to the client and back."""

    ending: str  # a key of attaching.ENDINGS
    facts: Mapping[str, object]  # the arguments of that function
    place: WaitPosition
    nodes: Sequence[str]  # the lasting ids of the nodes that were present

    def encode(self) -> str:
        """Return the bookmark as one word. The similar keys of a job compress well."""
        packed = zlib.compress(json.dumps(self).encode())
        return b2a_base64(packed, newline=False).decode()


def decode(word: str) -> SavedBookmark:
    """Read what `SavedBookmark.encode` wrote, or raise ValueError."""
    try:
        ending, facts, place, nodes = json.loads(zlib.decompress(a2b_base64(word)))
        return SavedBookmark(ending, facts, WaitPosition(*place), nodes)
    except (TypeError, zlib.error) as error:
        raise ValueError(error) from None


class ReattachNeeded(BaseException):
    """Raised in a verb that is to attach again. Unlike Cancelled, it stops no task."""


class Bookmark:
    """One call's means of continuing. The verb names its ending before it waits."""

    def __init__(self) -> None:
        self.start = WaitPosition()  # where the next `attend` begins
        self.place: Callable[[], WaitPosition] | None = None  # set while the call waits
        self._ending = ""
        self._facts: Callable[[], Mapping[str, object]] = dict

    def ends_as(self, ending: str, facts: Callable[[], Mapping[str, object]]) -> None:
        """Say which function takes over after a restart, and with which arguments."""
        self._ending = ending
        self._facts = facts

    @property
    def is_tied(self) -> bool:
        """Whether the call's tasks are deleted if its caller leaves."""
        return self._ending in ("run", "everywhere")

    def save(self, nodes: Sequence[str]) -> SavedBookmark | None:
        """Return the bookmark, if the call could continue from it right now."""
        place = self.place() if self._ending and self.place else WaitPosition()
        if not place.remaining:
            return None
        return SavedBookmark(self._ending, self._facts(), place, nodes)

    def take_start(self) -> WaitPosition:
        """Return where to begin. That concerns only the first wait of a call."""
        start = self.start
        self.start = WaitPosition()
        return start
