"""Every row of the table of task options reaches the shell, task files and the pool.

The tests are generated from the table, so they cover a new option without a change.
"""

import pytest

from leoronic.pool import pool_options
from leoronic.shared import task_options
from leoronic.shared.task_options import TASK_OPTIONS, Duration, Integer, OneOf, Size
from records import encoding
from records.needs import NO_NEEDS, Needs
from tests.support.fakes.offline_comrade import OfflineComrade

FIELDS = "0", "1", "0", "true", "", "", "true"
REST = {  # what each verb needs after its options
    "add": ("--no-send", "true"),
    "map": ("--no-send", "--no-wait", "true", "--", "x"),
    "submit": ("--no-send", "--name", "pool", "true", "--", "x"),
    "add_task": FIELDS,
    "add_sweep": (*FIELDS, "--", "x"),
}
STORED = [option for option in TASK_OPTIONS if option.field]


def samples(option):
    """Return valid words for an option, each with the value that it stands for."""
    kind = option.value
    if not option.metavar:
        return [(None, not getattr(NO_NEEDS, option.field))]
    if isinstance(kind, Integer):
        return [(str(kind.low), kind.low), (str(kind.high), kind.high)]
    if isinstance(kind, OneOf):
        return [(word, word) for word in kind.words]
    return [{Size: ("2M", 2 << 20), Duration: ("2m", 120)}.get(type(kind), ("x", "x"))]


def stored_value(option, verb, *words):
    """Add a task, and return the option's field as another node would decode it."""
    comrade = OfflineComrade()
    comrade.ask("drain")
    answer = comrade.ask(verb, *words)
    assert answer.code == 0, answer.err
    (record,) = comrade.core.queue.records.live.values()
    return getattr(encoding.decode(encoding.text_of(record)).needs, option.field)


def each(options, *takers):
    cases = [(o, taker) for o in options for taker in takers if taker in o.takers]
    ids = [f"{taker} {option.spelling}" for option, taker in cases]
    return pytest.mark.parametrize("option, taker", cases, ids=ids)


def test_rows_name_real_fields_and_verbs_and_no_spelling_twice():
    fields = [option.field for option in STORED]
    assert len(set(fields)) == len(fields) and set(fields) <= set(Needs._fields)
    takers = task_options.LIMIT_OF_ALL
    assert {t for option in TASK_OPTIONS for t in option.takers} == {*takers}
    for taker in takers:
        spellings = [option.spelling for option in task_options.options_of(taker)]
        assert len(set(spellings)) == len(spellings), taker


@each(STORED, *REST)
def test_a_value_reaches_the_stored_task(option, taker):
    for word, value in samples(option):
        words = filter(None, [option.spelling, word])
        assert stored_value(option, taker, *words, *REST[taker]) == value


@each(STORED, "add_task")
def test_an_option_of_add_task_is_also_a_column_of_a_sheet(option, taker):
    word, value = samples(option)[-1]
    sheet = f"MEMORY,CORES,STORAGE,CONCURRENCY,COMMANDS,{option.name}\n"
    sheet += f"0,1,0,true,true,{word or 'true'}\n"
    assert stored_value(option, "add_tasks_from_str", sheet) == value


@each(STORED, "pool")
def test_a_keyword_of_the_pool_reaches_the_stored_task(option, taker, monkeypatch):
    monkeypatch.setattr(pool_options, "ask", lambda *words: "0")
    word, value = samples(option)[-1]
    keywords = {option.name.replace("-", "_"): word or True}
    words = pool_options.parse("", (), None, "", (), keywords).words()
    assert stored_value(option, "submit", *words, *REST["submit"]) == value


@each([option for option in TASK_OPTIONS if option.value is not None], *REST)
def test_a_wrong_value_is_refused_by_name_and_adds_nothing(option, taker):
    comrade = OfflineComrade()
    answer = comrade.ask(taker, option.spelling, "nonsense", *REST[taker])
    assert answer.code == 2 and not comrade.core.queue.records.live
    assert (option.called or option.spelling) in answer.err[0]


@pytest.mark.parametrize("verb", ["run", "map", "add", "add_task", "add_sweep"])
def test_help_lists_and_tab_offers_exactly_the_options_of_a_verb(verb):
    comrade, listed = OfflineComrade(), [o for o in TASK_OPTIONS if o.help]
    own = [option for option in listed if verb in option.takers]
    offered = comrade.ask("complete", "1", f"leoronic_{verb}", "-").lines
    assert set(offered) == {"--help", *(option.spelling for option in own)}
    first = "add_task" if verb in task_options.SEVEN_FIELDS else "run"
    text = "".join(comrade.ask(name, "--help").out.decode() for name in (verb, first))
    assert not [option.term for option in own if f"\n{option.term}  " not in text]


def test_only_options_that_change_the_outcome_are_in_a_named_pools_key(monkeypatch):
    monkeypatch.setattr(pool_options, "ask", lambda *words: "0")
    keywords = {"env": {"A": "1"}, "cores": 2, "priority": 5, "timeout": 9}
    options = pool_options.parse("name", (), None, "python3", (), keywords)
    assert options.outcome_words() == ["python3", "A=1"]
