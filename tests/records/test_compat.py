"""The light NamedTuple has what the product uses of the real one."""

import typing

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
