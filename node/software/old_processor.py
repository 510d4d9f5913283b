"""What a run needs on a processor that lacks some features of its submitter's (D20).

A program that is too new for it ends in one of two ways, and either makes the run void:

1. It gets SIGILL, or its loader refuses it. sigill_detector.py sees that.
2. It checks the processor itself, and says so on stderr, in words that are never
   translated.

A run that asks for the machine's own programs gets no tracer.

The loader's refusal is a mark for a newer level of x86-64; the refusals on stderr are
those of glibc, Go and NumPy. A SIGILL detector slows starts and signals, but not
computing. A machine with all of the submitter's instruction sets needs none.
"""

from __future__ import annotations

import re

from records.ended import Lack, Void

# A pool's worker is already traced by its path monitor. This variable makes that
# monitor report SIGILL too.
POOL_VARIABLE = "LEORONIC_OLDER_PROCESSOR"
UNWATCHED = "programs that it cannot watch, since ptrace is not allowed there"
# How glibc, Go and NumPy refuse a processor. The first group is the program, if known.
REFUSAL = re.compile(
    r"([^\s/]+): CPU ISA level is lower than required"
    r"|Fatal glibc error: CPU does not support"
    r"|can only be run on AMD64 processors with"
    r"|(NumPy) was built with baseline optimizations"
)


def refusal_in(errors: str) -> Void | None:
    """Return the lack that a run's stderr shows, if any."""
    found = REFUSAL.search(errors)
    if found is None:
        return None
    return Void(Lack.PROCESSOR, found[1] or found[2] or "a program")
