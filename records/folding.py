"""Waiting tasks that take little memory. Pure (D6).

A task with files of its own takes 2.5 KB, most of it for its needs, and a library may
have 100,000. Those far from their turn are *folded*: they keep their compressed text in
place of their needs, command and value, and read those from it when they are asked for.
It stays the same object, so only the cost of such a question shows the difference.
"""

from __future__ import annotations

import zlib
from functools import lru_cache

from records.encoding import decode
from records.keys import hash64
from records.needs import NO_NEEDS, Needs
from records.record import Record

READ_MAX = 1024  # The tasks that were read last stay so; a leader scans 500.
# 4 KiB, no header. Setting up zlib's usual 256 KiB would be the main cost, but a record
# that is longer than the window finds nothing in its model.
_WINDOW = -12
MODEL_BYTES = 3800


def compress(data: bytes, model: bytes) -> bytes:
    """Compress a record's text, which is similar to `model`."""
    packer = zlib.compressobj(1, zlib.DEFLATED, _WINDOW, 4, zlib.Z_FIXED, model)
    return packer.compress(data) + packer.flush()


def expand(compressed: bytes, model: bytes) -> str:
    """Undo `compress`."""
    return zlib.decompressobj(_WINDOW, model).decompress(compressed).decode("ascii")


@lru_cache(maxsize=READ_MAX)
def _read(compressed: bytes, model: bytes) -> tuple[Needs, str, str]:
    whole = decode(expand(compressed, model))
    return whole.needs, whole.command, whole.value


# A folded record uses these slots for its compressed text, model and common needs.
_COMPRESSED, _MODEL = vars(Record)["command"], vars(Record)["value"]
_COMMON = vars(Record)["needs"]


class FoldedRecord(Record):
    """A waiting task without runs. Queue unfolds it before any change."""

    __slots__ = ()

    @property
    def _compressed(self) -> tuple[bytes, bytes]:
        return _COMPRESSED.__get__(self), _MODEL.__get__(self)

    @property
    def needs(self) -> Needs:  # type: ignore[override]
        """As in Record."""
        return _read(*self._compressed)[0]

    @property
    def common_needs(self) -> Needs:
        """As in Record."""
        common: Needs = _COMMON.__get__(self)
        return common

    @property
    def command(self) -> str:  # type: ignore[override]
        """As in Record."""
        return _read(*self._compressed)[1]

    @property
    def value(self) -> str:  # type: ignore[override]
        """As in Record."""
        return _read(*self._compressed)[2]

    @property
    def text(self) -> str:  # type: ignore[override]
        """Its JSON text."""
        return expand(*self._compressed)

    @property
    def digest(self) -> int:  # type: ignore[override]
        """The hash of that text."""
        return hash64(self.text)


class Folder:
    """Folds records. Each is compressed against a recent one, its *model*."""

    def __init__(self) -> None:
        self._model = b"{}"
        self._common = NO_NEEDS
        self._least = 0  # the smallest size that this model has given
        self._waste = MODEL_BYTES  # the bytes by which other records have exceeded that

    def fold(self, record: Record, text: str) -> None:
        """Make a record with this text a FoldedRecord."""
        data = text.encode("ascii")
        compressed = compress(data, self._model)
        self._least = min(self._least, len(compressed))
        self._waste += len(compressed) - self._least
        common = record.needs.common
        record.needs = self._common = self._common if common == self._common else common
        record.digest = 0
        _COMPRESSED.__set__(record, compressed)
        _MODEL.__set__(record, self._model)
        record.__class__ = FoldedRecord
        if self._waste >= min(len(data), MODEL_BYTES):  # A new one would have paid off.
            self._model = data[-MODEL_BYTES:]
            self._least = len(data)
            self._waste = 0


def unfold(record: Record) -> Record:
    """Undo `fold`, if that was done; return the record."""
    if isinstance(record, FoldedRecord):
        parts = record.needs, record.command, record.value, record.digest
        record.__class__ = Record  # type: ignore[assignment]
        whole: Record = record
        whole.needs, whole.command, whole.value, whole.digest = parts
    return record


def forget_read() -> None:
    """Free the memory of the tasks that were read last."""
    _read.cache_clear()
