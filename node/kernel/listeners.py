"""Which sockets of this machine wait for connections, as /proc shows. May block."""

from __future__ import annotations

import os
import socket
import stat
import struct
from contextlib import suppress
from typing import Iterable

from node.kernel.resources import read_kernel_file

LISTENING = b"0A"  # a state in the table for TCP
MAPPED = bytes(10) + b"\xff\xff"  # begins an IPv4 address that is written as IPv6


def plain_host(host: bytes) -> bytes:
    """Return the address that a connection to another really goes to."""
    host = host[len(MAPPED) :] if host.startswith(MAPPED) else host
    if any(host):
        return host
    return socket.inet_aton("127.0.0.1") if len(host) == 4 else bytes(15) + b"\1"


def is_loopback(host: bytes) -> bool:
    """Return whether each machine has a plain address for itself."""
    return host[0] == 127 if len(host) == 4 else host == bytes(15) + b"\1"


def is_this_machine(host: bytes) -> bool:
    """Return whether a plain address is one of this machine's. Nothing is sent."""
    family = socket.AF_INET if len(host) == 4 else socket.AF_INET6
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as trial:
        trial.bind((socket.inet_ntop(family, host), 0))
        return True
    return False


def listeners_at(protocol: str, host: bytes, port: int) -> set[int]:
    """Return the inodes of the sockets that may take "tcp" or "udp" at an address."""
    found = set()
    ending = b":%04X" % port
    for table in ("", "6") if len(host) == 4 else ("6",):
        for row in _rows(protocol + table):
            if row[1].endswith(ending) and (protocol == "udp" or row[3] == LISTENING):
                words = bytes.fromhex(row[1].partition(b":")[0].decode())
                bound = _in_host_order(words)
                if not any(bound) or plain_host(bound) == host:
                    found.add(int(row[9]))
    return found


def _in_host_order(words: bytes) -> bytes:
    count = len(words) // 4
    return struct.pack(f"={count}I", *struct.unpack(f">{count}I", words))


def listeners_named(name: bytes) -> set[int]:
    """Return the inodes of the Unix sockets that have an abstract name."""
    shown = name.replace(b"\0", b"@").split()
    return {int(row[6]) for row in _rows("unix") if row[7:] == shown}


def _rows(table: str) -> Iterable[list[bytes]]:
    return map(bytes.split, read_kernel_file(f"/proc/net/{table}").splitlines()[1:])


def socket_file_at(path: bytes) -> os.stat_result | None:
    """Return the status of a file if it is a socket."""
    with suppress(OSError, ValueError):
        status = os.stat(path)
        return status if stat.S_ISSOCK(status.st_mode) else None
    return None


def sockets_of(pids: Iterable[int]) -> set[int]:
    """Return the inodes of the sockets that some processes have open."""
    found = set()
    for pid in pids:
        with suppress(OSError):
            for fd in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    kind, _, inode = os.readlink(f"/proc/{pid}/fd/{fd}").partition(":[")
                    if kind == "socket":
                        found.add(int(inode[:-1]))
    return found
