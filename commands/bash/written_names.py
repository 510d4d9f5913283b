"""The paths inside its directory at which a line may leave a result. Pure."""

from __future__ import annotations

import os
from itertools import product

from commands.bash import syntax
from commands.bash.mentions import Extent, find_mentions

PAIRED_MAX = 20  # words that are tried as a folder, and as a file that is put there


def written_names(command: str) -> list[str]:
    """Return what a line names except code, and what `cp FILE FOLDER` would write."""
    found = find_mentions(syntax.parse(command), {}).paths
    named = [each for each in found if not (each.is_pattern or each.is_code)]
    whole = [each.path for each in named if each.extent is not Extent.GUESS]
    some = dict.fromkeys([*whole[:PAIRED_MAX], *whole[-1:]])
    copies = (f"{to}/{os.path.basename(name)}" for to, name in product(some, whole))
    paths = map(os.path.normpath, (*(each.path for each in named), *copies))
    return [p for p in dict.fromkeys(paths) if not p.startswith(("/", "../", "~"))]
