"""Carries what a script has set in libraries to its workers, as a fork would.

Some settings are made by functions, such as decimal's precision: LIBRARIES lists those
that are known. Others are made by assignment, as in `mp.dps = 50`: those are found in
the user's source, and their current values are sent.

Only settings that differ from the default are taken, so that a named pool's key is the
same in every version of Python. A node applies a library's settings when it has
imported that library, so they never make it import one.
"""

from __future__ import annotations

import re
import sys
import types
import warnings
from typing import Callable, Dict, Iterator, Mapping, NamedTuple, Sequence, cast

from . import modules, restore
from .classes import Pairs

Function = Callable[..., object]
Keywords = Dict[str, object]

# A statement such as `a.b = ` or `a.b["key"] = `.
ASSIGNMENT = re.compile(
    r"""(?:^|;)[ \t]*(?!self\.)([^\W\d]\w*)((?:\.\w+)*)(?:\[["']([^"'\n]+)["']\])?"""
    r"[ \t]*[-+*/|]?=(?!=)",
    re.MULTILINE,
)
OF_THE_PROCESS = ("sys", "os", "leoronic")  # Assignments to these do not travel.
USUAL_UMASK, USUAL_CSV_FIELD_CHARS, USUAL_INT_DIGITS = 0o022, 131072, 4300


class Setting(NamedTuple):
    """A call that repeats a setting on a node."""

    package: str  # It is made when this has been imported; "" means at once.
    function: Function
    arguments: tuple[object, ...]


def current() -> list[Setting]:
    """Return the settings of this process."""
    found = [
        setting
        for module, read in LIBRARIES.items()
        if module in sys.modules
        for setting in read()
    ]
    return found + list(_assigned())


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
    with open("/proc/self/status") as file:  # os.umask would change it for all threads.
        found = re.search(r"^Umask:\s*(\d+)", file.read(), re.MULTILINE)
    if found and int(found[1], 8) != USUAL_UMASK:
        yield _setter("os", "umask", int(found[1], 8))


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
    layout = {"precision": 8, "threshold": 1000, "linewidth": 75, "suppress": False}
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
    }
    config = _changed(_call("sklearn", "get_config"), usual)
    if config:
        yield _setter("sklearn", "set_config", **config)


LIBRARIES: Mapping[str, Callable[[], Iterator[Setting]]] = {
    "sys": _of_python,
    "csv": _of_csv,
    "decimal": _of_decimal,
    "locale": _of_locale,
    "numpy": _of_numpy,
    "pandas": _of_pandas,
    "sklearn": _of_sklearn,
}


# --- settings that assignments make ---------------------------------------------------


def _assigned() -> Iterator[Setting]:
    places: dict[tuple[str, str, str], None] = {}
    for name in ["__main__", *sorted(modules.loaded_own_modules())]:
        namespace, source = vars(sys.modules[name]), modules.source_of(name)
        cells = namespace.get("In") if name == "__main__" else None
        texts = [source.text if source else "", *(cells if type(cells) is list else ())]
        for root, path, key in ASSIGNMENT.findall("\n".join(map(str, texts))):
            if path or key:
                module, start = _home_of(
                    root, namespace.get(root, sys.modules.get(root))
                )
                if module and modules.top_level(module) not in OF_THE_PROCESS:
                    places[module, (start + path).lstrip("."), key] = None
    for module, path, key in sorted(places):
        try:
            value = restore.find(module, path)
            value = cast("Keywords", value)[key] if key else value
        except Exception:
            continue  # The statement has not run, or its name meant something else.
        yield Setting(_package_of(module), _assign, (module, path, key, value))


def _home_of(name: str, item: object) -> tuple[str, str]:
    """Return the installed module that has an object, and its name there, or ""."""
    if isinstance(item, types.ModuleType):
        return ("", "") if modules.is_own(item.__name__) else (item.__name__, "")
    module = (item if isinstance(item, type) else type(item)).__module__
    for home in modules.top_level(module), module:
        if item is not None and not modules.is_own(home):
            if getattr(sys.modules.get(home), "__dict__", {}).get(name) is item:
                return home, name
    return "", ""


def _assign(module: str, path: str, key: str, value: object) -> None:
    if key:
        cast("Keywords", restore.find(module, path))[key] = value
    else:
        owner, _, name = path.rpartition(".")
        setattr(restore.find(module, owner), name, value)


# --- on a node ------------------------------------------------------------------------


def apply_then_call(
    settings: Sequence[Setting], function: Function | None, args: Sequence[object]
) -> None:
    """Stand in for the initializer, to apply settings that hold the user's own code."""
    for setting in settings:
        setting.function(*setting.arguments)
    if function is not None:
        function(*args)
