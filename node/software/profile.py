"""The content that holds a submitter's variables.

It is compressed JSON. Equal shells give equal bytes, so a node stores and receives it
once, however many jobs name it. Untrusted nodes do not get it.
"""

from __future__ import annotations

import zlib
from typing import Mapping

from node import packed_json
from records.checks import canonical, mapping, sequence, string
from records.compat import NamedTuple

EXPANDED_BYTES_MAX = 16 << 20  # Linux allows a process far fewer variables
WORKSPACE_MARK = "\0"  # stands for the workspace's path; no variable contains it


class Variables(NamedTuple):
    """The caller's exported variables, without those that never leave its shell."""

    values: Mapping[str, str] = {}
    # Other values for other machines, on which the directory is a workspace.
    redirected: Mapping[str, str] = {}


def encode(variables: Variables) -> bytes:
    """Return variables as a content."""
    return zlib.compress(canonical(variables).encode("ascii"), 1)


def read_variables(path: str) -> Variables:
    """Read stored variables. Raises OSError or ValueError."""
    with open(path, "rb") as file:
        parts = sequence(packed_json.load(file.read(), EXPANDED_BYTES_MAX))
    values, redirected = (
        {name: string(text) for name, text in mapping(each).items()} for each in parts
    )
    return Variables(values, redirected)
