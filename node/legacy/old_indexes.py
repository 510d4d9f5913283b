"""The fields that the stored indexes of earlier formats lack. Pure.

node/view/directory_index.py and entries.py complete what they have read with these, and
then parse only today's form.
"""

from __future__ import annotations

from typing import Sequence

from records.compat import NamedTuple


class Growth(NamedTuple):
    """A list that has gained fields at its end."""

    oldest: int  # its length in format 4
    later: Sequence[object]  # what stands for each field that came after that

    def completed(self, fields: Sequence[object]) -> list[object]:
        """Return a stored list with the fields that it lacks."""
        return [*fields, *self.later[max(len(fields) - self.oldest, 0) :]]


INDEX = Growth(7, ({}, "", (1 << 63) - 1))  # withheld, names, examined_max
SCOPE = Growth(11, (None, [], {}, [], False))  # from consent to is_in_git
ROW = Growth(7, (0, 0))  # device, salt


def with_inodes(names: object) -> object:
    """Return a folder's names with their inode numbers, which format 5 lacks."""
    return dict.fromkeys(names, 0) if isinstance(names, list) else names
