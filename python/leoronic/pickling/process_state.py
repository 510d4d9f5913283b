"""Gives a worker the state of the process that a forked child of the script would have.

The first part runs in the script, at a pool's first call, and `ProcessState` on a node.
The settings of libraries are in settings.py, and logging is in logs.py.
"""

from __future__ import annotations

import builtins
import os
import re
import sys
import time
import types
import warnings
from functools import lru_cache
from importlib.machinery import ModuleSpec
from traceback import walk_stack
from typing import TYPE_CHECKING, Callable, Collection, Iterable, Mapping, cast

from .. import restore
from ..messages import IN_CALL, Filter, Need, Setup
from ..source import PYTHON

if TYPE_CHECKING:
    from ..settings import Setting

# Without a limit, each worker would start one thread for every core of its node.
THREAD_LIMITS = "OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"
# These describe a machine, so a node keeps its own.
MACHINE_VARIABLE = re.compile(
    r"(LEORONIC|LD|XDG|CONDA|SLURM)_.*|PYTHON.*|PATH|HOME|USER|LOGNAME|SHELL|PWD|TMPDIR"
    r"|HOSTNAME|DISPLAY|VIRTUAL_ENV"
)
# Python, notebooks and libraries set these for their own process.
INCIDENTAL_VARIABLE = re.compile(
    r"(JPY|KMP|PYDEVD|PYTEST|QT)_.*|LC_CTYPE|TERM|(GIT_)?PAGER|.*COLOR.*|MPLBACKEND|_.*"
    r"|DIRENV_DIFF"  # a copy of the whole environment, with its secrets
)
# No task gets these.
OF_A_SHELL = "OLDPWD", "SHLVL", "SHELLOPTS", "BASHOPTS", "TMP", "TEMP"
TIMERS = frozenset(["alarm", "setitimer"])
SIGNALLING = frozenset(["kill", "killpg", "pthread_kill", "raise_signal", "getsignal"])


# --- in the script --------------------------------------------------------------------


def variables_in(names: Iterable[str]) -> dict[str, str]:
    """Return the environment variables with these names, except a machine's own."""
    return {
        name: os.environ[name]
        for name in names
        if name.isidentifier()
        and name in os.environ
        and not MACHINE_VARIABLE.fullmatch(name)
    }


def assigned_variables() -> dict[str, str]:
    """Return the environment variables that the script has set, and the time zone."""
    try:
        with open("/proc/self/environ", "rb") as file:  # as it was at the start
            inherited = set(map(os.fsdecode, file.read().split(b"\0")))
    except OSError:
        return variables_in(["TZ"])
    new = (
        name for name, text in os.environ.items() if f"{name}={text}" not in inherited
    )
    return variables_in(
        ["TZ", *(n for n in new if not INCIDENTAL_VARIABLE.fullmatch(n))]
    )


def known_variables() -> list[str]:
    """Return the names of the variables that a call may rightly expect."""
    names = (n for n in os.environ if not INCIDENTAL_VARIABLE.fullmatch(n))
    return [name for name in variables_in(names) if name not in OF_A_SHELL]


def variable_names() -> frozenset[str]:
    """Return the names of all variables. Like `secrets`, it runs at every submit."""
    return _names_in(_environment())


def secrets() -> set[str]:
    """Return the names of the variables that stay on this machine."""
    return _secrets_in(_environment())


def _environment() -> object:
    """Return what changes with any variable, without decoding them all."""
    return tuple(getattr(os.environ, "_data", os.environ).items())


@lru_cache(maxsize=1)
def _names_in(environment: object) -> frozenset[str]:
    return frozenset(os.environ)


@lru_cache(maxsize=1)
def _secrets_in(environment: object) -> set[str]:
    from ..shared.secret_variables import secret_names  # Workers do not need it.

    return secret_names(variables_in(os.environ.keys() - OF_A_SHELL))


def without_secrets(variables: Mapping[str, str]) -> dict[str, str]:
    """Return those of some variables that may be sent."""
    withheld = secrets() if variables else ()
    return {name: text for name, text in variables.items() if name not in withheld}


def handler_needed_by(names: Collection[str]) -> str:
    """Say which of the script's signal handlers code with these names may rely on."""
    sends_any = not SIGNALLING.isdisjoint(names)
    if not sends_any and TIMERS.isdisjoint(names):
        return ""
    import signal

    from ..modules import is_own

    timed = signal.SIGALRM, signal.SIGVTALRM, signal.SIGPROF
    for number in signal.Signals if sends_any else timed:
        handler = signal.getsignal(number)
        if is_own(getattr(getattr(handler, "func", handler), "__module__", "")):
            remedy = "To use other machines, install it in the pool's initializer"
            return f"it may need the script's handler of {number.name}. {remedy}"
    return ""


def variable_advice(name: str) -> str:
    """Return why a call that uses a variable stays on this machine."""
    return f"it uses the variable {name}. To send that, add env=[{name!r}]"


def warning_filters() -> list[Filter]:
    """Return the filters of the warnings module."""
    return [
        Filter(action, _pattern(text), _name_of(category), _pattern(module), line)
        for action, text, category, module, line in warnings.filters
        if isinstance(category, type)
    ]


def _pattern(filter_part: re.Pattern[str] | str | None) -> str:
    if isinstance(filter_part, str):
        return re.escape(filter_part) + r"\Z"
    return "" if filter_part is None else filter_part.pattern


def _name_of(cls: type) -> str:
    return (
        cls.__name__
        if cls.__module__ == "builtins"
        else f"{cls.__module__}.{cls.__qualname__}"
    )


# --- on a node ------------------------------------------------------------------------


def adopt_variables(variables: Mapping[str, str]) -> None:
    """Set the script's variables, but keep the GPUs that the node has granted."""
    for name, value in variables.items():
        if name != "CUDA_VISIBLE_DEVICES" or "LEORONIC_GPU" not in os.environ:
            os.environ[name] = value


class WatchedEnviron(type(os.environ)):  # type: ignore[misc]
    """Gives up if a call asks for a variable that only the script has.

    Libraries ask for many that they can do without, so for them only secrets count.
    """

    unsent: dict[str, bool] = {}  # whether each is secret

    def __getitem__(self, name: str) -> object:
        if name in self.unsent and os.fsencode(name) not in os.environb:
            from ..modules import is_own

            # The frames above are those of get and getenv.
            names = (
                f.f_globals.get("__name__") for f, _ in walk_stack(sys._getframe(1))
            )
            asker = next(n for n in names if n not in ("os", "collections.abc"))
            if self.unsent[name] or is_own(asker):
                restore.context.give_up(Need.HOME, variable_advice(name))
        return super().__getitem__(name)


class ByName(type):
    """The type of a substitute for a category of warnings, which needs no import."""

    def __subclasscheck__(cls, other: type) -> bool:
        return cls.__name__ in map(_name_of, other.__mro__)


class AfterImport:
    """Stands in for a module's loader, to call a function when that has finished."""

    def __init__(self, spec: ModuleSpec, then: Callable[[], None]) -> None:
        self._spec = spec
        self._loader = spec.loader
        self._then = then

    def __getattr__(self, name: str) -> object:
        return getattr(self._loader, name)

    def exec_module(self, module: types.ModuleType) -> None:
        """Run the module with its own loader."""
        assert self._loader is not None
        self._spec.loader = module.__loader__ = self._loader
        self._loader.exec_module(module)
        self._then()


class ProcessState:
    """Imitates the script in this process."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self._waiting = list(setup.settings)
        self._is_deferring = True

    def begin(self) -> None:
        """Take over the process. A fork of the script does not need that."""
        setup = self._setup
        if self._waiting or setup.first_settings:
            sys.meta_path.insert(0, self)
        adopt_variables(setup.variables)
        time.tzset()
        os.environ[IN_CALL] = "1"
        for name in THREAD_LIMITS:
            os.environ.setdefault(name, os.environ.get("LEORONIC_CORES", "1"))
        unsent = set(setup.known_variables).difference(os.environ)
        WatchedEnviron.unsent = {n: n in setup.secret_variables for n in unsent}
        os.environ.__class__ = WatchedEnviron
        sys.argv = setup.argv
        sys.setrecursionlimit(setup.recursion_limit)
        if setup.python == PYTHON and not setup.requirements:
            sys.path += [path for path in setup.path if path not in sys.path]
        add_filter = cast("Callable[..., None]", warnings.filterwarnings)
        for action, text, name, module, line in reversed(setup.warning_filters):
            category = getattr(builtins, name, None) or ByName(name, (Warning,), {})
            add_filter(action, text, category, module, line)

    def add_first_settings(self) -> None:
        """Add the settings that only the process with the pool's first call gets."""
        self._waiting += self._setup.first_settings

    def defer_settings(self) -> None:
        """Wait for apply_settings, as the user's modules may set older values."""
        self._is_deferring = True

    def apply_settings(self, only: str = "") -> None:
        """Apply the settings of the libraries that have been imported by now."""
        self._is_deferring = True
        while self._waiting:  # A setting may import the library of another.
            due = [pair for pair in self._waiting if _is_imported(pair[0], only)]
            if not due:
                break
            setting = cast("Setting", restore.loads(due[0][1]))
            setting.function(*setting.arguments)
            self._waiting.remove(due[0])
        self._is_deferring = False

    def find_spec(
        self, name: str, path: object, target: object = None
    ) -> ModuleSpec | None:
        """Have a library that is imported during a call get its settings at once."""
        if self._is_deferring or all(name != package for package, _ in self._waiting):
            return None
        others = (finder for finder in sys.meta_path if finder is not self)
        specs = (f.find_spec(name, None) for f in others if hasattr(f, "find_spec"))
        spec = next(filter(None, specs), None)
        if spec is not None and hasattr(spec.loader, "exec_module"):
            loader = AfterImport(spec, lambda: self.apply_settings(only=name))
            spec.loader = loader  # type: ignore[assignment]
        return spec


def _is_imported(package: str, only: str) -> bool:
    """During an import, other packages in sys.modules may still be incomplete."""
    return package == only if only else not package or package in sys.modules
