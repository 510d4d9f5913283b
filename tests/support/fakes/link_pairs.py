"""The codecs at both ends of a link, and an event loop that the test drives."""

import ssl

from node import loop
from node.tls import tls_session
from node.wire import Closed, Codec, PeerHello
from tests.support.helpers import COOKIE

SECRET = COOKIE.strip().encode("ascii")
PASSPHRASE = b"correct horse battery staple"
PROOF_MESSAGES = 4  # The three flights of TLS follow.
ALICE = PeerHello("00000000000000aa", "aaaaaaaaaaaaaaaa")
BOB = PeerHello("00000000000000bb", "bbbbbbbbbbbbbbbb")


class Pair:
    """Two codecs after a handshake, each message of which passed through `change`."""

    def __init__(self, client, server, change=bytes, count=PROOF_MESSAGES + 3):
        self.ends, self.messages, self.closed = (client, server), [], {}
        for n in (number % 2 for number in range(count)):
            one, other = self.ends[n], self.ends[1 - n]
            message, one.out = one.out, b""
            self.messages.append(message)
            try:
                for byte in change(message) if 1 - n not in self.closed else b"":
                    other.feed(bytes([byte]))
            except Closed as closed:
                (self.closed[1 - n],) = closed.args


def client(cookie=SECRET, me=ALICE):
    return Codec(cookie, me, True)


def server(cookie=SECRET, me=BOB):
    return Codec(cookie, me, False)


def weakened(monkeypatch, how, is_client):
    """Have the clients or the servers of this process try a TLS that is not ours."""
    real = tls_session.context_of.__wrapped__

    def context_of(private_key, for_client):
        if for_client != is_client:
            return real(private_key, for_client)
        if how == "no certificate":
            context = ssl.SSLContext(real(private_key, for_client).protocol)
            context.check_hostname = False
        else:
            context = real(private_key if how == "TLS 1.2" else bytes(32), for_client)
        context.verify_mode = ssl.CERT_NONE
        if how == "TLS 1.2":
            context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
        return context

    monkeypatch.setattr(tls_session, "context_of", context_of)


class Loop(loop.Loop):
    """A loop whose callbacks' errors propagate. By default the test sets its clock."""

    def __init__(self, clock=None):
        super().__init__(lambda: None, print)
        self.now, self.clock = 1000.0, clock or (lambda: self.now)

    def call(self, function):
        self.is_busy = True
        function()

    def turn(self):
        """Run the callbacks that are ready, and return whether there were any."""
        self.is_busy = False
        super().turn(self.clock() + 0.001)
        return self.is_busy
