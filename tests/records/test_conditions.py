"""Conditions: parsing a user's text, their form in records, and checking a node."""

import random
from types import SimpleNamespace

import pytest

import conditions
from conditions import Condition, WrongCondition

DIGEST = "0123456789abcdef" * 4
OFFER = {"name": "old1", "address": "10.0.0.7", "tags": ["gpu", "ssd"]}


def test_lists_split_at_semicolons_and_keep_escaped_ones():
    for text, pieces in (
        (" ;; \t;\n", []),
        (" a b ; c ", ["a b", "c"]),
        (r"a\;b;c", ["a;b", "c"]),
        (r"a\;;b", ["a;", "b"]),
        (r"\d+\.x;y", [r"\d+\.x", "y"]),
        (r"a\\;b", [r"a\;b"]),
        ("a\\", ["a\\"]),
        ("\xa0a\xa0", ["\xa0a\xa0"]),
    ):
        assert conditions.split_list(text) == pieces
    chooser = random.Random(7)
    for _ in range(2000):
        names = ["".join(chooser.choices("ab;. \n", k=5)).strip() or "x" for _ in "123"]
        text = " ; ".join(name.replace(";", r"\;") for name in names)
        assert conditions.split_list(text) == names


def test_conditions_are_parsed_in_order_without_duplicates_and_round_trip():
    wires = ["queue:is_first", r"queue:all_with_cmd_done a; *b", "queue:done n-1f"]
    wires += ["queue:all_with_cmd_ok x", "queue:after 7", "worker:tag gpu"]
    wires += ["worker:has_file a b", "worker:has_command gcc", "worker:is a@10.0.0.7"]
    assert len(wires) == len(conditions.HELP)
    text = "; ".join(wire.replace(";", r"\;") for wire in wires)
    assert conditions.parse(text + ";worker:tag   gpu") == wires
    assert [each.kind.of(each.argument) for each in map(Condition, wires)] == wires


@pytest.mark.parametrize(
    ("text", "named", "fix"),
    [
        ("worker:tag a;queue:frist;x", "queue:frist", "queue:is_first"),
        ("Worker:tag gpu", "Worker:tag gpu", "worker:tag TAG"),
        ("queue:is_first;\u2003", r"\u2003", "Write one of"),
        ("queue:is_first now", "queue:is_first now", "Write queue:is_first"),
        ("worker:tag", "worker:tag", "Write worker:tag TAG"),
        ("worker:tag gpu ssd", "worker:tag gpu ssd", "more conditions"),
        ("queue:all_with_cmd_ok " + "(" * 20000, "((", "regular expression"),
        ("queue:all_with_cmd_ok a{99999999999999999999}", "a{9", "regular expression"),
        ("worker:has_file /etc/passwd", "/etc/passwd", "relative"),
        ("worker:has_command /bin/sh", "/bin/sh", "without a folder"),
        ("bad\n\x1b[2J\udcff" + "x" * 5000, r"bad \x1b[2J\udcff", "Write one of"),
    ],
)
def test_an_invalid_condition_is_reported_in_one_short_line_with_a_fix(
    text, named, fix
):
    with pytest.raises(WrongCondition) as caught:
        conditions.parse(text)
    found, advice = str(caught.value).rsplit(". ", 1)
    assert "CONDITIONS" in found and named in found and fix in advice
    assert str(caught.value).isprintable() and len(str(caught.value)) < 900


def test_only_paths_that_stay_inside_are_accepted():
    for path in ("a", "./a", "a//b", "..a", "a..", "a\nb", "-rf", "$(id)", "a/"):
        assert conditions.relative_inside(path)
    for path in ("", ".", "./", "/", "//a", "..", "../a", "a/..", "a/../b", "a\0b"):
        assert not conditions.relative_inside(path)


def test_a_peer_cannot_send_a_condition_that_a_user_could_not_write_d9():
    wrong = ["", "nonsense", "tag gpu", "worker:tag", "worker:has_moon full"]
    wrong += ["worker:has_file ../x", "queue:is_first x", "worker:may_place abc name"]
    for text in [*wrong, f"worker:may_place {DIGEST} ../x"]:
        with pytest.raises(WrongCondition):
            Condition(text)


def test_worker_conditions_are_checked_against_the_nodes_offer_and_disk():
    has = dict(has_file="a/b c", has_command="gcc", may_place=DIGEST + " in/a b")
    disk = SimpleNamespace(**{verb: what.__eq__ for verb, what in has.items()})
    for both in (*has.items(), ("tag", "gpu"), ("on", "ssd"), ("on", "old1")):
        text = Condition("worker:%s %s" % both)
        assert text.kind.is_worker and conditions.holds(text, OFFER, disk)
        assert not conditions.holds(Condition(text + "x"), OFFER, disk)
    for node in ("old1", "OLD1", "10.0.0.7", "old1@10.0.0.7"):
        assert conditions.holds(Condition("worker:is " + node), OFFER, disk)
    for node in ("old", "old11", "10.0.0.70", "old1@10.0.0.8", "@"):
        assert not conditions.holds(Condition("worker:is " + node), OFFER, disk)
    assert not conditions.IS_FIRST.kind.is_worker
    assert not conditions.holds(conditions.IS_FIRST, OFFER, disk)
