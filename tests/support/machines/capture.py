"""Records all IPv4 packets of a network namespace, as an eavesdropper would."""

import socket
import struct
from collections import defaultdict
from contextlib import suppress

from node import wire

EVERY_PROTOCOL, IPV4 = 3, 0x0800
SO_RCVBUFFORCE, SOL_PACKET, PACKET_STATISTICS = 33, 263, 6
CHACHA20 = b"\x13\x03"


class Capture:
    """A recording of the calling thread's namespace. It needs root."""

    def __init__(self):
        kind = socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(EVERY_PROTOCOL)
        self._sock = socket.socket(*kind)
        self._sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 500 << 20)
        self._sock.setblocking(False)

    def stop(self):
        """Return what was sent, by (source, its port, target, its port).

        TCP is put back in order. For other protocols the ports are 0.
        """
        pieces = defaultdict(dict)
        with self._sock, suppress(BlockingIOError):
            counts = self._sock.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8)
            assert struct.unpack("II", counts)[1] == 0, "packets were dropped"
            while True:
                packet, (_, protocol, *_) = self._sock.recvfrom(1 << 17)
                if protocol == IPV4:
                    _add(pieces, packet)
        return {ends: _joined(each) for ends, each in pieces.items()}


def _add(pieces, packet):
    source, target = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
    body = packet[(packet[0] & 15) * 4 :]
    if packet[9] != socket.IPPROTO_TCP:
        flow = pieces[source, 0, target, 0]
        flow[sum(map(len, flow.values()))] = body
        return
    source_port, target_port, number = struct.unpack_from("!HHI", body)
    data = body[(body[12] >> 4) * 4 :]
    if data:
        flow = pieces[source, source_port, target, target_port]
        flow.setdefault(number, data)


def _joined(pieces):
    first, whole = next(iter(pieces)), bytearray()
    for at, data in sorted(((n - first) % 2**32, d) for n, d in pieces.items()):
        whole[at : at + len(data)] = data
    return bytes(whole)


def first_cipher(sent):
    """Return the cipher that a link's client prefers, or that its server chooses."""
    after_client = wire.HELLO.size + wire.FINGERPRINT_BYTES + wire.PROOF_BYTES
    after_server = wire.HELLO.size + wire.ACCEPTED_BYTES + wire.PROOF_BYTES
    for start, kind, list_head in ((after_client, 1, 2), (after_server, 2, 0)):
        record = sent[start + 2 :]
        if record[:2] == b"\x16\x03" and record[5] == kind:
            at = 44 + record[43] + list_head  # after the random and the session id
            return record[at : at + 2]
    return b""
