"""How `leoronic update` learns that a stopped node is still trying the new version.

That takes minutes on a slow machine. Meanwhile its port is free, so the process that
does it echoes datagrams that consist of its ticket. An echo only prolongs a wait.
"""

from __future__ import annotations

import signal
import socket
import threading
from contextlib import suppress

ECHO_S = 0.5
TICKET_BYTES_MAX = 64


def start_echoing(address: str, port: int, ticket: str) -> None:
    """Answer in a thread, until this process executes another program."""
    with suppress(OSError, RuntimeError):  # `update` then waits for its usual time.
        sock = socket.socket(type=socket.SOCK_DGRAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((address, port))
        # The thread must not take the signals that the main one holds back.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, range(1, 32))
        try:
            threading.Thread(target=_echo, args=(sock, ticket), daemon=True).start()
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _echo(sock: socket.socket, ticket: str) -> None:
    while True:
        with suppress(OSError):
            data, sender = sock.recvfrom(TICKET_BYTES_MAX)
            if data == ticket.encode():
                sock.sendto(data, sender)


def is_echoing(address: str, port: int, ticket: str) -> bool:
    """Return whether a machine is still at work on an update."""
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(ECHO_S)
        sock.connect((address, port))
        sock.send(ticket.encode())
        return sock.recv(TICKET_BYTES_MAX) == ticket.encode()
    return False
