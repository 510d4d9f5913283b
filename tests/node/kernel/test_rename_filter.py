"""The thread that answers a task's held calls must not end its batch needlessly."""

import threading

from node.kernel import rename_filter
from node.kernel.rename_filter import Renamer


def test_an_answer_that_is_just_being_finished_is_no_news(monkeypatch):
    monkeypatch.setattr(Renamer, "_listen", lambda self: None)
    monkeypatch.setattr(Renamer, "_serve", lambda self: None)
    renamer = Renamer()
    renamer._busy.acquire()
    assert renamer.has_news  # The thread is stuck.
    monkeypatch.setattr(rename_filter, "SETTLE_S", 60)
    threading.Timer(0.1, renamer._busy.release).start()
    assert not renamer.has_news
