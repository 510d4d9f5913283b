"""--at TIME: turning it into the delay that the comrades count down."""

from __future__ import annotations

import time

from commands.inputs.caller_clock import REMEDY, seconds_until
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import invalid_argument, parse_argument
from records.needs import StartTime
from records.units import format_duration, parse_duration

TEXT_CHARS_MAX = 40


async def read_start_time(call: Call, text: str) -> StartTime:
    """Return what --at means, and tell the user. Raises UsageError."""
    text = text.strip()
    if len(text) > TEXT_CHARS_MAX:
        raise invalid_argument("--at", text, REMEDY)
    if text.startswith("+"):
        delay_s = parse_argument("--at", text, lambda t: parse_duration(t[1:]), REMEDY)
    else:
        zone = await call.caller.variable("TZ") if call.caller.can_ask else None
        request = {"text": text, "zone": zone}
        delay_s = await remote_work.run_on(call, call.ghost, seconds_until, request)
        if delay_s > 0:
            call.err(f"{text} is in {format_duration(delay_s)}")
        else:
            call.err(f"{text} was {format_duration(-delay_s)} ago, so nothing is held")
    me = call.core.me
    delay_s = max(delay_s, 0.0)
    due = call.core.now + delay_s
    wall = time.time() + delay_s
    return StartTime(text, delay_s, me.writer, due, me.node_id, wall)
