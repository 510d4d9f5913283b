"""leoronic_clean: which tasks it removes from the queue, and which it keeps."""

import pytest

from tests.support.fakes.offline_comrade import with_each_state


@pytest.fixture
def mixed():
    return with_each_state()


def test_finished_tasks_are_removed_unless_another_task_waits_for_them(mixed):
    mixed.add(CONDITIONS="queue:after t-failed", ID="next")
    answer = mixed.ask("clean")
    assert answer.code == 1 and "t-failed was kept" in answer.err[0]
    assert mixed.states() == ["failed", "running", "waiting", "waiting"]
    assert "t-running has not finished" in mixed.ask("clean", "t-running").err[0]
    assert "t-done has finished and was removed" in mixed.ask("why", "t-done").err[0]
    mixed.ask("del_task", "next")
    assert mixed.ask("clean") == (0, b"", [], [])
    assert mixed.states() == ["running", "waiting"]
