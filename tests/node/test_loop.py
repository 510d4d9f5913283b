"""A loop's threads and limits; the log, on good disks and on bad ones."""

import os
import threading
import time

import pytest

from node.log import LOG_BYTES_MAX, LOG_CHARS_MAX, LOG_LINES_MAX, LogFile, open_log
from node.loop import Loop, clock
from node.patterns import SEARCH_S, search
from node.terminal import say
from tests.support.helpers import cpu_s


def test_a_thread_does_jobs_in_order_and_answers_in_the_loop():
    turning, told = Loop(clock, print), []
    thread = turning.thread()
    thread.do(lambda: 1 // 0, lambda result, error: told.append(type(error)))
    thread.do(lambda: 2, lambda result, error: told.append((result, error)))
    assert told == []
    until = clock() + 10
    while len(told) < 2 and clock() < until:
        turning.turn()
    assert told == [ZeroDivisionError, (2, None)]
    thread.close(10)


def test_a_job_aside_waits_for_no_other_and_starts_once_there_is_a_process(monkeypatch):
    turning, hangs = Loop(clock, print), threading.Event()
    turning.in_thread(hangs.wait)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", threading.Lock().release)  # it raises
        answer = turning.in_thread(turning.wait, lambda then: then(7))
    while not answer.is_done:
        turning.turn()
    assert answer.result() == 7
    hangs.set()


def test_a_timer_calls_once_and_can_be_moved_and_cancelled():
    turning, told = Loop(lambda: None, print), []
    early, late, never = (lambda: told.append(1)), (lambda: told.append(2)), print
    turning.timers = {late: 0.0, early: 0.0, never: 0.0}
    turning.timers[late] = clock() + 0.01
    del turning.timers[never]
    turning.turn(0.0)
    assert told == [1] and list(turning.timers) == [late]
    turning.turn(), turning.turn(0.0)
    assert told == [1, 2] and not turning.timers


def test_a_regex_has_a_limit_of_our_time_not_of_the_machines():
    assert search("^a.c$", "abc") and not search("^b", "abc")
    assert search("(", "abc")  # a peer's, undecided

    def slow_search():
        with pytest.raises(TimeoutError):
            search("(a|a)*c", "a" * 40)

    assert cpu_s(slow_search) < SEARCH_S + 0.05


def test_the_log_has_a_dated_harmless_line_of_bounded_length_for_each_text(
    tmp_path, capsys
):
    text = "a name\x1b[2J\r\x07\x9b\u202e of\ttwo\nlines \u00e9"
    told = "a name\\x1b[2J\\r\\x07\\x9b\\u202e of\\ttwo\nlines \u00e9\n"
    say(text)
    assert capsys.readouterr().err == "leoronic: " + told
    log = LogFile(str(tmp_path / "log"))
    log.write(text)
    log.write("x" * 1000000)  # by a peer
    log.close(10)
    lines = (tmp_path / "log").read_text("utf-8").splitlines(True)
    assert time.strptime(lines[0][:19], "%Y-%m-%d %H:%M:%S")
    assert "".join(lines[:2])[20:] == told
    assert len(lines[2]) < LOG_CHARS_MAX + 30


def test_a_long_log_begins_anew_beside_what_it_was(tmp_path):
    path = tmp_path / "log"
    log = LogFile(str(path))
    path.write_bytes(b"x" * LOG_BYTES_MAX)
    for text in ("last", "new"):
        log.write(text)
    log.close(10)
    assert path.read_text()[20:] == "new\n"
    assert (tmp_path / "log.old").read_bytes().endswith(b" last\n")
    with open(open_log(str(path)), "ab", 0) as stderr:  # of --background
        path.write_bytes(b"x" * LOG_BYTES_MAX)
        log = LogFile(str(path))
        log.write("last")
        log.close(10)
        stderr.write(b"a task's")
    assert path.read_text() == "a task's"


def test_a_disk_that_hangs_or_isnt_there_holds_up_nobody(tmp_path):
    os.mkfifo(str(tmp_path / "log"))  # to open it takes until somebody reads
    for path in (tmp_path / "no" / "log", tmp_path / "log"):
        log = LogFile(str(path))
        for i in range(2 * LOG_LINES_MAX):
            log.write("line %d" % i)
        log.close(0.1)
    with open(str(path)) as file:
        assert file.readline().endswith(" line 0\n")
