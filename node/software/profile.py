"""The two contents that describe a submitter: its programs, and its variables.

Each is compressed JSON. Equal shells give equal bytes, so a node stores and receives
them once, however many jobs name them. Untrusted nodes get only the catalog.
"""

from __future__ import annotations

import zlib
from typing import Mapping, Sequence

from node import packed_json
from records.checks import canonical, mapping, sequence, string
from records.compat import NamedTuple

EXPANDED_BYTES_MAX = 16 << 20  # Linux allows a process far fewer variables
WORKSPACE_MARK = "\0"  # stands for the workspace's path; no variable contains it


class Catalog(NamedTuple):
    """The programs on the submitter's PATH."""

    names: Sequence[str] = ()
    # A requirement -> the programs that another machine lacks unless it meets that.
    dependent: Mapping[str, Sequence[str]] = {}
    environments: Sequence[str] = ()  # the active ones, in the order of the PATH
    locales: Sequence[str] = ()  # those that its variables name, and that it has


class Variables(NamedTuple):
    """The caller's exported variables, without those that never leave its shell."""

    values: Mapping[str, str] = {}
    # Other values for other machines, on which the directory is a workspace.
    redirected: Mapping[str, str] = {}


def encode(profile: Catalog | Variables) -> bytes:
    """Return a catalog or variables as a content."""
    return zlib.compress(canonical(profile).encode("ascii"), 1)


def read_catalog(path: str) -> Catalog:
    """Read a stored catalog. Raises OSError or ValueError."""
    names, dependent, environments, locales = _load(path)
    by_requirement = {text: _texts(each) for text, each in mapping(dependent).items()}
    return Catalog(_texts(names), by_requirement, _texts(environments), _texts(locales))


def read_variables(path: str) -> Variables:
    """Read stored variables. Raises OSError or ValueError."""
    values, redirected = (
        {name: string(text) for name, text in mapping(each).items()}
        for each in _load(path)
    )
    return Variables(values, redirected)


def _load(path: str) -> Sequence[object]:
    with open(path, "rb") as file:
        return sequence(packed_json.load(file.read(), EXPANDED_BYTES_MAX))


def _texts(value: object) -> list[str]:
    return [string(each) for each in sequence(value)]
