"""Replaces the parts of classes and annotations that pickle cannot handle."""

from __future__ import annotations

import functools
import re
import sys
import types
import typing

from .. import modules, restore
from .uses import Reduction

TYPE_VARIABLES = ("TypeVar", "ParamSpec", "TypeVarTuple")


def replace_descriptor(item: object) -> Reduction | None:
    """Return how to make such an object again; None for any other."""
    kind = type(item)
    if kind is classmethod or kind is staticmethod:
        return Reduction(kind, getattr(item, "__func__"))  # noqa: B009
    if isinstance(item, property) and kind is property:
        return Reduction(property, item.fget, item.fset, item.fdel)
    if isinstance(item, types.DynamicClassAttribute):  # such as enum.property
        return Reduction(types.DynamicClassAttribute, item.fget, item.fset, item.fdel)
    if isinstance(item, types.MappingProxyType):
        return Reduction(restore.make_mapping_proxy, tuple(item.items()))
    if kind.__module__ == "functools" and kind.__name__ == "cached_property":
        parts = vars(item)["func"], vars(item)["attrname"]
        return Reduction(restore.make_cached_property, *parts)
    if isinstance(item, functools.partialmethod):
        parts = item.func, (item.args, item.keywords)
        return Reduction(restore.make_partial_method, *parts)
    return (
        _replace_hint(item) if kind.__module__ in ("typing", "annotationlib") else None
    )


def _replace_hint(item: object) -> Reduction | None:
    kind = type(item)
    if isinstance(item, typing.ForwardRef):
        return Reduction(typing.ForwardRef, item.__forward_arg__)
    if kind.__name__ in TYPE_VARIABLES:
        name = getattr(item, "__name__")  # noqa: B009
        is_inline = getattr(sys.modules.get(item.__module__), name, None) is not item
        if is_inline or modules.is_own(item.__module__):  # as in class Box[T]
            return Reduction(kind, name)
    if kind.__name__ == "TypeAliasType" and modules.is_own(item.__module__):
        name, value = getattr(item, "__name__"), getattr(item, "__value__")  # noqa: B009
        is_recursive = name in re.findall(r"\w+", repr(value))
        return Reduction(restore.make_alias, name, object if is_recursive else value)
    if kind.__name__ == "NewType":
        parts = vars(item)["__name__"], vars(item)["__supertype__"]
        return Reduction(typing.NewType, *parts)
    return None
