"""Carries what a script has set in libraries to its workers, as a fork would.

LIBRARIES lists the few whose settings are read through their own functions, such as
decimal's precision. pickling/library_changes.py finds all others in the user's source.

Only settings that differ from the default are taken, so that a named pool's key is the
same in every version of Python. A node applies a library's settings when it has
imported that library, so they never make it import one.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import sys
import warnings
from typing import Callable, Dict, Iterator, Mapping, NamedTuple, Sequence, Tuple, cast

from . import modules, restore
from .classes import Pairs
from .messages import IN_CALL, Need

Function = Callable[..., object]
Keywords = Dict[str, object]
Arguments = Tuple[Tuple[object, ...], Pairs]

# The functions whose effect LIBRARIES reads.
READ_BACK = (
    *(("numpy", "seterr"), ("numpy", "set_printoptions"), ("sklearn", "set_config")),
    *(("pandas", "set_option"), ("pandas", "reset_option")),
)
FOR_FILES = "agg", "cairo", "pdf", "pgf", "ps", "svg"  # the backends of matplotlib
USUAL_UMASK, USUAL_CSV_FIELD_CHARS, USUAL_INT_DIGITS = 0o022, 131072, 4300


class Setting(NamedTuple):
    """A call that repeats a setting on a node."""

    package: str  # It is made when this has been imported; "" means at once.
    function: Function
    arguments: tuple[object, ...]

    @property
    def is_unrepeatable(self) -> bool:
        """Whether calls that use its package must run in a fork of the script."""
        return self.function is need_fork

    @property
    def name(self) -> str:
        """What it sets or calls, for messages."""
        module, path = (*self.arguments, ())[:2]
        return label(str(module), path if isinstance(path, tuple) else [path])


def current() -> list[Setting]:
    """Return the settings of the imported LIBRARIES."""
    return [
        setting
        for module, read in LIBRARIES.items()
        if module in sys.modules
        for setting in read()
    ]


def _call(
    module: str, function: str, args: Sequence[object] = (), kwargs: Pairs = ()
) -> object:
    return cast("Function", restore.find(module, function))(*args, **dict(kwargs))


def _setter(module: str, function: str, *args: object, **kwargs: object) -> Setting:
    arguments = module, function, args, tuple(kwargs.items())
    return Setting(_package_of(module), _call, arguments)


def _package_of(module: str) -> str:
    return "" if modules.is_standard(module) else modules.top_level(module)


def _changed(now: object, usual: Mapping[str, object]) -> Keywords:
    values = cast("Keywords", now)
    return {
        key: values[key] for key in usual if values.get(key, usual[key]) != usual[key]
    }


# --- settings that functions make -----------------------------------------------------


def _of_python() -> Iterator[Setting]:
    digits = getattr(sys, "get_int_max_str_digits", lambda: USUAL_INT_DIGITS)()
    if digits != USUAL_INT_DIGITS:
        yield _setter("sys", "set_int_max_str_digits", digits)
    umask = own_umask()
    if umask not in (None, USUAL_UMASK):
        yield _setter("os", "umask", umask)


def own_umask() -> int | None:
    """Return this process's umask, if the kernel tells it."""
    with open("/proc/self/status") as file:  # os.umask would change it for all threads.
        found = re.search(r"^Umask:\s*(\d+)", file.read(), re.MULTILINE)
    return int(found[1], 8) if found else None


def _of_csv() -> Iterator[Setting]:
    limit = _call("csv", "field_size_limit")
    if limit != USUAL_CSV_FIELD_CHARS:
        yield _setter("csv", "field_size_limit", limit)


def _of_decimal() -> Iterator[Setting]:
    import decimal

    context = decimal.getcontext().copy()
    context.clear_flags()
    traps: list[type[decimal.DecimalException]]
    traps = [decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow]
    usual = decimal.Context(
        28, decimal.ROUND_HALF_EVEN, -999999, 999999, 1, 0, [], traps
    )
    if repr(context) != repr(usual):
        yield _setter("decimal", "setcontext", context)


def _of_locale() -> Iterator[Setting]:
    import locale

    for category in "LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME":
        name = locale.setlocale(getattr(locale, category))
        if name != "C":
            yield _setter("locale", "setlocale", getattr(locale, category), name)


def _of_numpy() -> Iterator[Setting]:
    usual = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}
    errors = _changed(_call("numpy", "geterr"), usual)
    if errors:
        yield _setter("numpy", "seterr", **errors)
    layout: Keywords = {"precision": 8, "threshold": 1000, "linewidth": 75}
    layout.update(suppress=False, edgeitems=3, nanstr="nan", infstr="inf", sign="-")
    layout.update(floatmode="maxprec", legacy=False, formatter=None)
    printing = _changed(_call("numpy", "get_printoptions"), layout)
    if printing:
        yield _setter("numpy", "set_printoptions", **printing)


def _of_pandas() -> Iterator[Setting]:
    # There is no public way to list the options with their defaults.
    options = getattr(
        sys.modules.get("pandas._config.config"), "_registered_options", {}
    )
    for name, option in sorted(options.items()):
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # Some are deprecated.
            value = _call("pandas", "get_option", [name])
        if value != option.defval:
            yield _setter("pandas", "set_option", name, value)


def _of_sklearn() -> Iterator[Setting]:
    usual = {
        "assume_finite": False,
        "enable_metadata_routing": False,
        "transform_output": "default",
        "array_api_dispatch": False,
        "print_changed_only": True,
        "skip_parameter_validation": False,
        "working_memory": 1024,
    }
    config = _changed(_call("sklearn", "get_config"), usual)
    if config:
        yield _setter("sklearn", "set_config", **config)


def of_matplotlib() -> Iterator[Setting]:
    """Yield what gives a worker the current rcParams, whatever has set them."""
    from matplotlib import rcParams, rcParamsOrig  # type: ignore[import-not-found]

    usual = dict(dict.items(rcParamsOrig), backend=None)
    changed = {k: v for k, v in dict.items(rcParams) if v != usual.get(k)}
    if str(changed.get("backend")).lower() not in FOR_FILES:
        changed.pop("backend", None)
    calls = (("rc_file_defaults",), ()), (("rcParams", "update"), (changed,))
    for path, args in calls:
        yield Setting(
            "matplotlib", repeat, ("matplotlib", path, (args, ()), "", path[0])
        )


def of_first_call() -> Iterator[Setting]:
    """Yield the state of numpy's generator, with which all workers would draw alike."""
    if "numpy.random" in sys.modules:
        state = cast("Sequence[object]", _call("numpy.random", "get_state"))
        if isinstance(state, tuple):
            plain = state[0], state[1].tolist(), *state[2:]
            yield _setter("numpy.random", "set_state", plain)


LIBRARIES: Mapping[str, Callable[[], Iterator[Setting]]] = {
    "sys": _of_python,
    "csv": _of_csv,
    "decimal": _of_decimal,
    "locale": _of_locale,
    "numpy": _of_numpy,
    "pandas": _of_pandas,
    "sklearn": _of_sklearn,
}


# --- settings that are found in the source --------------------------------------------


def follow(module: str, path: Sequence[object]) -> object:
    """Return what a path leads to. Its steps are "attribute", (key,) and () to call."""
    found = restore.find(module)
    for step in path:
        if isinstance(step, tuple):
            found = (
                cast("Keywords", found)[step[0]] if step else cast("Function", found)()
            )
        elif hasattr(found, str(step)) or not hasattr(found, "__path__"):
            found = getattr(found, str(step))
        else:
            found = _submodule(f"{vars(found)['__name__']}.{step}")
    return found


def _submodule(name: str) -> object:
    """Import a submodule on a node; the script has those that it has used."""
    return restore.find(name) if IN_CALL in os.environ else sys.modules[name]


def label(module: str, path: Sequence[object]) -> str:
    """Return a path as the user would write it."""
    for step in path:
        if isinstance(step, tuple):
            module += f"[{step[0]!r}]" if step else "()"
        else:
            module += "[...]" if step is ... else f".{step}"
    return module


def copy_of(table: object) -> object:
    """Return the contents of a mapping, list or set."""
    if isinstance(table, Mapping):  # Reading an item of a subclass may compute it.
        return dict(dict.items(table) if isinstance(table, dict) else table.items())
    return set(table) if isinstance(table, set) else list(cast("list[object]", table))


def assignment(module: str, path: tuple[object, ...], value: object) -> Setting:
    """Return the setting that puts a value there. A last step of ... fills a table."""
    last = path[-1]
    has_key = isinstance(last, tuple) and isinstance(last[0], str) and last[0]
    names, key = (path[:-1], has_key) if has_key else (path, "")
    if all(isinstance(name, str) for name in names):
        # The keys of stored results rest on this form.
        arguments = module, ".".join(map(str, names)), key, value
        return Setting(_package_of(module), _assign, arguments)
    return Setting(_package_of(module), _put, (module, path, value))


# --- on a node ------------------------------------------------------------------------

_repeated: set[object] = set()  # A call may be waiting for several packages.
_setters: list[Setting] = []  # that have been repeated, and may be again
_assigned: dict[tuple[str, tuple[object, ...]], None] = {}


def in_force() -> list[Setting]:
    """Return the settings that this worker has, with their current values."""
    found = [*_setters, *current()]
    for module, path in _assigned:
        is_table = path[-1] is ...
        with contextlib.suppress(AttributeError, LookupError):  # A call has deleted it.
            value = (
                copy_of(follow(module, path[:-1])) if is_table else follow(module, path)
            )
            found.append(assignment(module, path, value))
    return found


def _assign(module: str, path: str, key: str, value: object) -> None:
    names = path.split(".") if path else []
    _put(module, [*names, (key,)] if key else names, value)


def _put(module: str, path: Sequence[object], value: object) -> None:
    owner = follow(module, path[:-1])
    last = path[-1]
    _assigned[module, tuple(path)] = None
    if isinstance(last, str):
        setattr(owner, last, value)
    elif isinstance(last, tuple):
        cast("Keywords", owner)[last[0]] = value
    elif isinstance(owner, list):
        owner[:] = cast("list[object]", value)
    elif isinstance(owner, set):
        owner ^= owner ^ cast("set[object]", value)
    else:
        table = cast("Keywords", owner)
        items = cast("Keywords", value)
        for key in set(table) - set(items):
            del table[key]
        # A bare object stands for "not set", and the library knows only its own.
        table.update({k: v for k, v in items.items() if type(v) is not object})


def repeat(
    module: str,
    path: Sequence[object],
    arguments: Arguments,
    origin: str,
    number: int | str,
) -> None:
    """Repeat a call that importing `origin` made."""
    # Even so, a plain setter is called again: an earlier one may have overridden it.
    is_plain = str(path[-1]).startswith(("set", "use", "rc", "update"))
    if number in _repeated or (_is_imported(origin) and not is_plain):
        return
    _repeated.add(number)
    try:
        function = cast("Function", follow(module, path))
        setter = functools.partial(function, **dict(arguments[1]))
        setter(*arguments[0])
        if is_plain:
            _setters.append(Setting("", setter, arguments[0]))
    except Exception:  # It may concern the script's screen, for example.
        need_fork(f"call of {label(module, path)}")


def repeat_import(module: str) -> None:
    """Import a module for what that does to another library."""
    try:
        restore.find(module)
    except Exception:
        need_fork(f"import of {module}")


def need_fork(what: str, origin: str = "") -> None:
    """Give up for what the script has done, unless importing `origin` has done it."""
    if not _is_imported(origin):
        remedy = "To use other machines, move that to the pool's initializer"
        restore.context.give_up(Need.FORK, f"it may need the script's {what}. {remedy}")


def _is_imported(origin: str) -> bool:
    return origin != "__main__" and origin in sys.modules


def apply_then_call(
    settings: Sequence[Setting], function: Function | None, args: Sequence[object]
) -> None:
    """Stand in for the initializer, to apply settings that hold the user's own code."""
    for setting in settings:
        setting.function(*setting.arguments)
    if function is not None:
        function(*args)
