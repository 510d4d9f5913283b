"""Coroutines wait for futures and events, and can be cancelled at any wait."""

import pytest

from node.futures import Cancelled, Event, LoopFuture, from_callback, spawn


def test_a_coroutine_receives_results_and_errors_in_the_call_that_supplies_them():
    first, second, seen = LoopFuture(), LoopFuture(), []

    async def work():
        seen.append(await first)
        with pytest.raises(OSError):
            await second
        seen.append(await from_callback(lambda reply: reply("at once")))

    activity = spawn(work())
    first.resolve(1)
    first.resolve(2)
    assert seen == [1] and not activity.is_done
    second.fail(OSError())
    assert seen == [1, "at once"] and activity.is_done


def test_an_abandoned_future_does_not_resume_the_coroutine():
    abandoned, later, seen = LoopFuture(), LoopFuture(), []

    async def work():
        try:
            await abandoned
        except ValueError:
            seen.append(await later)

    spawn(work()).cancel(ValueError())
    abandoned.resolve("stale")
    assert seen == []
    later.resolve("fresh")
    assert seen == ["fresh"]


def test_a_coroutine_that_cancels_itself_ends_at_its_next_wait():
    started, seen = LoopFuture(), []

    async def work():
        await started
        activity.cancel()
        seen.append("still running")
        try:
            await LoopFuture()
        except Cancelled:
            seen.append("cancelled")
            raise

    activity = spawn(work())
    started.settle()
    assert seen == ["still running", "cancelled"] and activity.is_done


def test_an_event_wakes_each_waiter_once_and_leaves_no_timer():
    timers, seen = {}, []
    event = Event(timers)

    async def work(name):
        await event.wait(5.0)
        seen.append(name)

    spawn(work("a")), spawn(work("b")).cancel(), spawn(work("c"))
    event.set()
    event.set()
    assert seen == ["a", "c"] and not timers
    spawn(work("late"))
    (expire,) = timers
    expire()
    assert seen[-1] == "late" and not timers
