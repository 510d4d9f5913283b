"""How commands find tasks by an id, a prefix or a name."""

import pytest

from records.checks import canonical
from tests.support.fakes.offline_comrade import OfflineComrade


@pytest.fixture
def comrade():
    return OfflineComrade(cores=1)


@pytest.mark.parametrize("verb", ["del_task", "get_output", "wait", "why", "retry"])
def test_an_unknown_or_ambiguous_id_is_reported_and_a_whole_one_is_found(comrade, verb):
    for name in ("ab", "ab1", "ab2"):
        comrade.add(CONDITIONS="worker:tag x", ID=name)
    for text, code, what in (
        ("no\x1b", 1, "there is no task no\\x1b. See: leoronic_get_queue"),
        ("a", 1, "a may mean ab, ab1, ab2. Type more of the id"),
        ("-x", 2, "option -x not recognized"),
    ):
        answer = comrade.ask(verb, text)
        assert answer.code == code and what in answer.err[0] and not answer.out
    assert comrade.states() == ["waiting"] * 3
    assert "ab is waiting" in comrade.ask("why", "ab").lines[0]
    assert "ab2 is waiting" in comrade.ask("why", "last").lines[0]


def test_a_name_means_the_tasks_last_added_under_it(comrade):
    for key, label in ((1, "map/1-"), (2, "map/2-"), (3, "map/2-")):
        task = {"k": f"{key}-" + "b" * 16, "o": key, "c": "x"}
        text = canonical(dict(task, label=label + "b" * 16))
        comrade.core.queue.merge([text])
    assert comrade.ask("del_task", "map").code == 0
    assert comrade.states()[1:] == ["deleted", "deleted"] != comrade.states()[:2]
