"""The light NamedTuple has what the product uses of the real one."""

import gc
import sys
import typing

import pytest

from records import compat


def test_a_named_tuple_has_the_fields_defaults_and_methods_of_the_real_one(monkeypatch):
    def misspelt(*args, make=compat.namedtuple, **more):
        """As in Python 3.7.3."""
        made = make(*args, **more)
        if hasattr(made, "_field_defaults"):
            del made._field_defaults
        return made

    def point(base):
        class Point(base):
            x: int
            y: int = 2

            def total(self):
                return self.x + self.y

        return Point._fields, Point._field_defaults, Point(1), Point(1).total()

    monkeypatch.setattr(compat, "namedtuple", misspelt)
    assert point(compat.NamedTuple) == point(typing.NamedTuple)


class Triple(compat.NamedTuple):
    x: int
    y: int = 2
    z: int = 3


def test_replace_changes_only_the_named_fields_of_a_copy():
    old = Triple(1)
    new = old._replace(z=None, x=5)
    assert (old, new, type(new)) == ((1, 2, 3), (5, 2, None), Triple)
    with pytest.raises(ValueError):
        old._replace(unknown=1)


def test_replace_leaves_no_memory_allocated():
    triple = Triple(1)
    gc.collect()  # This empties the free lists.
    before = sys.getallocatedblocks()
    for _ in range(500):
        triple._replace(x=0)
    assert sys.getallocatedblocks() - before < 250
