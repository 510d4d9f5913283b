"""A TCP proxy that delays, damages and cuts the connections between two machines.

    python3 faulty_link.py LISTEN TARGET PORT '{"delay_s": 0.1, "cut_bytes": 30000}'

delay_s        Each piece is forwarded after this delay.
damage_bytes   On average, one bit is flipped in this many bytes.
cut_bytes      A connection is cut after a random number of bytes, at most this many.

It prints a line for each damaged piece and each cut. The random seed is fixed.
"""

import json
import random
import socket
import sys
import threading
import time

rng = random.Random(1)


def carry(source, to, delay_s=0, damage_bytes=0, cut_bytes=1 << 60):
    """Forward one direction of a connection."""
    remaining = rng.randrange(1, cut_bytes)
    try:
        while remaining > 0:
            piece = bytearray(source.recv(1 << 16)[:remaining])
            if not piece:
                break
            time.sleep(delay_s)
            if damage_bytes and rng.random() < len(piece) / damage_bytes:
                print("damage", flush=True)
                piece[rng.randrange(len(piece))] ^= 1 << rng.randrange(8)
            to.sendall(piece)
            remaining -= len(piece)
        else:
            print("cut", flush=True)
        for end in (source, to):
            end.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # The other direction has closed it.


if __name__ == "__main__":
    listen, target, port, options = sys.argv[1:]
    server = socket.socket()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    server.bind((listen, int(port)))
    server.listen(16)
    print("ready", flush=True)
    while True:
        one, _ = server.accept()
        try:
            other = socket.create_connection((target, int(port)))
        except OSError:
            one.close()
            continue
        for ends in ((one, other), (other, one)):
            ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            kwargs = json.loads(options)
            threading.Thread(
                target=carry, args=ends, kwargs=kwargs, daemon=True
            ).start()
