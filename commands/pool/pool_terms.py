"""Turns the advice of a message, which is written for the shell, into a pool's."""

from __future__ import annotations

import re

TERMS = {
    r"^new outside this directory.*": "",  # A script expects that.
    r"(outside the directory)\. To use other machines.*": r"\1",
    r"\. To wait for them, write.*": "",
    "--programs node": 'programs="node"',
    "--send": "send=",
    "--mirror": "mirror=True",
}


def in_pools_terms(text: str) -> str:
    """Return a message as a pool prints it, or ''."""
    for pattern, replacement in TERMS.items():
        text = re.sub(pattern, replacement, text)
    return text
