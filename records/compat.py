"""Names that `typing` gained in Python 3.8, usable on 3.7 as well.

The type checker sees the real ones. On 3.7 a Protocol is an ordinary base class and a
TypedDict is a dict, which is all that they amount to at run time. Use `Literal` in
annotations only, since those are never evaluated.
"""

import sys

__all__ = ["Literal", "Protocol", "TypedDict"]

if sys.version_info >= (3, 8):
    from typing import Literal, Protocol, TypedDict  # novm
else:
    Literal = None
    Protocol = object

    class TypedDict(dict):
        """A dict whose subclasses may say `total=False`."""

        def __init_subclass__(cls, total=True):
            pass
