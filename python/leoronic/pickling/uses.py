"""The pieces that pickling yields: reductions, blobs, and notes of dependencies."""

from __future__ import annotations

import types
import weakref

from ..messages import digest_of


class Reduction:
    """Is pickled as a call of `function`, and loaded as the result of that call."""

    __slots__ = ("function", "arguments")

    def __init__(self, function: object, *arguments: object) -> None:
        self.function = function
        self.arguments = arguments

    def __reduce__(self) -> tuple[object, tuple[object, ...]]:
        return self.function, self.arguments


class Blob:
    """Bytes that are named by their digest. Equal blobs are one object."""

    _all: weakref.WeakValueDictionary[str, Blob] = weakref.WeakValueDictionary()
    _latest: weakref.WeakValueDictionary[int, Blob] = weakref.WeakValueDictionary()

    def __init__(self, digest: str, data: bytes) -> None:
        self.digest = digest
        self.data = data

    @classmethod
    def of(cls, data: bytes) -> Blob:
        """Return the blob with this content."""
        blob = cls._latest.get(len(data))
        if blob is None or blob.data != data:  # Comparing is faster than hashing.
            digest = digest_of(data)
            blob = cls._latest[len(data)] = cls._all.setdefault(
                digest, cls(digest, data)
            )
        return blob


class Uses:
    """What some pickled objects depend on."""

    def __init__(self) -> None:
        self.names: dict[tuple[str, str], None] = {}  # globals sent only by name
        self.code: dict[tuple[str, types.CodeType], None] = {}  # with its module
        self.classes: dict[type, None] = {}
        self.modules: dict[str, None] = {}  # the user's, used as objects
        self.imported: set[str] = set()  # the user's, whose source must be run
        self.packages: set[str] = set()  # installed
        self.strings: set[str] = set()
        self.blobs: dict[str, Blob] = {}
        self.mutable: dict[int, object] = {}  # by id
        self.needs_same_python = False
        self.obstacle = ""  # why only a fork of the script can load them

    def add(self, other: Uses) -> None:
        """Include what `other` depends on."""
        self.names.update(other.names)
        self.code.update(other.code)
        self.classes.update(other.classes)
        self.modules.update(other.modules)
        self.imported |= other.imported
        self.packages |= other.packages
        self.strings |= other.strings
        self.blobs.update(other.blobs)
        self.needs_same_python |= other.needs_same_python
        self.obstacle = self.obstacle or other.obstacle
