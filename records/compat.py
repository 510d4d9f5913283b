"""Names from `typing` in a form that works on Python 3.7, and costs little memory.

The type checker sees the real ones. At run time a Protocol is an ordinary base class, a
TypedDict is a dict, and a NamedTuple is a namedtuple with methods. The real ones would
compile and keep every field's annotation, which costs a node half a MiB. Use `Literal`
in annotations only, since those are never evaluated.
"""

from collections import namedtuple
from typing import TYPE_CHECKING

__all__ = ["Literal", "NamedTuple", "Protocol", "TypedDict"]

if TYPE_CHECKING:
    from typing import Literal, NamedTuple, Protocol, TypedDict  # novm
else:
    Literal = None
    Protocol = object

    class TypedDict(dict):
        """A dict whose subclasses may say `total=False`."""

        def __init_subclass__(cls, total=True):
            pass

    def _replace(self, **changes):
        # The standard method resizes a temporary tuple. That fills Python's free list
        # for each length with 2,000 tuples, which are never used again.
        values = list(self)
        for field, value in changes.items():
            values[self._fields.index(field)] = value
        return tuple.__new__(type(self), values)

    class _TupleMaker(type):
        def __new__(cls, name, bases, body):
            if not bases:
                return super().__new__(cls, name, bases, body)
            fields = list(body.get("__annotations__", ()))
            defaults = {field: body.pop(field) for field in fields if field in body}
            made = namedtuple(name, fields, defaults=defaults.values())
            made._field_defaults = defaults  # Debian 10's Python 3.7.3 misspells it.
            made._replace = _replace
            for attribute, value in body.items():
                setattr(made, attribute, value)
            return made

    class NamedTuple(metaclass=_TupleMaker):
        """Its subclasses need `from __future__ import annotations`."""
