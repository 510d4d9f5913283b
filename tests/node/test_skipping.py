"""The table that decides whether a value runs again."""

import pytest

from node.receipts.skipping import RowFacts, RowVerdict, decide

DONE = RowFacts(has_succeeded=True)


@pytest.mark.parametrize(
    "facts, skips_missing, verdict",
    [
        (
            DONE._replace(converted=["a"], shared_change="s.sh"),
            False,
            RowVerdict.CONVERTED,
        ),
        (RowFacts(converted=["renamed"]), False, RowVerdict.CONVERTED),
        (RowFacts(spoiled=["a"], converted=["b"]), False, RowVerdict.SPOILED),
        (DONE._replace(converted=["d/a"], own_change="d/b"), True, RowVerdict.STUCK),
        (DONE._replace(converted=["a"], missing=["log"]), False, RowVerdict.STUCK),
        (DONE._replace(converted=["a"], missing=["log"]), True, RowVerdict.CONVERTED),
        (RowFacts(), True, RowVerdict.UNKNOWN),
        (DONE._replace(own_change="a", missing=["out"]), True, RowVerdict.CHANGED),
        (DONE._replace(shared_change="s.sh"), False, RowVerdict.CHANGED),
        (DONE._replace(missing=["out"]), False, RowVerdict.MISSING),
        (DONE._replace(missing=["out"]), True, RowVerdict.CURRENT),
        (DONE._replace(overwritten=["out"]), True, RowVerdict.MISSING),
        (DONE, False, RowVerdict.CURRENT),
    ],
)
def test_the_first_row_that_matches_decides(facts, skips_missing, verdict):
    assert decide(facts, skips_missing)[0] is verdict
