"""The servers of the caller's machine whose addresses a call spells out. May block.

A view or a copy notices each use of one (node/runs/questions.py). This guess is only
for pools, and with `--programs any` for the copies that cannot do so: on a borrowed
node, without a seccomp listener, or with a set-id program.
"""

from __future__ import annotations

import re
from typing import Iterable, Iterator

from node.kernel.listeners import listeners_at

FIRST_USERS_PORT = 1024

_HOST = r"(?:\blocalhost|\b127\.\d+\.\d+\.\d+|\[::1\])"
_PORT = re.compile(
    rf"""(?i)(?:{_HOST}["']?[:,/ ] ?|\s-p ?|port\W{{1,4}})(\d{{1,5}})\b"""
)
_WEB = re.compile(rf"http(s?)://{_HOST}(?![:\w.])")
LOOPBACKS = bytes([127, 0, 0, 1]), bytes(15) + b"\1"


def server_used(lines: Iterable[str], code: Iterable[str]) -> str:
    """Return an address of this machine that some texts spell out, if it is in use.

    Code has addresses in its examples too, so there the system's ports do not count.
    """
    ports = {port for text in lines for port in _ports_in(text)}
    ports.update(p for text in code for p in _ports_in(text) if p >= FIRST_USERS_PORT)
    used = (
        p for p in sorted(ports) if any(listeners_at("tcp", h, p) for h in LOOPBACKS)
    )
    return next((f"localhost:{port}" for port in used), "")


def _ports_in(text: str) -> Iterator[int]:
    if "localhost" in text or "127." in text or "::1" in text:
        if re.search(_HOST, text):
            yield from map(int, _PORT.findall(text))
        yield from (443 if is_secure else 80 for is_secure in _WEB.findall(text))
