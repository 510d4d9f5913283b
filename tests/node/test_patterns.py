"""Slow regular expressions never block the event loop for long."""

import gc
import re
import time

import pytest

import conditions
from node import patterns
from tests.support.helpers import cpu_s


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
    assert patterns.search(slow, "a")  # From a peer, it counts as a match.
    monkeypatch.setattr(re, "compile", None)
    is_match = patterns.search(slow, "b")
    monkeypatch.undo()
    assert is_match


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_a_limit_holds_even_if_a_finalizer_swallows_its_first_alarm():
    def spin(seconds):
        deadline = time.process_time() + seconds
        while time.process_time() < deadline:
            pass

    class Garbage:
        def __del__(self):
            spin(5)

    with pytest.raises(TimeoutError), patterns.time_limit(0.05):
        Garbage()
        spin(5)


def test_a_search_is_limited_by_processor_time():
    assert patterns.search("^a.c$", "abc") and not patterns.search("^b", "abc")
    assert patterns.search(
        "(", "abc"
    )  # An invalid regex from a peer counts as a match.

    def slow_search():
        with pytest.raises(TimeoutError):
            patterns.search("(a|a)*c", "a" * 40)

    assert cpu_s(slow_search) < patterns.SEARCH_S + 0.05


def test_collecting_garbage_does_not_use_up_a_limit():
    collections = []
    gc.callbacks.append(lambda phase, facts: collections.append(phase))
    try:
        with patterns.time_limit(60):
            collections.clear()
            lists = [[] for _ in range(100000)]
            assert lists and not collections
    finally:
        gc.callbacks.pop()
    assert gc.isenabled()
