"""Who is at the other end of a TCP connection, according to the kernel's tables."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from typing import Tuple

Address = Tuple[str, int]  # IPv4

# A program with an IPv6 socket, such as any Java program, reaches an IPv4 address
# through a mapped one. Each table is listed with what precedes an IPv4 address in it.
TABLES = {"/proc/net/tcp": b"", "/proc/net/tcp6": bytes(10) + b"\xff\xff"}
READS = 3  # The kernel may skip a row while other sockets come and go.


def user_of(client: Address, server: Address) -> int | None:
    """Return the user who has the client's socket open, or None if nobody here does."""
    for _ in range(READS):
        for path, prefix in TABLES.items():
            with suppress(FileNotFoundError):  # IPv6 may be turned off.
                user = _find(path, _entry(prefix, client), _entry(prefix, server))
                if user is not None:
                    return user
    return None


def _find(path: str, client: str, server: str) -> int | None:
    with open(path, encoding="ascii") as table:
        for row in table:
            _, local, remote, _, _, _, _, user, _, inode, *_ = row.split()
            # A closed socket stays for a while, without an inode, and shows as root's.
            if (local, remote) == (client, server) and inode != "0":
                return int(user)
    return None


def _entry(prefix: bytes, address: Address) -> str:
    """Spell an address as the tables do: 32-bit words in this machine's byte order."""
    host, port = address
    words = struct.iter_unpack("=I", prefix + socket.inet_aton(host))
    return "".join(f"{word:08X}" for (word,) in words) + f":{port:04X}"
