"""The variables that stay on the caller's machine, such as secrets. All of it blocks.

Each set is a private file in the state directory, outside the content store, so no
other node can ask for it. A record has only the file's name, which is signed with the
node's key, and so gives no means of testing a guess. cleaning.py removes the files that
no record names.
"""

from __future__ import annotations

import hmac
import json
import os
import threading
import time
from contextlib import suppress
from typing import Iterable, Mapping, Sequence

from node import disk
from records.compat import NamedTuple

LOST = "its shell's variables are no longer stored. Add it again"
ADDING_S = 3600.0  # after `keep`, an add has made its records by then
_writing = threading.Lock()  # Calls from one shell may come at the same time.


class Staying(NamedTuple):
    """Those variables of one shell that no other machine gets."""

    values: Mapping[str, str] = {}
    secrets: Sequence[str] = ()  # names; the others describe a login or a terminal


class HomeVariables:
    """The folder `variables` of a state directory."""

    def __init__(self, state: str) -> None:
        self._folder = f"{state}/variables"

    def keep(self, staying: Staying, key: bytes) -> str:
        """Store a set unless it is here, and return its name. Raises OSError."""
        data = json.dumps(staying, sort_keys=True).encode("ascii")
        name = hmac.new(key, data, "sha256").hexdigest()
        with _writing:
            try:
                os.utime(f"{self._folder}/{name}")
            except FileNotFoundError:
                if not os.path.isdir(self._folder):
                    os.mkdir(self._folder, 0o700)
                    disk.sync(os.path.dirname(self._folder))
                disk.write_atomically(f"{self._folder}/{name}", data)
        return name

    def read(self, name: str) -> Staying | None:
        """Return a set, or None if it is lost. The name '' stands for an empty one."""
        if not name:
            return Staying()
        try:
            with open(f"{self._folder}/{name}", "rb") as file:
                return Staying(*json.load(file))
        except (FileNotFoundError, TypeError, ValueError):
            return None

    def idle(self) -> set[str]:
        """Return the names of the sets that no add can be about to use."""
        with suppress(OSError):
            return set(filter(self._is_idle, os.listdir(self._folder)))
        return set()

    def drop(self, names: Iterable[str]) -> None:
        """Remove those of some sets that are idle."""
        with _writing:
            for name in self.idle().intersection(names):
                disk.discard(f"{self._folder}/{name}")

    def _is_idle(self, name: str) -> bool:
        return time.time() - os.path.getmtime(f"{self._folder}/{name}") > ADDING_S
