"""How many bytes of a content are expected to cross a link."""

from __future__ import annotations

from typing import Tuple

from records.compat import NamedTuple

BASES_MAX = 3  # earlier versions of one content from which differences are offered


class Estimate(NamedTuple):
    """The bytes that travel to a node that has a base, or to any node if that is ''."""

    size: int
    base: str  # a digest


Estimates = Tuple[Estimate, ...]  # of one content; none if all of it travels
