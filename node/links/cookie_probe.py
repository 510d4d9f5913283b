"""Finding out whether the comrades within reach have a cookie, before a node starts.

It begins an ordinary handshake, and hangs up once the comrade has listed the
fingerprints that it accepts. That proves nothing, but a link will. Everything blocks.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import Sequence

from node import wire
from node.config.node_settings import Settings, is_unicast
from node.links import beacons, peers

ANSWER_S = 2.0


def comrades_nearby(config: Settings) -> list[str]:
    """Return the addresses of the comrades that answer a broadcast, if that is on."""
    may_ask = config.discovery and beacons.networks()
    return beacons.find_cluster(config.port) if may_ask else []


def refusers(config: Settings, cookie: bytes, named: Sequence[str]) -> list[str]:
    """Return the comrades that have another cookie, unless one has this cookie."""
    addresses = comrades_nearby(config)
    for name in named:
        with suppress(OSError):
            addresses += [name] if is_unicast(name) else peers.resolve(name)
    refusing = []
    for address in dict.fromkeys(addresses):
        try:
            _ask(config, cookie, address)
        except wire.Closed as closed:
            if closed.end is wire.LinkEnd.WRONG_COOKIE:
                refusing.append(address)
        except OSError:
            continue
        else:
            return []
    return refusing


def _ask(config: Settings, cookie: bytes, address: str) -> None:
    """Return if a comrade accepts a cookie; otherwise raise Closed or OSError."""
    me = wire.PeerHello(os.urandom(8).hex(), os.urandom(8).hex())
    codec = wire.Codec(cookie, me, is_client=True)
    own = config.address, 0
    with socket.create_connection((address, config.port), ANSWER_S, own) as sock:
        sock.sendall(codec.out)
        codec.out = b""
        while not codec.out:  # The next message would be our proof.
            data = sock.recv(codec.needs)
            if not data:
                raise wire.Closed(wire.LinkEnd.EOF)
            codec.feed(data)
