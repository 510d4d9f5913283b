"""How much of a job's large inputs is where. Pure (D6).

The sums follow each change of a task or of a copy, so that no question about a job
needs a look at its tasks.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Tuple

from cluster.contents.inventory import Places

CLASS_BITS = 4  # Sizes with the same leading bits count as equal for `largest`.
IsCopied = Callable[[Places], bool]
_SizeClass = Tuple[int, int]


def _class_of(size: int) -> _SizeClass:
    shift = max(size.bit_length() - CLASS_BITS, 0)
    return shift, size >> shift


class JobInputs:
    """The distinct large inputs of one job's unfinished tasks."""

    def __init__(self) -> None:
        self.sizes: Counter[Places] = Counter()  # in bytes, by where they are
        self.uses: Counter[Places] = Counter()  # An input counts for each of its tasks.
        self._classes: dict[_SizeClass, tuple[int, int]] = {}  # a count, and the most

    @property
    def largest(self) -> int:
        """The size of the largest, or slightly more."""
        return self._classes[max(self._classes)][1] if self._classes else 0

    def count(self, places: Places, size: int, inputs: int, uses: int) -> None:
        """Add some inputs of one size, and some uses. Either may be negative or 0."""
        self._shift(places, size * inputs, uses)
        if inputs:
            size_class = _class_of(size)
            count, most = self._classes.pop(size_class, (0, 0))
            if count + inputs:
                self._classes[size_class] = count + inputs, max(most, size)

    def move(self, before: Places, after: Places, size: int, uses: int) -> None:
        """Note that an input is in other places now."""
        self._shift(after, size, uses)
        self._shift(before, -size, -uses)

    def _shift(self, places: Places, size: int, uses: int) -> None:
        self.sizes[places] += size
        self.uses[places] += uses
        if not self.uses[places]:
            del self.sizes[places], self.uses[places]

    def uncopied_uses(self, is_copied: IsCopied) -> int:
        """Return at least the number of the tasks that have an input without a copy."""
        return sum(n for places, n in self.uses.items() if not is_copied(places))
