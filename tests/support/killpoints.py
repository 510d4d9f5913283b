"""Starts a comrade that kills itself before or after a call; for tests alone.

    python3 tests/support/killpoints.py TRACE PLACE TIMES    PLACE '': it only traces

The comrade is the real one; functions of it are wrapped from here. At the TIMES-th
passing of PLACE it gets SIGKILL. TRACE gets a line for each passing, and at last
`killed at PLACE`. A place is `before` or `after` and a name of CALLS or, as `after
send: a grant`, what is sent: a kind of frame, or what its records tell.
"""

import json
import os
import signal
import socket
import sys
from functools import partial

TOP = os.path.abspath(__file__ + "/../../..")
CALLS = ("commit", "rename", "start", "end", "send", "answer")
# By the phase of a run: what a RECORDS frame tells of it.
TELLS = ("a grant", "a start", "a loss", "a return", "an end")


def told(kind, payload, known):
    """Give what a frame is about: its kind, and what its records tell.

    A leader may tell of a new task with its grant; `known` has those told before.
    """
    yield kind
    if kind == "RECORDS":
        for record in map(json.loads, json.loads(payload.decode("ascii"))["r"]):
            phases = [run[-2] for run in record.get("runs", {}).values()]
            if record["k"] not in known and not any(phases):
                yield "a new task"
            known.add(record["k"])
            yield from [TELLS[phase] for phase in phases]


class Killer:
    """Counts passings; ends the process at the one that was chosen."""

    def __init__(self, trace, place, times):
        self._trace = os.open(trace, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._place, self._left = place, times
        self._sealed = []  # what the next send is about
        self._known = set()  # keys of tasks that were told of

    def pass_by(self, *places):
        os.write(self._trace, "".join(place + "\n" for place in places).encode())
        if self._place in places:
            self._left -= 1
            if self._left == 0:
                os.write(self._trace, b"killed at %s\n" % self._place.encode())
                os.kill(os.getpid(), signal.SIGKILL)

    def around(self, name, call, *args):
        self.pass_by("before " + name)
        result = call(*args)
        self.pass_by("after " + name)
        return result

    def seal(self, call, codec, kind, payload):
        self._sealed += told(kind, payload, self._known)
        return call(codec, kind, payload)

    def send(self, call, sock, data, *flags):
        """An answer to a utility begins with a letter, a frame with its length."""
        if not self._sealed:
            if bytes(data[:2]) in (b"L ", b"E ", b"P ", b"O ", b"X "):
                return int(self.around("answer", call, sock, data, *flags))
            return int(call(sock, data, *flags))
        what = ["", *(": " + each for each in sorted(set(self._sealed)))]
        self.pass_by(*("before send" + each for each in what))
        sent = call(sock, data, *flags)
        self._sealed = []
        self.pass_by(*("after send" + each for each in what))
        return int(sent)


def wrap(owner, name, around):
    """Have a function called by way of another one."""
    call = getattr(owner, name)
    setattr(owner, name, lambda *args: around(call, *args))


def main(trace, place, times):
    """Be a comrade with a killer in it."""
    sys.path.insert(0, TOP)
    import comrade
    import net
    import sandbox
    from node.state.writer import DatabaseWriter
    from roles.machine import Machine

    killer = Killer(trace, place, int(times))
    wrap(DatabaseWriter, "_commit", partial(killer.around, "commit"))
    wrap(os, "rename", partial(killer.around, "rename"))
    wrap(sandbox.Sandbox, "start", partial(killer.around, "start"))
    wrap(Machine, "on_run_ended", partial(killer.around, "end"))
    wrap(net.Codec, "seal", killer.seal)
    wrap(socket.socket, "send", killer.send)
    return comrade.main([])


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
