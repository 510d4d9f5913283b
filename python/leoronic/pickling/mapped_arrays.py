"""Brings home what calls write to their copies of memory-mapped numpy arrays.

Only the changed elements travel back, so calls on several nodes can fill different
parts of one array without sharing its file.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Iterable, Iterator, Sequence, Tuple, cast

from ..messages import digest_of

if TYPE_CHECKING:
    from numpy import ndarray as Array  # type: ignore[import-not-found]

# A bit for each element, the values of those marked, and a digest of their old ones.
Change = Tuple[bytes, ...]
OVERWRITTEN = (
    "calls have changed the same element of a memory-mapped array, each in its own "
    "copy. Give each call its own elements, or return the values"
)
ARRAY_TYPES = frozenset(["ndarray", "memmap", "recarray", "matrix"])


def is_mapped(item: object) -> bool:
    """Return whether this is an array whose memory other processes may share."""
    if type(item).__name__ not in ARRAY_TYPES:
        return False
    while item is not None and getattr(item, "mode", "") != "c":  # copy on write
        if type(item).__name__ == "mmap" or hasattr(item, "_wrapper"):  # a RawArray
            return True
        item = item.obj if isinstance(item, memoryview) else getattr(item, "base", None)
    return False


class MappedArrays:
    """A base for callables that are told of the mapped arrays in their pickle."""

    _writable: Sequence[Array] = ()
    _read_only: Sequence[Array] = ()

    def collect(self, pickled: Iterable[object]) -> bool:
        """In the script: keep the mapped arrays among these; say if there are any."""
        arrays = [cast("Array", item) for item in pickled if is_mapped(item)]
        if arrays:
            self._writable = [array for array in arrays if array.flags.writeable]
            self._read_only = [array for array in arrays if not array.flags.writeable]
        return bool(arrays)

    def prepare(self) -> list[bytes]:
        """On a node: lock the read-only arrays; return the contents of the others."""
        for array in self._read_only:
            array.setflags(write=False)
        return [column.tobytes() for column in _columns(self._writable)]

    def changes_since(self, contents: list[bytes]) -> list[Change]:
        """On a node: return what has been written since `prepare`."""
        return list(map(_compare, _columns(self._writable), contents))

    def apply(self, changes: list[Change]) -> None:
        """In the script: repeat the writes in the original arrays."""
        for column, (bits, values, *old) in zip(_columns(self._writable), changes):
            if values:
                import numpy

                marks = numpy.unpackbits(numpy.frombuffer(bits, "u1"))[: column.size]
                new = numpy.frombuffer(values, column.dtype.newbyteorder("<"))
                cells = marks.astype(bool).reshape(column.shape)
                if old and old[0] != _digest(column[cells]):
                    raise RuntimeError(OVERWRITTEN)
                column[cells] = new


def _columns(arrays: Iterable[Array]) -> Iterator[Array]:
    """Split arrays of records, whose fields different calls may write."""
    for array in arrays:
        if array.dtype.names:
            yield from _columns([array[name] for name in array.dtype.names])
        else:
            yield array


def _compare(column: Array, before: bytes) -> Change:
    import numpy

    after = column.tobytes()
    if after == before:
        return b"", b""
    # As bytes, a NaN equals itself and -0.0 differs from 0.0.
    differs = numpy.frombuffer(before, "u1") != numpy.frombuffer(after, "u1")
    marks = differs.reshape(column.size, -1).any(axis=1)
    values = numpy.frombuffer(after, column.dtype)[marks]
    portable = values.astype(column.dtype.newbyteorder("<"))
    old = _digest(numpy.frombuffer(before, column.dtype)[marks])
    return numpy.packbits(marks).tobytes(), portable.tobytes(), old


def _digest(values: Array) -> bytes:
    return digest_of(values.astype(values.dtype.newbyteorder("<")).tobytes()).encode()
