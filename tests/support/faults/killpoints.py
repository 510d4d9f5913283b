"""Start a real comrade that kills itself before or after a chosen call.

    python3 tests/support/faults/killpoints.py TRACE PLACE TIMES

This script wraps some of the comrade's functions. When the comrade reaches PLACE for
the TIMES-th time, it gets SIGKILL; with an empty PLACE it is only traced. The file
TRACE gets a line for each place that is reached, and finally `killed at PLACE`.

A place is `before` or `after` and a name from CALLS. `send` may be followed by a kind
of frame or by a topic of its records, as in `after send: a grant`.
"""

import json
import os
import signal
import socket
import sys
from functools import partial

TOP = os.path.abspath(__file__ + "/../../../..")
CALLS = ("commit", "rename", "start", "end", "send", "answer")
# The topic of a record, by the phase of its run.
PHASE_TOPICS = ("a grant", "a start", "a loss", "a return", "an end")


def topics_of(kind, payload, known):
    """Yield the topics of a frame: its kind, and those of its records.

    A leader may send a new task together with its grant. `known` has the keys of the
    tasks that were sent before.
    """
    yield kind
    if kind == "RECORDS":
        for record in map(json.loads, json.loads(payload.decode("ascii"))["r"]):
            phases = [run[-2] for run in record.get("runs", {}).values()]
            if record["k"] not in known and not any(phases):
                yield "a new task"
            known.add(record["k"])
            yield from [PHASE_TOPICS[phase] for phase in phases]


class Killer:
    """Traces the places that are reached, and kills the process at the chosen one."""

    def __init__(self, trace, place, times):
        self._trace = os.open(trace, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        self._place, self._left = place, times
        self._sealed = []  # the topics of the next send
        self._known = set()  # the keys of the tasks that were sent

    def reach(self, *places):
        os.write(self._trace, "".join(place + "\n" for place in places).encode())
        if self._place in places:
            self._left -= 1
            if self._left == 0:
                os.write(self._trace, b"killed at %s\n" % self._place.encode())
                os.kill(os.getpid(), signal.SIGKILL)

    def around(self, name, call, *args):
        self.reach("before " + name)
        result = call(*args)
        self.reach("after " + name)
        return result

    def seal(self, call, codec, kind, payload, *rest):
        self._sealed += topics_of(kind, payload, self._known)
        return call(codec, kind, payload, *rest)

    def send(self, call, sock, data, *flags):
        """An answer to a utility begins with a letter, a frame with its length."""
        if not self._sealed:
            if bytes(data[:2]) in (b"L ", b"E ", b"P ", b"O ", b"X "):
                return int(self.around("answer", call, sock, data, *flags))
            return int(call(sock, data, *flags))
        what = ["", *(": " + each for each in sorted(set(self._sealed)))]
        self.reach(*("before send" + each for each in what))
        sent = call(sock, data, *flags)
        self._sealed = []
        self.reach(*("after send" + each for each in what))
        return int(sent)


def wrap(owner, name, around):
    """Replace a function by one that calls `around` with it and its arguments."""
    call = getattr(owner, name)
    setattr(owner, name, lambda *args: around(call, *args))


def main(trace, place, times):
    """Run a comrade whose functions are wrapped by a Killer."""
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
