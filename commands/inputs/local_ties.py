"""The servers and locks of the caller's machine that a call refers to. May block.

No view shows those. A task elsewhere would find nobody at localhost, and every task
locks a copy of a file.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from itertools import islice
from typing import Iterable, Iterator

from node.kernel.resources import read_kernel_file

WORDS_MAX = 2000  # that are tried as the names of locked files
FIRST_USERS_PORT = 1024

_HOST = r"(?:\blocalhost|\b127\.\d+\.\d+\.\d+|\[::1\])"
_PORT = re.compile(
    rf"""(?i)(?:{_HOST}["']?[:,/ ] ?|\s-p ?|port\W{{1,4}})(\d{{1,5}})\b"""
)
_WEB = re.compile(rf"http(s?)://{_HOST}(?![:\w.])")
_LISTENING = re.compile(rb":([0-9A-F]{4}) [0-9A-F]+:0000 0A ")
_LOCKS = re.compile(r"(?i)\b(?:flock|lockf|filelock)\b")
_HELD = re.compile(
    rb"(?m)^\d+: (?:FLOCK|POSIX|OFDLCK) .* ([0-9a-f]+):([0-9a-f]+):(\d+) "
)


def server_used(lines: Iterable[str], code: Iterable[str]) -> str:
    """Return an address of this machine that some texts spell out, if it is in use.

    Code has addresses in its examples too, so there the system's ports do not count.
    """
    ports = {port for text in lines for port in _ports_in(text)}
    ports.update(p for text in code for p in _ports_in(text) if p >= FIRST_USERS_PORT)
    tables = (read_kernel_file(f"/proc/net/tcp{end}") for end in ("", "6") if ports)
    used = {int(port, 16) for table in tables for port in _LISTENING.findall(table)}
    return f"localhost:{min(ports & used)}" if ports & used else ""


def _ports_in(text: str) -> Iterator[int]:
    if "localhost" in text or "127." in text or "::1" in text:
        if re.search(_HOST, text):
            yield from map(int, _PORT.findall(text))
        yield from (443 if is_secure else 80 for is_secure in _WEB.findall(text))


def lock_held(texts: Iterable[str], directory: str, home: str) -> str:
    """Return a file that some texts may lock, and that is locked now; or ''."""
    locking = [text for text in texts if "lock" in text.lower() and _LOCKS.search(text)]
    table = read_kernel_file("/proc/locks") if locking else b""
    held = {
        (os.makedev(int(major, 16), int(minor, 16)), int(inode))
        for major, minor, inode in _HELD.findall(table)
    }
    words = (w for text in locking if held for w in re.findall(r"~?[\w./+-]+", text))
    for word in islice(dict.fromkeys(words), WORDS_MAX):
        path = home + word[1:] if word.startswith("~/") else word
        with suppress(OSError):
            status = os.stat(os.path.join(directory, path))
            if (status.st_dev, status.st_ino) in held:
                return str(word)
    return ""
