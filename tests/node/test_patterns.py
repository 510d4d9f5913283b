"""Slow regular expressions never keep the event loop for long."""

import re
import time

import pytest

import conditions
from node import patterns


def test_searches_stop_for_this_turn_once_they_have_used_its_time():
    searcher, timeouts = patterns.Searcher(), 0
    with pytest.raises(BlockingIOError):
        while timeouts < 10:
            with pytest.raises(TimeoutError):
                searcher.search("(x|xx)+$", "x" * 80 + "y")
            timeouts += 1
    searcher.begin_turn()
    assert searcher.search("b$", "ab") and not searcher.search("a$", "ab")


def test_a_regex_that_is_slow_to_compile_is_refused_or_compiled_once(monkeypatch):
    slow = "(?i)" + "[\\0-\\uffff]" * 20000
    with pytest.raises(conditions.WrongCondition, match="takes too long"):
        with patterns.time_limit():
            conditions.parse("queue:all_with_cmd_done " + slow)
    monkeypatch.setattr(patterns, "COMPILE_S", 0.01)
    assert patterns.search(slow, "a")  # from a peer: undecided
    monkeypatch.setattr(re, "compile", None)
    is_match = patterns.search(slow, "b")
    monkeypatch.undo()
    assert is_match


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_limit_holds_even_if_a_finalizer_swallows_its_first_alarm():
    def spin(seconds):
        until = time.process_time() + seconds
        while time.process_time() < until:
            pass

    class Garbage:
        def __del__(self):
            spin(5)

    with pytest.raises(TimeoutError), patterns.time_limit(0.05):
        Garbage()
        spin(5)
