"""The table that decides whether a value runs again."""

import pytest

from node.receipts.skipping import Facts, Verdict, decide

DONE = Facts(has_succeeded=True)


@pytest.mark.parametrize(
    "facts, skips_missing, verdict",
    [
        (
            DONE._replace(converted=["a"], shared_change="s.sh"),
            False,
            Verdict.CONVERTED,
        ),
        (Facts(converted=["renamed"]), False, Verdict.CONVERTED),
        (Facts(spoiled=["a"], converted=["b"]), False, Verdict.SPOILED),
        (DONE._replace(converted=["d/a"], own_change="d/b"), True, Verdict.STUCK),
        (DONE._replace(converted=["a"], missing=["log"]), False, Verdict.STUCK),
        (DONE._replace(converted=["a"], missing=["log"]), True, Verdict.CONVERTED),
        (Facts(), True, Verdict.UNKNOWN),
        (DONE._replace(own_change="a", missing=["out"]), True, Verdict.CHANGED),
        (DONE._replace(shared_change="s.sh"), False, Verdict.CHANGED),
        (DONE._replace(missing=["out"]), False, Verdict.MISSING),
        (DONE._replace(missing=["out"]), True, Verdict.CURRENT),
        (DONE._replace(overwritten=["out"]), True, Verdict.MISSING),
        (DONE, False, Verdict.CURRENT),
    ],
)
def test_the_first_row_that_matches_decides(facts, skips_missing, verdict):
    assert decide(facts, skips_missing)[0] is verdict
