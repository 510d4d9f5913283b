"""The versions of installed packages, found alike on a node and in the script.

Nothing is imported for that, since a script may leave a large import to its calls.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from functools import lru_cache

from .. import modules
from ..messages import digest_of

_METADATA = re.compile(r"([^-]+)-(\d[^-]*)(?:-.*)?\.(?:dist|egg)-info")
_ASSIGNED = re.compile(rb"^__version__\s*(?::\s*str\s*)?=\s*['\"]([\w.+!-]+)", re.M)


def version_of(package: str) -> str:
    """Return the version of a top-level package; "" if it is absent or standard."""
    if package[:1] == "_" or modules.is_standard(package):
        return ""
    location = modules.location_of(package)
    if not location:
        return ""
    folder = os.path.dirname(location.rpartition("/__init__.")[0] or location) + "/"
    with suppress(OSError):
        found = (_METADATA.fullmatch(name) for name in sorted(os.listdir(folder)))
        installed = [match for match in found if match]
        owners = [match for match in installed if match[1].lower() == package.lower()]
        owners = owners or [m for m in installed if package in _tops(folder + m[0])]
        if owners:
            return ", ".join(match[2] for match in owners)
        with open(location, "rb") as file:
            source = file.read()
        assigned = _ASSIGNED.search(source)
        return assigned[1].decode() if assigned else f"(hash {digest_of(source)[:6]})"
    return ""


@lru_cache(maxsize=None)
def _tops(metadata: str) -> frozenset[str]:
    """Return the top-level packages of a distribution."""
    for name in "top_level.txt", "RECORD":
        with suppress(OSError), open(f"{metadata}/{name}", errors="replace") as file:
            return frozenset(re.findall(r"^\w+", file.read(), re.M))
    return frozenset()
