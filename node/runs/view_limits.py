"""What a run has met that no view can do, and what follows from that. May block.

A refused rename (rename_filter.py), such as the exchange of two names across the
directory's border, makes the run void, and so does a refused hard link. At home, a
failure is void too if it followed a sign (question_filter.py), or a call that a signal
has interrupted. Elsewhere, such a failure is checked like any other. An interruption in
a run that succeeds is reported.
"""

from __future__ import annotations

from node.contents.delivery_notes import abridged
from node.running.interfaces import FinishedRun
from records.ended import Lack, Void
from records.ways import Way

INTERRUPTED = (
    "a signal interrupted a rename, a link, a lock or a connection. Unless the program "
    "tried again, that has not taken place"
)


def void_by_limit(run: FinishedRun, way: Way) -> Void | None:
    """Return what a run has lacked by a limit. In a full view, a sign is not enough."""
    if run.unrenamed or run.unlinked:
        kind = Lack.HOME if way is Way.FULL else Lack.NO_VIEW
        verb = "renames" if run.unrenamed else "makes the hard link"
        path = abridged(run.unrenamed or run.unlinked)
        return Void(kind, f"it {verb} {path}, which a view cannot do")
    if run.has_succeeded or way is Way.FULL:
        return None
    sign = run.sign or ("an interrupted rename" if run.may_lack_a_rename else "")
    return Void(Lack.NO_VIEW, f"it met {sign} in a view") if sign else None
