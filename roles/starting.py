"""The start of a comrade or a ghost: doubtful settings, and an address that comes late.

At boot, a node may start before its machine has LEORONIC_ADDRESS. Its sockets are bound
all the same (beacons.bound) and its dials are repeated, so it needs no help to join
later. Until then it is like any node that is cut off: it answers this machine's
commands, `stop` included. This file only finds out when to tell the user.
"""

from __future__ import annotations

import errno
import os
import socket
from typing import Callable

from node.config import setting_slips
from node.config.node_settings import Settings
from node.loop import Loop, clock
from node.state import state_directory

POLL_S = 1.0  # only while the address is missing


class Startup:
    """One start, from the opened state directory until the node can be reached."""

    def __init__(
        self, config: Settings, loop: Loop, tell: Callable[[str], None]
    ) -> None:
        self.is_waiting = False  # for LEORONIC_ADDRESS
        self._config = config
        self._loop = loop
        self._tell = tell
        self._on_address: Callable[[], object] = bool
        for notice in setting_slips.notices(os.environ, config.user_home):
            tell(notice)
        if config.former_homes:  # It has taken over from a node that has run.
            state_directory.mark_used(config.home)

    def finish(self, on_address: Callable[[], object] = bool) -> None:
        """Complete the start. If it has to wait, `on_address` is called afterwards."""
        self.is_waiting = _is_missing(self._config.address)
        if self.is_waiting:
            self._tell("%s.\n  %s" % self.problems()[0])
            self._on_address = on_address
        self._poll()

    def _poll(self) -> None:
        if self.is_waiting and _is_missing(self._config.address):
            self._loop.timers[self._poll] = clock() + POLL_S
            return
        self.is_waiting = False
        state_directory.mark_used(self._config.home)
        self._on_address()

    def problems(self) -> list[tuple[str, str]]:
        """Return what this node waits for, and the fix, for leoronic_doctor."""
        if not self.is_waiting:
            return []
        what = f"LEORONIC_ADDRESS is {self._config.address}, which is not an address "
        what += "of this machine yet. This node is waiting for it, and is alone"
        return [(what, "If it is wrong, stop this node and choose one of: ip -4 addr")]


def _is_missing(address: str) -> bool:
    """Return whether an address is not this machine's now. Nothing is sent."""
    try:
        with socket.socket(type=socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
