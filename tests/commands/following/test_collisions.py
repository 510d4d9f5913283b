"""The notice about a file that several tasks have written."""

from types import SimpleNamespace

import pytest

from commands.following.collisions import Collisions
from node.contents.delivery_notes import COLLISION

JOB, OTHER_JOB, NO_JOB = (SimpleNamespace(label=label) for label in ("a", "b", ""))
BACKUP = "x was replaced; the previous version is in x.~1~"


def note(path, number):
    return COLLISION.format(path=path, other=f"{path}.{number}")


@pytest.mark.parametrize("path", ["log", "a; b (1).txt"])
def test_only_the_repeated_note_is_dropped(path):
    condense = Collisions().condense
    assert condense(JOB, note(path, 1)).startswith(note(path, 1) + ". Each task")
    assert condense(JOB, note(path, 2)) == ""
    assert condense(JOB, f"{BACKUP}; {note(path, 3)}") == BACKUP
    assert condense(JOB, f"{note(path, 4)}; {note('new', 1)}") == note("new", 1)
    for record in (OTHER_JOB, NO_JOB, NO_JOB):
        assert condense(record, note(path, 5)) == note(path, 5)
