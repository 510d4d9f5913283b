"""What some programs use of their machine: pages of files, and folders. Pure.

A set of pages is a *mask*: a number whose bit n stands for page n.
"""

from __future__ import annotations

from typing import Iterator

from node.view import places
from node.view.directory_index import Scope
from node.view.entries import CHUNK_BYTES, parse_absolute, whole
from records.checks import flag, mapping, sequence, string

PAGE_BYTES = 4096
CHUNK_PAGES = CHUNK_BYTES // PAGE_BYTES
WHOLE_CHUNK = (1 << CHUNK_PAGES) - 1
# The kernel reads this many pages around a fault. With four or more, it would also
# start to read the following ones, and a pack could not foresee those.
WINDOW_PAGES = 3
FILE_BYTES_MAX = 2 << 30  # Its mask takes 64 KiB.


def span(start: int, end: int) -> int:
    """Return the mask of the pages that a span of bytes overlaps."""
    return max((1 << -(-end // PAGE_BYTES)) - (1 << start // PAGE_BYTES), 0)


def widened(mask: int) -> int:
    """Return the pages that the kernel may ask for when these are touched."""
    return mask >> 1 | mask | mask << 1 | mask << 2


def count(mask: int) -> int:
    """Return how many pages a mask has."""
    return bin(mask).count("1")


def by_chunk(mask: int) -> Iterator[tuple[int, int]]:
    """Yield the number and the mask of each chunk that has any of a file's pages."""
    for number in range(-(-mask.bit_length() // CHUNK_PAGES)):
        part = mask >> number * CHUNK_PAGES & WHOLE_CHUNK
        if part:
            yield number, part


def is_installed(path: str, scope: Scope) -> bool:
    """Return whether a path belongs to programs, and not to a project on their path."""
    if scope.is_system(path):
        return True
    tops = (*scope.prefixes, places.child_of(scope.home, ".local/lib"))
    around = (top for top in tops if places.is_within(path, top))
    return any(not places.is_within(scope.directory, top) for top in around)


class Footprint:
    """Files and folders, by their paths without links."""

    def __init__(self, is_exact: bool = False) -> None:
        self.files: dict[str, tuple[int, int]] = {}  # each with its size and a mask
        self.folders: set[str] = set()
        self.is_exact = is_exact  # A view has seen a whole run of it.

    def add(self, path: str, size: int, mask: int) -> None:
        """Add pages of a file. Those of a file with another size are forgotten."""
        if 0 < size <= FILE_BYTES_MAX:
            old_size, old = self.files.get(path, (0, 0))
            self.files[path] = size, (mask | old * (size == old_size)) & span(0, size)

    def update(self, other: Footprint) -> None:
        """Add all of another one."""
        for path, (size, mask) in other.files.items():
            self.add(path, size, mask)
        self.folders |= other.folders

    @property
    def size(self) -> int:
        """The bytes in its pages."""
        return PAGE_BYTES * sum(count(mask) for _, mask in self.files.values())

    def encode(self) -> object:
        """Return its JSON form."""
        files = {path: [size, hex(mask)] for path, (size, mask) in self.files.items()}
        return [files, sorted(self.folders), self.is_exact]


def parse_footprint(value: object) -> Footprint:
    """Undo `encode`. Raises ValueError."""
    files, folders, is_exact = sequence(value)
    footprint = Footprint(flag(is_exact))
    for path, pair in mapping(files).items():
        size, mask = sequence(pair)
        footprint.add(parse_absolute(path), whole(size), int(string(mask), 16))
    footprint.folders.update(map(parse_absolute, sequence(folders)))
    return footprint
