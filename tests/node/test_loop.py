"""The event loop's threads and timers."""

import socket
import threading

from node.loop import NO_NEWS, Loop, clock


def test_a_thread_runs_jobs_in_order_and_returns_results_in_the_loop():
    loop, calls = Loop(clock, print), []
    thread = loop.thread()
    thread.do(lambda: 1 // 0, lambda result, error: calls.append(type(error)))
    thread.do(lambda: 2, lambda result, error: calls.append((result, error)))
    assert calls == []
    deadline = clock() + 10
    while len(calls) < 2 and clock() < deadline:
        loop.turn()
    assert calls == [ZeroDivisionError, (2, None)]
    thread.close(10)


def test_a_job_waits_for_no_other_and_starts_once_a_thread_can_be_created(monkeypatch):
    loop, release = Loop(clock, print), threading.Event()
    loop.in_thread(release.wait)
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", threading.Lock().release)  # it raises
        answer = loop.in_thread(loop.wait, lambda then: then(7))
    while not answer.is_done:
        loop.turn()
    assert answer.result() == 7
    release.set()


def test_a_spare_thread_is_used_again_and_then_ends_and_leaves_no_timer():
    loop, threads = Loop(lambda: None, print), []
    for _ in range(2):
        answer = loop.in_thread(threading.current_thread)
        while not answer.is_done:
            loop.turn()
        threads.append(answer.result())
        loop.timers = dict.fromkeys(loop.timers, clock() + 3600)
    assert threads[0] is threads[1]
    loop.timers = dict.fromkeys(loop.timers, 0.0)
    loop.turn(0.0)
    threads[0].join(60)
    assert not threads[0].is_alive() and not loop.timers


def test_a_timer_fires_once_and_can_be_moved_and_cancelled():
    loop, calls = Loop(lambda: None, print), []
    early, late, never = (lambda: calls.append(1)), (lambda: calls.append(2)), print
    loop.timers = {late: 0.0, early: 0.0, never: 0.0}
    loop.timers[late] = clock() + 0.01
    del loop.timers[never]
    loop.turn(0.0)
    assert calls == [1] and list(loop.timers) == [late]
    loop.turn(), loop.turn(0.0)
    assert calls == [1, 2] and not loop.timers


def test_only_news_or_the_deadline_ends_a_turn():
    loop, taken = Loop(lambda: None, print), []
    ours, theirs = socket.socketpair()

    def on_readable():
        taken.append(ours.recv(1))
        return None if taken[-1] == b"!" else NO_NEWS

    with ours, theirs:
        loop.watch(ours.fileno(), on_readable)
        theirs.send(b"abc!def")
        loop.turn()
        assert b"".join(taken) == b"abc!"
        loop.turn(0.0)
        assert b"".join(taken) == b"abc!d"
