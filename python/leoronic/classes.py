"""Sends the user's classes by value, in a form that any version of Python can rebuild.

A class travels in two steps. Its *recipe* makes an empty class of the right kind. Its
attributes follow as separate bindings, so they may refer back to the class and may
change between calls. What a version generates by itself, such as a dataclass's
__init__, is generated again instead of being sent.
"""

from __future__ import annotations

import abc
import collections.abc
import contextlib
import copyreg
import enum
import os
import sys
import types
import typing
import weakref
from collections import namedtuple
from typing import Callable, Iterator, Tuple, cast

from . import modules

Pairs = Tuple[Tuple[str, object], ...]
# Calls to repeat: an object, the name of its method, and arguments.
Registrations = Tuple[Tuple[object, str, Tuple[object, ...]], ...]
Recipe = Tuple[Callable[..., type], Tuple[object, ...]]

# Attributes that the recipe or the interpreter provides.
AUTOMATIC = frozenset(
    "__dict__ __weakref__ __module__ __doc__ __slots__ __slotnames__ __orig_bases__ "
    "__parameters__ __firstlineno__ __static_attributes__ "
    "_abc_impl __annotations__ __annotate__ __annotate_func__ __annotations_cache__ "
    "__dataclass_fields__ __dataclass_params__ __match_args__ __type_params__ "
    "__classdictcell__ _is_protocol __protocol_attrs__ "
    "__non_callable_proto_members__".split()
)
REGISTRATIONS = "<registrations>"  # is bound as if it were an attribute
PICKLE_HOOKS = frozenset(
    "__reduce__ __reduce_ex__ __getstate__ __setstate__ __getnewargs__ "
    "__getnewargs_ex__ __slots__".split()
)
# What ctypes needs to lay out a structure, or an array or number of the user's own.
LAYOUT = (
    "_pack_",
    "_align_",
    "_layout_",
    "_anonymous_",
    "_fields_",
    "_type_",
    "_length_",
)
TEXT_METHODS = "__str__", "__repr__", "__format__"
DATACLASS_OPTIONS = "init", "repr", "eq", "order", "unsafe_hash", "frozen"
FIELD_OPTIONS = "default", "default_factory", "init", "repr", "hash", "compare"

_tokens: weakref.WeakKeyDictionary[type, str] = weakref.WeakKeyDictionary()
_classes: weakref.WeakValueDictionary[str, type] = weakref.WeakValueDictionary()
_received: list[type] = []  # keeps rebuilt classes alive between calls
_annotated: set[type] = set()  # of those


def token_of(cls: type) -> str:
    """Return the name by which a script and its workers agree on a class."""
    if cls not in _tokens:
        remember(os.urandom(8).hex(), cls)
    return _tokens[cls]


def remember(token: str, cls: type) -> None:
    """Record which class a token stands for."""
    _tokens[cls], _classes[token] = token, cls


def known(token: str) -> type | None:
    """Return the class that a token stands for, if this process has it."""
    return _classes.get(token)


def rebuild(token: str, module: str, qualname: str, recipe: Recipe) -> type:
    """Return the class for a token, making it if this process does not have it yet."""
    cls = known(token)
    if cls is None:
        make, arguments = recipe
        cls = make(qualname.rpartition(".")[2], module, *arguments)
        cls.__module__ = module
        cls.__qualname__ = qualname
        remember(token, cls)
        _received.append(cls)
    return cls


def foreign_metaclasses(cls: type) -> list[type]:
    """Return the metaclasses by which libraries have built a class."""
    metaclass: type = type(cls)
    return [
        one
        for one in metaclass.__mro__
        if one.__module__ not in ("builtins", "abc", "enum", "typing")
        and not modules.is_own(one.__module__)
    ]


def is_structure(cls: type) -> bool:
    """Return whether this is a type of ctypes that LAYOUT describes completely."""
    ctypes = sys.modules.get("ctypes")
    return ctypes is not None and issubclass(
        cls, (ctypes.Structure, ctypes.Union, ctypes.Array, ctypes._SimpleCData)
    )


def _is_named_tuple(cls: type) -> bool:
    return tuple in cls.__bases__ and "_fields" in vars(cls) and "_make" in vars(cls)


# --- in the script --------------------------------------------------------------------


def annotations_of(owner: object) -> Pairs:
    """Return the annotations of a function or class that are types or strings."""
    try:
        if isinstance(owner, type) and sys.version_info < (3, 10):
            found = vars(owner).get("__annotations__", {})
        else:
            found = owner.__annotations__
    except (AttributeError, NameError):  # From 3.14 on they are evaluated only now.
        return ()
    return tuple(
        (name, value)
        for name, value in found.items()
        if isinstance(value, (type, str, type(None)))
        or type(value).__module__ in ("typing", "types")
    )


def recipe_of(cls: type) -> Recipe:
    """Return a function that makes an empty class like this one, and its arguments."""
    own = vars(cls)
    if isinstance(cls, enum.EnumMeta):
        return _enum_recipe(cast("type[enum.Enum]", cls))
    if is_structure(cls):
        layout = tuple((name, own[name]) for name in LAYOUT if name in own)
        return make_structure, (cls.__bases__, layout)
    if _is_named_tuple(cls):
        defaults = own["__new__"].__func__.__defaults__
        return make_named_tuple, (own["_fields"], defaults)
    body = tuple((n, own[n]) for n in ("__slots__", "__orig_bases__") if n in own)
    if "__dataclass_fields__" not in own:
        return make_class, (type(cls), cls.__bases__, body)
    parameters = own["__dataclass_params__"]
    options = tuple((name, getattr(parameters, name)) for name in DATACLASS_OPTIONS)
    fields = tuple(_fields_of(cls))
    return make_dataclass, (type(cls), cls.__bases__, body, options, fields)


def _enum_recipe(cls: type[enum.Enum]) -> Recipe:
    own = vars(cls)
    members = cls.__members__
    values = tuple((name, member._value_) for name, member in members.items())
    has_constructor = any(
        _is_function(vars(base).get(name))
        for base in cls.__mro__
        for name in ("__new_member__", "__init__")
        if base.__module__ != "enum"
    )
    boundary = getattr(cls, "_boundary_", None)
    if boundary is getattr(cls.__bases__[-1], "_boundary_", None):
        boundary = None
    kind = own["_member_type_"]
    if kind in (object, int, float, str) and not (has_constructor or boundary):
        return make_enum, (cls.__bases__, values)
    # Members are made by the first class that is written in C, from their contents.
    makers = (base for base in kind.__mro__ if "__new__" in vars(base))
    maker = next(base for base in makers if not _is_function(vars(base)["__new__"]))
    parts = tuple((n, v, _contents_of(members[n], maker)) for n, v in values)
    aliases = tuple(
        (value, member._name_)
        for value, member in own["_value2member_map_"].items()
        if member._name_ in members and not isinstance(member, enum.Flag)
    )
    return make_custom_enum, (cls.__bases__, maker, parts, aliases, boundary)


def _contents_of(member: enum.Enum, maker: type) -> object:
    """Return the arguments with which a built-in type makes an object like a member."""
    own = vars(maker)
    if maker is object:
        return ()
    if "__getnewargs__" in own:
        return own["__getnewargs__"](member)
    if "__reduce__" in own and maker is not set:
        return own["__reduce__"](member)[1]
    name = type(member).__name__
    raise TypeError(
        f"{name} is an enumeration of {maker.__name__}, so it needs a module"
    )


def _fields_of(cls: type) -> Iterator[tuple[str, bool, Pairs]]:
    """Yield a dataclass's fields: name, whether it is an InitVar, and options."""
    import dataclasses
    import inspect

    stored = {field.name for field in dataclasses.fields(cls)}
    parameters = inspect.signature(vars(cls).get("__init__", cls)).parameters
    for name, field in vars(cls)["__dataclass_fields__"].items():
        if name not in stored and name not in parameters:
            continue  # A ClassVar is an ordinary attribute.
        options = [(option, getattr(field, option)) for option in FIELD_OPTIONS]
        options.append(("metadata", tuple(field.metadata.items())))
        if getattr(field, "kw_only", False) is True:
            options.append(("kw_only", True))
        given = tuple(pair for pair in options if pair[1] is not dataclasses.MISSING)
        yield name, name not in stored, given


def attributes_of(cls: type) -> Iterator[tuple[str, object]]:
    """Yield the attributes that a class's recipe does not provide."""
    own = vars(cls)
    is_enum = isinstance(cls, enum.EnumMeta)
    provided = set(AUTOMATIC)
    if is_enum:
        provided.update(getattr(cls, "__members__", ()), ["__new__", "__new_member__"])
        provided.add("_new_member_")
    elif is_structure(cls):
        provided.update(LAYOUT, ["__ctype_be__", "__ctype_le__"])
        in_c = "CField", "getset_descriptor"
        provided.update(name for name in own if type(own[name]).__name__ in in_c)
    elif _is_named_tuple(cls):
        provided.update(own["_fields"], ["_fields", "_field_types", "__new__"])
        provided.update(["_field_defaults", "_fields_defaults"])
    has_generated = is_enum or _is_named_tuple(cls) or "__dataclass_fields__" in own
    for name, value in sorted(own.items()):
        if name in provided or isinstance(value, types.MemberDescriptorType):
            continue
        is_special = name.startswith("_") and name.endswith("_")
        if is_enum and is_special and not _is_users_method(value, cls):
            if name in TEXT_METHODS and _is_borrowed(cls, name):
                yield name, value
            continue
        if has_generated and _is_function(value) and not _is_users_method(value, cls):
            if name in SLOTS_STATE:
                yield name, SLOTS_STATE[name]
            continue
        yield name, value


def _is_borrowed(cls: type, name: str) -> bool:
    """Return whether an enumeration has a line such as `__str__ = str.__str__`."""
    method = vars(cls)[name]
    is_built_in = isinstance(method, (type(str.__str__), type(str.__format__)))
    return is_built_in and method is not getattr(cls.__bases__[-1], name)


def _get_fields(self: object) -> list[object]:
    return [getattr(self, name) for name in _stored_fields(self)]


def _set_fields(self: object, values: list[object]) -> None:
    for name, value in zip(_stored_fields(self), values):
        object.__setattr__(self, name, value)


def _stored_fields(instance: object) -> list[str]:
    import dataclasses

    return [field.name for field in dataclasses.fields(instance)]  # type: ignore[arg-type]


# How dataclasses pickles a frozen class with slots. Both ends must agree on it.
SLOTS_STATE = {"__getstate__": _get_fields, "__setstate__": _set_fields}


def has_own_constructor_only(item: object) -> bool:
    """Return whether an instance is plain data whose class has a __new__."""
    above = [vars(cls) for cls in type(item).__mro__[:-1]]
    makers = [own["__new__"] for own in above if "__new__" in own]
    has_hooks = any(not PICKLE_HOOKS.isdisjoint(own) for own in above)
    return bool(makers) and all(map(_is_function, makers)) and not has_hooks


def registrations_of(cls: type) -> Registrations:
    """Return what has been said about a class to copyreg and to abstract classes."""
    bases = [
        *vars(collections.abc).values(),
        *vars(sys.modules.get("numbers", abc)).values(),
    ]
    pairs = [(cls, member) for member in _registered_with(cls)]
    pairs += [(base, cls) for base in bases if cls in _registered_with(base)]
    found: Registrations = tuple((base, "register", (sub,)) for base, sub in pairs)
    if cls in copyreg.dispatch_table:
        found += ((copyreg, "pickle", (cls, copyreg.dispatch_table[cls])),)
    return found


def _registered_with(base: object) -> list[type]:
    describe = getattr(abc, "_get_dump", None)  # There is no public way to ask.
    if describe is None or not isinstance(base, abc.ABCMeta):
        return []
    return sorted(filter(None, (member() for member in describe(base)[0])), key=repr)


def _is_function(value: object) -> bool:
    return isinstance(getattr(value, "__func__", value), types.FunctionType)


def _is_users_method(value: object, cls: type) -> bool:
    """Tell a method that the user wrote from one that the standard library added."""
    function = getattr(value, "__func__", value)
    function = getattr(function, "__wrapped__", function)
    if not isinstance(function, types.FunctionType):
        return False
    if function.__globals__.get("__name__") in ("collections", "dataclasses", "enum"):
        return False
    code = function.__code__
    if code.co_filename != "<string>" or not code.co_name.startswith("__"):
        return True
    # Generated by exec(). Only the __init__ of a dataclass(init=False) is the user's.
    return not getattr(vars(cls).get("__dataclass_params__"), "init", True)


# --- on a node ------------------------------------------------------------------------


def make_class(
    name: str, module: str, metaclass: type, bases: tuple[type, ...], body: Pairs
) -> type:
    """Make an empty class without running a custom metaclass on the empty body."""
    maker = abc.ABCMeta if issubclass(metaclass, abc.ABCMeta) else type
    with _without_hooks(bases):
        return maker.__new__(metaclass, name, bases, dict(body, __module__=module))


@contextlib.contextmanager
def _without_hooks(bases: tuple[type, ...]) -> Iterator[None]:
    """Take away the user's __init_subclass__: what it did in the script is sent."""
    name = "__init_subclass__"
    above = {cls for base in bases for cls in base.__mro__}
    hooks = {
        cls: vars(cls)[name] for cls in above if name in vars(cls) and cls in _tokens
    }
    for cls in hooks:
        type.__delattr__(cls, name)
    try:
        yield
    finally:
        for cls, hook in hooks.items():
            type.__setattr__(cls, name, hook)


def register(registrations: Registrations) -> None:
    """Repeat what registrations_of has found."""
    for owner, method, arguments in registrations:
        getattr(owner, method)(*arguments)


def make_enum(name: str, module: str, bases: tuple[type, ...], members: Pairs) -> type:
    """Make an enumeration with these members."""

    def fill(namespace: dict[str, object]) -> None:
        namespace["__module__"] = module
        for member, value in members:
            namespace[member] = value

    return types.new_class(name, bases, exec_body=fill)


def make_custom_enum(
    name: str,
    module: str,
    bases: tuple[type, ...],
    maker: type,
    members: tuple[tuple[str, object, tuple[object, ...]], ...],
    aliases: tuple[tuple[object, str], ...],
    boundary: object,
) -> type:
    """Make an enumeration without its constructors, whose arguments are long gone."""
    remaining = iter(members)

    def make_member(cls: type, *_: object) -> object:
        _name, value, contents = next(remaining)
        member = vars(maker)["__new__"](cls, *contents)
        vars(member)["_value_"] = value
        return member

    def fill(namespace: dict[str, object]) -> None:
        namespace["__module__"] = module
        if members:
            namespace["__new__"], namespace["__init__"] = make_member, _do_nothing
        for member, value, _ in members:
            namespace[member] = value if isinstance(value, int) else None

    cls = types.new_class(name, bases, {"boundary": boundary} if boundary else {}, fill)
    own = vars(cls)
    own["_value2member_map_"].update((v, own["_member_map_"][n]) for v, n in aliases)
    return cls


def make_structure(
    name: str, module: str, bases: tuple[type, ...], layout: Pairs
) -> type:
    """Make a type of ctypes."""
    body = dict(layout, __module__=module)
    return types.new_class(name, bases, exec_body=lambda names: names.update(body))


def make_pointer(target: type) -> object:
    """Return ctypes's type of pointers to a type."""
    import ctypes

    return ctypes.POINTER(target)


def set_attribute(cls: type, name: str, value: object) -> None:
    """Set an attribute of a class, past its metaclass unless that is compiled."""
    try:
        type.__setattr__(cls, name, value)
    except TypeError:
        setattr(cls, name, value)


def make_named_tuple(
    name: str, module: str, fields: tuple[str, ...], defaults: tuple[object, ...] | None
) -> type:
    """Make a named tuple."""
    make = cast("Callable[..., type]", namedtuple)
    return make(name, fields, rename=True, defaults=defaults, module=module)


def make_dataclass(
    name: str,
    module: str,
    metaclass: type,
    bases: tuple[type, ...],
    body: Pairs,
    options: Pairs,
    fields: tuple[tuple[str, bool, Pairs], ...],
) -> type:
    """Make a dataclass, with the methods that this version of Python generates."""
    import dataclasses

    make_field = cast("Callable[..., object]", dataclasses.field)
    decorate = cast("Callable[..., type]", dataclasses.dataclass)
    annotations: dict[str, object] = {}
    declared: dict[str, object] = {}
    for field, is_init_var, pairs in fields:
        given = dict(pairs)
        given["metadata"] = dict(cast("Pairs", given["metadata"]))
        annotations[field] = dataclasses.InitVar if is_init_var else object
        declared[field] = make_field(**given)
    cls = make_class(name, module, metaclass, bases, body)
    slots = {field: vars(cls)[field] for field in declared if field in vars(cls)}
    for attribute, value in dict(declared, __annotations__=annotations).items():
        setattr(cls, attribute, value)
    # The generated __init__ calls __post_init__ only if that exists at this point.
    if not hasattr(cls, "__post_init__"):
        setattr(cls, "__post_init__", _do_nothing)  # noqa: B010
    decorate(cls, **dict(options))
    for attribute, value in slots.items():
        setattr(cls, attribute, value)
    return cls


def _do_nothing(*arguments: object) -> None:
    pass


def annotate(cls: type, annotations: Pairs) -> None:
    """Give a rebuilt class its annotations, and a dataclass its fields' types."""
    cls.__annotations__ = dict(annotations)
    _annotated.add(cls)
    _type_fields(cls)


def refresh_protocol(cls: type) -> None:
    """Have a Protocol list its members again; from 3.12 on, it does that only once."""
    if vars(cls).get("_is_protocol"):
        initialize = cast("Callable[..., None]", type(cls).__init__)
        initialize(cls, cls.__name__, cls.__bases__, {})
        if vars(cls).get("_is_runtime_protocol"):
            getattr(typing, "runtime_checkable")(cls)  # noqa: B009


def _type_fields(cls: type) -> None:
    for name, field in vars(cls).get("__dataclass_fields__", {}).items():
        for base in reversed(cls.__mro__):
            if base in _annotated or base not in _received:
                field.type = getattr(base, "__annotations__", {}).get(name, field.type)
    subclasses: list[type] = type.__subclasses__(cls)
    for subclass in subclasses:  # They may have been annotated first.
        _type_fields(subclass)
