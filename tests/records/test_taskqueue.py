"""The queue: the lifecycle, validation, merging, ids, job names and purging.

The merge laws (D7) are tested against a slow, obvious oracle. It keeps every copy of a
record that a queue has seen, as JSON, and folds them all at once by the rules at the
top of records/merging.py.
"""

import json
import random
import re

import pytest

from records import table
from records.checks import canonical
from records.encoding import decode, text_of
from records.keys import NUMBER_MAX, format_1_mark, is_name
from records.merging import absorb, birth
from records.needs import Needs
from records.record import FINAL, NewTask, Phase, State
from taskqueue import Queue
from tests.support.helpers import CHECKOUT
from tests.support.samples.sample_records import (
    GOOD,
    KEY,
    MALFORMED,
    RUN_KEY,
    V,
    W,
    add,
    make,
)
from tests.support.tiers import seed_tiers


def finish(queue, key, run_key=RUN_KEY):
    queue.grant(key, run_key, W, "old1")
    queue.advance(key, run_key, Phase.ENDED, exit=0)


def sent(record, **changed):
    """Return a record's text as a peer receives it, with some fields changed."""
    wire = json.loads(text_of(record))
    return canonical({**wire, **changed})


def tell(queue, other):
    """Merge all records of a queue into another."""
    other.merge([queue.records.text(key) for key in queue.records])


def drawn_arrows(drawing):
    """Yield the old state, the event and the new state of each arrow in the drawing."""
    heads, *rows = drawing.splitlines()
    for row in rows:
        arrow = re.search(r"o-*>\||\|<-*o", row[30:])
        ends = [heads.split()[end // 10] for end in (arrow.start(), arrow.end() - 1)]
        source, target = ends if arrow.group()[0] == "o" else ends[::-1]
        yield source, row[:30].strip(), target


STEPS = {  # the phases that may follow each phase of a run
    Phase.GRANTED: [Phase.STARTED, Phase.LOST, Phase.RETURNED],
    Phase.STARTED: [Phase.LOST, Phase.RETURNED, Phase.ENDED],
    Phase.LOST: [Phase.STARTED, Phase.RETURNED, Phase.ENDED],
    Phase.ENDED: [Phase.UNDONE],
}
WORDS = {Phase.LOST: "lost", Phase.RETURNED: "handed back", Phase.UNDONE: "files lost"}


def walk(rng):
    """Take random steps with one task, and yield the changes of its state."""
    queue = make()
    add(queue, 1, retries=rng.randrange(3))
    for n in range(rng.randrange(2, 14)):
        record = queue.records[KEY]
        old, roll = record.state, rng.random()
        if roll < 0.03:
            what = "deleted"
            queue.change(KEY, "deleted", True)
        elif roll < 0.06:
            what = "given up"
            queue.change(KEY, "given_up", "lost 5 times")
        elif roll < 0.4 or not record.runs:  # even a second, as in a partition
            what = "granted"
            queue.grant(KEY, f"{record.next_attempt()}.1.{W}.{n}", W)
        else:
            run_key, code = rng.choice(sorted(record.runs)), rng.choice([0, 1])
            before = record.runs[run_key].phase
            phase = rng.choice(STEPS.get(before, [before]))
            queue.advance(KEY, run_key, phase, exit=code)
            what = WORDS.get(phase, "ended badly" if code else "ended well")
            what = "refuted" if phase is Phase.STARTED else what
            if what == "ended badly" and queue.records[KEY].state is State.WAITING:
                what += ", retries left"
        new = queue.records[KEY].state
        if new is not old:
            yield old.value, what, new.value


@pytest.mark.medium
def test_the_lifecycle_in_the_manual_shows_exactly_the_possible_transitions():
    text = (CHECKOUT / "docs/developers/queue.md").read_text("utf-8")
    (drawing,) = re.findall(r"^```lifecycle\n(.*?)^```$", text, re.M | re.S)
    observed = {step for seed in range(1500) for step in walk(random.Random(seed))}
    assert observed == set(drawn_arrows(drawing))


def test_an_ended_run_ignores_late_changes_d7():
    queue = make()
    add(queue, 1)
    finish(queue, KEY)
    version = queue.version
    for phase in (Phase.GRANTED, Phase.STARTED, Phase.LOST, Phase.RETURNED):
        queue.advance(KEY, RUN_KEY, phase, why="it came late")
    assert queue.version == version


# --- merging, against the oracle (D7, D11) --------------------------------------------


def some_copy(rng, n=1):
    """Return a random copy of the nth task. Copies may conflict in every field."""
    wire = {"k": f"{n}-{W}", "c": rng.choice(["true", "a", "\udcff"])}
    wire.update(o=rng.randrange(3), by=rng.choice("ab"), at=rng.choice([0.0, -0.0, 1]))
    wire["n"] = rng.choice(["{}", '{"time":90.0}', '{"res":""}', '{"res":"a"}'])
    if n == 0:  # the same task with the same id, added on several nodes
        wire.update(
            id="a", c="true", n="{}", k=make().named_key(NewTask("true", Needs(), "a"))
        )
    for field, values in (
        ("del", [True, False]),
        ("gu", ["lost 5 times", "why", ""]),
        ("label", ["night/1-" + W, "day/1-" + V]),
        ("re", ["1-" + W, "1-" + V]),
        ("no", ["7-" + W, "7-" + V]),
        ("with", ["1:2-" + W, "1:3-" + W]),
        ("for", ["", "1:2-" + W]),
    ):
        if rng.random() < 0.3 and (n or field != "re"):  # "re" is part of a named key.
            wire[field] = rng.choice(values)
    wire["runs"] = {}
    for run_key in rng.sample([f"{i}.1.{w}.1" for i in range(3) for w in (W, V)], 3):
        phase, detail = rng.randrange(5), {"node": rng.choice(["old1", "old2"])}
        detail.update({"at": rng.choice([0, -0.0, 1.5])} if phase else {})
        detail.update({"exit": rng.choice([0, 1])} if phase == Phase.ENDED else {})
        wire["runs"][run_key] = [rng.choice([W, V]), rng.randrange(2), phase, detail]
    return text_of(decode(canonical(wire)))


def rank(run):
    worker, inc, phase, detail = run
    is_final = phase >= FINAL
    return phase * is_final, inc, phase, worker, sorted(detail.items())


def fold(copies):
    """Join all copies of one task at once."""
    wire = json.loads(min(copies, key=lambda copy: birth(decode(copy))))
    wires = [json.loads(copy) for copy in copies]
    runs = [item for one in wires for item in one.get("runs", {}).items()]
    wire["del"] = any("del" in one for one in wires)
    wire["gu"] = max(one.get("gu", "") for one in wires)
    serials = {one.get("no", "") for one in wires}
    if len(serials) > 1:
        wire["nos"] = " ".join(sorted(serials - {""}))
    # Of the runs with one key, the last and highest-ranked one remains.
    wire["runs"] = dict(sorted(runs, key=lambda item: rank(item[1])))
    found = {f: v for f, v in wire.items() if v or f not in ("del", "gu", "runs")}
    return canonical(found)


@pytest.mark.parametrize("seeds", seed_tiers(100, 4000))
def test_the_join_is_commutative_associative_and_idempotent_d7(seeds):
    """Any order, nesting and repetition of joins has the oracle's result."""
    for seed in seeds:
        rng = random.Random(seed)
        n = rng.randrange(4)
        copies = [some_copy(rng, n) for _ in range(rng.randrange(1, 5))]
        left = copies + rng.choices(copies, k=3)
        while len(left) > 1:
            rng.shuffle(left)
            one, other = decode(left.pop()), decode(left.pop())
            left.append(text_of(absorb(one, other)))
        assert left[0] == fold(copies), f"seed {seed}"


@pytest.mark.parametrize("seeds", seed_tiers(10, 300))
def test_queues_match_the_oracle_and_converge_d7_d11(seeds):
    contents = {}
    for seed in seeds:
        rng, queues = random.Random(seed), [make(), make(), make()]
        seen = [{}, {}, {}]  # for each queue: key -> copies
        for _ in range(rng.randrange(10, 60)):
            queue, copies = rng.choice(list(zip(queues, seen)))
            copy = some_copy(rng, rng.randrange(6))
            queue.merge([copy])
            copies.setdefault(json.loads(copy)["k"], []).append(copy)
            if rng.random() < 0.05:
                queue.purge([json.loads(copy)["k"]])
        for queue, copies in zip(queues, seen):
            held = {key: queue.records.text(key) for key in queue.records}
            covers = queue.purged.covers
            assert held == {k: fold(c) for k, c in copies.items() if not covers(k)}
            fresh = make()  # Hashes and counts equal those of a rebuilt queue.
            fresh.merge(list(held.values())), fresh.cover(queue.purged.intervals)
            leaves = {i: b for i, b in queue.hashes.branches.items() if any(b)}
            sums = fresh.root, fresh.hashes.branches, fresh.counts
            assert sums == (queue.root, leaves, queue.counts), f"seed {seed}"
            assert contents.setdefault(queue.root, held) == held, f"seed {seed}"
        for _ in range(2):
            for queue, other in zip(queues, queues[1:] + queues):
                tell(queue, other), other.cover(queue.purged.intervals)
        assert len({queue.root for queue in queues}) == 1, f"seed {seed}"


# --- validation -----------------------------------------------------------------------


def test_a_malformed_record_is_refused_and_set_aside_d9():
    good = canonical(GOOD)
    assert text_of(decode(good)) == good
    for text in MALFORMED:
        with pytest.raises(ValueError) as problem:
            decode(text), print("accepted:", text[:1000])
        assert len(str(problem.value)) < 300
        queue = make()
        assert queue.merge([text, text, None]) == []
        assert len(queue.malformed) == 2 and not queue.records and queue.root == 0


def test_rows_that_cannot_be_read_are_counted():
    queue = make()
    queue.load(["{}", "{}", canonical({"k": "1-" + W, "c": "true"})])
    assert (queue.unreadable, len(queue.records)) == (2, 1)


def test_malformed_records_and_records_in_a_frame_are_limited_in_number_d9():
    queue = make()
    queue.merge([sent(add(make(), 1), **{str(n): 1}) for n in range(1500)])
    assert len(queue.malformed) == 1000
    for texts in ("x" * 50000, [None] * 5001):
        with pytest.raises(ValueError, match="records in a frame"):
            queue.merge(texts)


JUNK = (
    r'null true -1 0 -0.0 1 1.0 8 1e18 NaN "" "x" "\0" "\ud800" "é" [] {} [1]'.split()
)
TOKEN = re.compile(r'"[^"\\]*"|-?[\d.]+|true')


def mangled(rng, text):
    """Replace one token of a JSON text with junk, or with another of its tokens."""
    one, other = rng.choices(list(TOKEN.finditer(text)), k=2)
    return text[: one.start()] + rng.choice([*JUNK, other.group()]) + text[one.end() :]


@pytest.mark.parametrize("seeds", seed_tiers(60, 1500))
def test_queues_converge_whatever_a_peer_sends_d9(seeds):
    """In any order and spelling: 1 is not True, 1.0 is not 1, and -0.0 is 0.0."""
    accepted = 0
    for seed in seeds:
        rng, texts = random.Random(seed), []
        for _ in range(rng.randrange(1, 4)):
            style = {"sort_keys": rng.random() < 0.5, "indent": rng.choice([None, 1])}
            texts.append(json.dumps(GOOD, **style))
            for _ in range(rng.randrange(4)):
                texts[-1] = mangled(rng, texts[-1])
        one, other, third = copies = make(), make(), make()
        one.merge(texts), other.merge(texts[::-1])
        for _ in range(3):  # All send at the same time.
            said = [[*map(queue.records.text, queue.records)] for queue in copies]
            for queue, a, b in zip(copies, said[1:] + said, said[2:] + said):
                queue.merge(a), queue.merge(b)
        assert one.root == other.root == third.root, f"seed {seed}"
        found = [sorted(map(text_of, queue.records.values())) for queue in copies]
        assert found[0] == found[1] == found[2] and not third.malformed, f"seed {seed}"
        accepted += len(one.records)
    assert len(seeds) / 3 < accepted < len(seeds) * 5 / 3


def test_a_record_at_the_limits_can_still_be_changed_and_replicated_d9():
    queue, other = make(), make()
    lost = [W, NUMBER_MAX, 2, {}]
    high = {f"{NUMBER_MAX}.1.{W}.1": lost}
    many = [{f"1.1.{writer}.{n}": lost for n in range(600)} for writer in (V, W)]
    for n, runs in (1, high), (2, many[0]), (2, many[1]):  # valid until they are merged
        wire = dict(GOOD, k=f"{n}-{V}", o=NUMBER_MAX, runs=runs)
        queue.merge([canonical(wire)])
    for record in (queue.records["1-" + V], add(queue, 1)):
        finish(queue, record.key, run_key=f"{record.next_attempt()}.2.{W}.1")
    tell(queue, other)
    assert (other.root, other.malformed) == (queue.root, [])


# --- ids, names and purging -----------------------------------------------------------


def test_a_users_own_id_is_validated_and_makes_the_key_with_its_task():
    assert all(map(is_name, ("a", "A.b_c-9", "x" * 64)))
    for name in ("", "x" * 65, "-a", "all", "last", "a b", "a/b", "\u00e9", "a\n"):
        assert not is_name(name)
    mine = add(make(), 0, name="a")
    assert decode(sent(mine)).shown == "a"


def test_find_accepts_ids_names_and_their_prefixes():
    queue = make()
    one, eleven, other = add(queue, 1), add(queue, 11), add(queue, 1, V)
    long = add(queue, 12345678)
    named, longer = add(queue, 0, name="job"), add(queue, 0, name="job2")
    for text, *found in (
        ("1-" + W[:8], one),
        (KEY, one),
        ("1-f", other),
        ("1-", one, other),
        ("11", eleven),
        ("1", one, eleven, other, long),
        ("job", named),
        ("jo", named, longer),
        ("12345678-0123456", long),
        *((text,) for text in ("nobody", "2-", "1-x", "\u00b2-0", "-", "0-")),
        ("0" * 50 + "-0",),
    ):
        assert queue.find(text) == found, text
    assert [r.shown for r in (one, long)] == ["1-01234567", "12345678-0123456"]


def test_tasks_that_share_an_id_are_shown_and_found_with_a_suffix():
    one, two = make(), make()
    a, b = add(one, 0, name="job"), add(two, 0, name="job", retries=1)
    assert (a.shown, b.shown) == ("job", "job")
    tell(one, two), tell(two, one)
    for queue in (one, two):
        for _ in ("waiting", "packed"):
            for key in (a.key, b.key):
                shown = queue.records[key].shown
                assert shown == "job-" + key[-8:]
                assert [record.key for record in queue.find(shown)] == [key]
                queue.change(key, "deleted", True)
        queue.purge([a.key])
        assert queue.records[b.key].shown == "job"


def test_the_last_job_of_a_name_is_found_without_decoding_its_finished_tasks(
    monkeypatch,
):
    queue = make()
    for n in range(1, 1001):
        add(queue, n, label="night/%s-%s" % (1 if n < 1000 else 1000, W))
        queue.change(f"{n}-{W}", "deleted", True)
    decoded = []
    monkeypatch.setattr(table, "decode", lambda t: decoded.append(1) or decode(t))
    assert queue.last_under("night") == "night/1000-" + W
    assert queue.last_under("day") == "" and len(decoded) <= 2


def test_a_name_means_all_its_tasks_each_by_its_newest_retry():
    queue = make()
    one, two = (add(queue, n, label="g/1-" + W) for n in (1, 2))
    retry = add(queue, 3, label="g/1-" + W, origin=one.key)
    assert queue.job("g") == [retry, two]
    later = add(queue, 4, label="g/4-" + W)
    assert queue.job("g") == [later] and queue.job("h") == []
    queue.purge(list(queue.records))
    assert not queue.jobs


def test_a_jobs_name_is_not_mistaken_for_the_prefix_of_an_id():
    queue = make()
    longer = add(queue, 0, name="sync-db")
    assert queue.find("sync") == [longer]
    add(queue, 1, label="sync/1-" + W), add(queue, 2, label="1/2-" + W)
    assert queue.find("sync") == queue.find("1") == []
    assert queue.find("sync-") == [longer]
    exact = add(queue, 0, name="sync")
    assert queue.find("sync") == [exact]


def test_an_own_id_of_format_1_is_the_same_task_until_it_is_purged():
    queue, task = make(), NewTask("true", Needs(), "old")
    queue.merge([canonical({"k": "0-" + V, "o": 1, "id": "old", "c": "true"})])
    assert queue.named_key(task) == "0-" + V
    assert queue.named_key(task._replace(command="false")) != "0-" + V
    queue.purge(["0-" + V])
    assert queue.is_id_purged("old") and not queue.purged.covers(queue.named_key(task))
    queue.cover({format_1_mark("older"): [[0, 0]]})
    assert queue.is_id_purged("older") and not queue.is_id_purged("new")


def test_cover_drops_the_covered_tasks_and_refuses_invalid_intervals_d9():
    queue = make()
    for n in range(1, 8):
        add(queue, n)
    add(queue, 2, V)
    queue.cover({W: [[1, 2], [5, 1 << 50]]})
    assert sorted(queue.records) == ["2-" + V, "3-" + W, "4-" + W]
    known = queue.purged.changes
    odd = ([2, 1], [-1, 2], [1, 1 << 60], [True, 2], ["1", "2"], [1.0, 2.0])
    for wrong in (*({W: [one]} for one in odd), {"x": [[1, 2]]}):
        with pytest.raises(ValueError):
            queue.cover({V: [[2, 2]], **wrong})
    assert queue.purged.changes == known
    queue.cover({W: [[3, 4]]})
    assert queue.purged.intervals == {W: [[1, 1 << 50]]}
    assert list(queue.records) == ["2-" + V]


def test_a_task_that_just_ended_needs_no_unpacking_and_is_not_shared(monkeypatch):
    queue = Queue(lambda *change: None)
    queue.join(queue.new(KEY, NewTask("true", Needs()), "me", 0.0))
    finish(queue, KEY)
    monkeypatch.setattr(table, "decode", None)
    before = queue.records[KEY]
    queue.change(KEY, "brought", "home")
    assert (before.brought, queue.records[KEY].brought) == ("", "home")
    assert decode(queue.records.text(KEY)).digest == queue.records[KEY].digest


def test_finished_tasks_with_long_records_keep_only_their_differences():
    queue, common = Queue(lambda *change: None), random.Random(1).getrandbits(8000)
    commands = ["another job", *(f"echo {common:x} {n}" for n in range(20))]
    for number, command in enumerate(commands):
        key, task = f"{number}-{W}", NewTask(command, Needs())
        queue.join(queue.new(key, task, "me", 0.0))
        finish(queue, key)
    assert len(queue.records.packed[key]) < 100
    assert [record.command for record in queue.records.values()] == commands


@pytest.mark.parametrize("seed", range(20))
def test_cover_drops_exactly_what_is_purged(seed):
    rng = random.Random(seed)
    queue = make()
    for n in range(1, 60):
        add(queue, n)
    left = set(range(1, 60))
    for _ in range(8):
        lows = rng.sample(range(70), 3)
        intervals = [[low, low + rng.randrange(6)] for low in lows]
        queue.cover({W: intervals})
        left -= {n for low, high in intervals for n in range(low, high + 1)}
        assert set(queue.records) == {f"{n}-{W}" for n in left}


def test_the_index_fields_are_right_whatever_the_strings_of_a_record_contain():
    queue = make()
    misleading = '"id":"x","re":"y","label":"z","home":"h"'
    plain = NewTask(misleading, Needs(results=misleading), value=misleading)
    placed = plain._replace(name="own", label="job/" + KEY, origin=KEY, home='n:/"é')
    for n, task in enumerate([plain, placed], 1):
        key = f"{n}-{W}"
        queue.join(queue.new(key, task, "old1", 1.0))
        finish(queue, key)
        part, whole = queue.records.index_fields(key), decode(queue.records.text(key))
        assert part.state is State.DONE
        for field in "key", "order", "digest", "name", "label", "origin", "home":
            assert getattr(part, field) == getattr(whole, field)
    queue.purge(list(queue.records))
    assert not (queue.root or queue.names or queue.labels or queue.tries or queue.jobs)


def test_copies_become_equal_if_a_long_queue_has_taken_a_text_in_another_form():
    long, short = make(), make()
    for n in range(2, table.UNFOLDED + 3):
        add(long, n)
    text = json.dumps(json.loads(text_of(add(make(), 1))), indent=1)
    for queue in long, short:
        queue.merge([text])
    for queue, other in (long, short), (short, long):
        tell(queue, other)
    assert long.root == short.root
    assert long.records.text("1-" + W) == canonical(json.loads(text))
