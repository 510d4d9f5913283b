"""Links between two ghosts, over real sockets on loopback."""

import socket
from contextlib import closing

import pytest

import net
from node.futures import spawn
from node.links import ghost_links
from node.links.streams import Streams
from node.loop import Loop
from tests.support.helpers import COOKIE

ADDRESS = "127.0.0.1"
DATA = bytes(range(256)) * 4096


class Ghost:
    """A ghost whose ordinary streams lead straight to the other ghost."""

    def __init__(self, loop, name, cookie):
        self.name, self.other = name * 16, None
        self.streams = Streams(self.name, loop, {}, self)
        self.streams.handlers.update(
            content=self.serve, chunks=self.serve, secret=self.serve
        )
        self.direct_links = ghost_links.DirectLinks(
            self.streams,
            net.PeerHello(self.name, self.name),
            lambda me, is_client: net.Codec(cookie, me, is_client),
            ADDRESS,
            lambda: ADDRESS,
        )

    async def serve(self, stream):
        stream.end(DATA)

    def way_to(self, node):
        return "" if node == self.name else "other"

    def send(self, peer, kind, fields):
        streams = self.other.streams
        streams.loop.call_soon(lambda: streams.on_frame("other", kind, fields))


def play(scenario, other_cookie=COOKIE):
    """Run a coroutine function with two ghosts, and return its result."""
    loop, results = Loop(lambda: None, pytest.fail), []
    a, b = (
        Ghost(loop, name, cookie.strip().encode())
        for name, cookie in (("a", COOKIE), ("b", other_cookie))
    )
    a.other, b.other = b, a

    async def run():
        try:
            results.append(await scenario(a, b))
        except OSError as error:
            results.append(error)
        loop.is_over = True

    spawn(run())
    loop.run()
    return results[0]


def is_open(port):
    with socket.socket() as sock:
        return sock.connect_ex((ADDRESS, port)) == 0


def test_a_direct_link_carries_contents_and_nothing_else():
    async def scenario(a, b):
        with closing(await a.direct_links.open(b.name)) as link:
            a.other = b.other = None  # Nothing may take the ordinary route now.
            data = await link.streams.open(b.name, "content", 30).read_all()
            other = link.streams.open(b.name, "secret", 30)
            return data, await other.read(), other.error

    assert play(scenario) == (DATA, b"", "'secret'")


@pytest.mark.medium
def test_a_ghost_with_another_cookie_gets_no_link():
    async def scenario(a, b):
        await a.direct_links.open(b.name)

    assert "no direct link" in str(play(scenario, other_cookie="x" * 40))


def test_an_unused_port_closes_even_if_a_stranger_is_connected(monkeypatch):
    async def scenario(a, b):
        port = (await a.streams.ask(b.name, "detour", 30))["port"]
        with socket.create_connection((ADDRESS, port)) as stranger:
            await a.streams.loop.sleep(2 * ghost_links.OPEN_S)
            return is_open(port), stranger.recv(1)

    monkeypatch.setattr(ghost_links, "OPEN_S", 0.5)
    assert play(scenario) == (False, b"")


def test_a_link_serves_further_requests_until_it_is_idle(monkeypatch):
    async def scenario(a, b):
        first, second = [await a.streams.shortest_to(b.name) for _ in range(2)]
        while first is not a.streams and first.way_to(b.name)[0]:
            await a.streams.loop.sleep(0.01)
        third = await a.streams.shortest_to(b.name)
        a.other = b.other = None
        data = await third.open(b.name, "chunks", 30).read_all()
        return first is second, third is first, data

    monkeypatch.setattr(ghost_links, "IDLE_S", 0.1)
    monkeypatch.setattr(ghost_links, "HEARTBEAT_S", 0.02)
    assert play(scenario) == (True, False, DATA)


@pytest.mark.medium
def test_without_a_link_the_ordinary_streams_are_used_and_nobody_dials_again():
    async def scenario(a, b):
        first = await a.streams.shortest_to(b.name)
        a.other = b.other = None
        return first is await a.streams.shortest_to(b.name) is a.streams

    assert play(scenario, other_cookie="x" * 40) is True
