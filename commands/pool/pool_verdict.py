"""Gives a pool the node's verdict on a call that lacked something (verdicts.py)."""

from __future__ import annotations

import json

from cluster.scheduling.jobs.verdicts import CallCase, verdict_on_call
from commands.port.call import Call
from commands.port.errors import invalid_argument
from records.ended import Lack


async def pool_verdict(call: Call) -> None:
    """leoronic_pool_verdict CASE: answer a CallCase with a CallDecision, in JSON."""
    _, (text,) = call.parse(1, 1)
    try:
        fields = json.loads(text)
        decision = verdict_on_call(CallCase(**{**fields, "lack": Lack[fields["lack"]]}))
    except (KeyError, TypeError, ValueError):
        raise invalid_argument("CASE", text, "Update this node") from None
    call.put("L", json.dumps(decision._asdict()))
