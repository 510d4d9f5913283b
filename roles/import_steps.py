"""Keeping a node's links alive while it imports many modules at once.

A node's first task or command imports up to a hundred modules in a single step of the
event loop. With a slow processor or disk that takes seconds, and the node would be
taken for a suspended one. So each import counts as the end of a step.
"""

from __future__ import annotations

import threading

from cluster.base import PAUSE_S, Node
from node.loop import Loop


class ImportSteps:
    """An entry of `sys.meta_path` that finds nothing, but is asked at each import."""

    def __init__(self, loop: Loop, core: Node) -> None:
        self._loop = loop
        self._core = core
        self._loop_thread = threading.get_ident()

    def find_spec(self, *_: object) -> None:
        """Let the loop send heartbeats, if its turn has lasted long."""
        if threading.get_ident() != self._loop_thread:
            return
        # After a real suspension the core closes its links. That must wait until the
        # importing function, which may be using them, has returned.
        if self._loop.clock() < self._core.now + PAUSE_S:
            self._loop.end_step()
