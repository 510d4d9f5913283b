"""`leoronic leave`: undo `join`.

On each machine, leave_remote.py names its nodes and waits. This machine's comrade takes
over from them (commands/machines/leaving.py). The other half then stops them, and waits
again until the cluster has forgotten them. Only their state says who they were, so it
goes last: after an interruption, either `leave` or `join` finds the same nodes.
"""

from __future__ import annotations

import json
import time
from typing import Sequence, cast

from commands.machines.identity import NodeIdentity
from commands.port.errors import Refused, UsageError
from commands.setup import client, leave_remote, visits
from commands.setup.leave_remote import GO, LEFT, READY, STOPPED, LeaveReport
from node.terminal import say, show

USAGE = "leoronic_leave [USER@]HOST... [-- SSH_OPTION...], or --forget NODE..."
NOTICED_S = 20.0  # until this node has noticed that another has stopped
POLL_S = 0.2


def leave(arguments: Sequence[str]) -> int:
    """leoronic_leave [--forget] [USER@]HOST... [-- SSH_OPTION...]: remove
    machines over ssh.

    Takes over each machine's tasks, outputs and results, stops its node, and
    removes its start at boot, the program, the cookie and its state. The files
    in its working directory stay. A machine that has the only copy of anything
    is left as it is; the exit code is then 1.

    --forget   only stop listing a node that is lost for good. Give its name or
               address. It keeps the cookie; see: leoronic_help new_cookie
    """
    request = visits.parse(arguments, ["forget"], USAGE)
    if request.has("--forget") and request.ssh_options:
        raise UsageError("--forget uses no ssh, so it takes no words after --")
    archive = b""
    code = 0
    if not request.has("--forget"):
        invitation, cookie = visits.invite()
        plan = {"cookie": leave_remote.fingerprint(cookie)}
        archive = visits.pack(invitation, plan, {})
    for host in request.hosts:
        try:
            if archive:
                _remove(request, host, archive)
            else:
                client.ask("forget", host)
                show(f"{host}: forgotten\n")
        except Refused as error:
            say(f"{host} has not left: {error}" if archive else str(error))
            code = error.code
    return code


def _remove(request: visits.HostRequest, host: str, archive: bytes) -> None:
    with visits.visiting(request, host, "--leave-here", archive) as visit:
        nodes = cast("list[NodeIdentity]", json.loads(visit.answer(READY)))
        visit.progress.step = "taking over its tasks and results"
        client.ask("take_over", *(node["id"] for node in nodes))
        visit.session.send(f"\n{GO}\n".encode())
        visit.answer(STOPPED)
        visit.progress.step = "telling the other machines"
        problems = [_forget(node) for node in nodes]
        visit.session.send(f"\n{GO}\n".encode())
        report = LeaveReport(*json.loads(visit.answer(LEFT)))
    for problem in filter(None, problems):
        say(problem)
    show(f"{host}: {'has left' if report.has_removed else 'has nothing to remove'}\n")
    for note in report.notes:
        say(f"on {host}, {note}")


def _forget(node: NodeIdentity) -> str:
    """Have the cluster forget a stopped node. Return a message if that fails."""
    deadline = time.monotonic() + NOTICED_S
    while True:
        try:
            client.ask("forget", node["id"])
            return ""
        except Refused as error:
            if time.monotonic() > deadline:
                return f"{node['name']} is still listed: {error}"
        time.sleep(POLL_S)


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(leave, arguments)
