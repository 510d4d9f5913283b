"""The codecs at both ends of a link, and an event loop that the test drives."""

from node import loop
from node.wire import Closed, Codec, PeerHello
from tests.support.helpers import COOKIE

SECRET = COOKIE.strip().encode("ascii")
ALICE = PeerHello("00000000000000aa", "aaaaaaaaaaaaaaaa")
BOB = PeerHello("00000000000000bb", "bbbbbbbbbbbbbbbb")


class Pair:
    """Two codecs after a handshake, each message of which passed through `change`.

    The first four messages are the proof, and the other three the flights of TLS.
    """

    def __init__(self, client, server, change=bytes):
        self.ends, self.messages, self.closed = (client, server), [], {}
        for n in (0, 1, 0, 1, 0, 1, 0):
            one, other = self.ends[n], self.ends[1 - n]
            message, one.out = one.out, b""
            self.messages.append(message)
            try:
                for byte in change(message) if 1 - n not in self.closed else b"":
                    assert not other.is_up
                    other.feed(bytes([byte]))
            except Closed as closed:
                (self.closed[1 - n],) = closed.args


def client(cookie=SECRET, me=ALICE):
    return Codec(cookie, me, True)


def server(cookie=SECRET, me=BOB):
    return Codec(cookie, me, False)


class Loop(loop.Loop):
    """A loop whose callbacks' errors propagate. By default the test sets its clock."""

    def __init__(self, clock=None):
        super().__init__(lambda: None, print)
        self.now, self.clock = 1000.0, clock or (lambda: self.now)

    def _call(self, function):
        self.is_busy = True
        function()

    def turn(self):
        """Run the callbacks that are ready, and return whether there were any."""
        self.is_busy = False
        super().turn(self.clock() + 0.001)
        return self.is_busy
