"""What a series of calls has learned from files and folders, within a bound."""

from __future__ import annotations

from typing import Callable, Generic, Hashable, TypeVar

Value = TypeVar("Value")

_clearers: list[Callable[[], None]] = []


class Remembered(Generic[Value]):
    """Values that nobody changes, up to a total size. Any thread may use it."""

    def __init__(self, size_max: int) -> None:
        self._entries: dict[Hashable, tuple[object, Value, int]] = {}
        self._size = 0
        self._size_max = size_max
        _clearers.append(self._clear)

    def get(self, key: Hashable, version: object = None) -> Value | None:
        """Return the value that was put with an equal version, if there is one.

        Another version is dropped at once, so that its successor can have its memory.
        """
        entry = self._entries.get(key)
        if entry is not None and entry[0] == version:
            return entry[1]
        self._drop(key)
        return None

    def put(self, key: Hashable, version: object, value: Value, size: int) -> Value:
        """Remember a value, and return it. A full memory starts again."""
        self._drop(key)
        if size <= self._size_max:
            if self._size + size > self._size_max:
                self._clear()
            self._entries[key] = version, value, size
            self._size += size
        return value

    def _drop(self, key: Hashable) -> None:
        old = self._entries.pop(key, None)
        self._size -= old[2] if old else 0

    def _clear(self) -> None:
        self._entries = {}
        self._size = 0


def forget_all() -> None:
    """Free all that this process remembers."""
    for clear in _clearers:
        clear()
