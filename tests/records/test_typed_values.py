"""Parsed conditions and classified causes, and the stored text behind them."""

import pytest

import conditions
from conditions import Condition, ConditionKind
from records.checks import canonical
from records.ended import CauseKind, classify
from records.needs import decode_needs, text_of_needs

KEY, DIGEST = "7-0123456789abcdef", "0123456789abcdef" * 4
STORED = {
    "queue:is_first": (ConditionKind.IS_FIRST, ""),
    "queue:all_with_cmd_done  a/b ": (ConditionKind.ALL_DONE, " a/b "),
    "queue:all_with_cmd_ok done": (ConditionKind.ALL_OK, "done"),
    f"queue:done {KEY}": (ConditionKind.DONE, KEY),
    f"queue:after {KEY}": (ConditionKind.AFTER, KEY),
    f"queue:after job/{KEY}": (ConditionKind.AFTER, f"job/{KEY}"),
    "worker:tag gpu": (ConditionKind.TAG, "gpu"),
    "worker:has_file é/a b": (ConditionKind.HAS_FILE, "é/a b"),
    "worker:has_command gcc": (ConditionKind.HAS_COMMAND, "gcc"),
    "worker:is old1": (ConditionKind.IS, "old1"),
    "worker:on old1": (ConditionKind.ON, "old1"),
    "worker:is_not old1": (ConditionKind.IS_NOT, "old1"),
    f"worker:may_place {DIGEST} a b": (ConditionKind.MAY_PLACE, f"{DIGEST} a b"),
}
NEEDS = canonical({"if": list(STORED)})


def test_every_kind_of_condition_is_parsed_from_a_record_and_stored_unchanged():
    needs = decode_needs(NEEDS)
    assert [(c.kind, c.argument) for c in needs.conditions] == list(STORED.values())
    assert {c.kind for c in needs.conditions} == set(ConditionKind)
    assert text_of_needs.__wrapped__(needs) == NEEDS


def test_a_condition_that_is_made_from_its_parts_is_the_same_as_its_text():
    for text, (kind, argument) in STORED.items():
        made = kind.of(argument)
        assert isinstance(made, Condition) and made.kind is kind
        # The id of a pool's moved task is derived from the repr.
        assert (made, hash(made), repr(made)) == (text, hash(text), repr(text))


def test_needs_sort_their_conditions_by_kind():
    needs, texts = decode_needs(NEEDS), list(STORED)
    assert needs.queue_conditions == texts[:6]
    assert list(needs.worker_conditions) == texts[6:]
    assert list(needs.written_conditions) == texts[:-1]
    assert needs.after == (KEY, f"job/{KEY}")
    assert [c for c in needs.conditions if c.is_on_job] == [f"queue:after job/{KEY}"]
    assert needs.conditions[-1].placed_name == "a b"


def test_invalid_conditions_in_a_frame_are_omitted():
    texts = ["", "worker:has_moon full", "worker:tag gpu", "worker:has_file ../x"]
    (condition,) = conditions.valid_among(texts)
    assert (condition.kind, condition.argument) == (ConditionKind.TAG, "gpu")


@pytest.mark.parametrize(
    ("stored", "kind"),
    [
        ("handed back", "HANDED_BACK"),
        ("the allocation ended", "LEASE_ENDED"),
        ("out of memory", "OUT_OF_MEMORY"),
        ("time-out after 1m30s", "TIMED_OUT"),
        ("no machine can run it; old1: it lacks gcc", "NO_MACHINE"),
        ("time-outs: the directory has been moved or removed", "HOME_IS_GONE"),
        ("sort: out of memory", "OTHER"),
        ("", "OTHER"),
    ],
)
def test_the_causes_that_released_nodes_store_are_classified(stored, kind):
    assert classify(stored) is CauseKind[kind]
