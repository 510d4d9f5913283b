"""Checks the options of a Cluster, and turns them into the node's own."""

from __future__ import annotations

import os
import re
import shlex
import sys
from typing import Iterable, Mapping, NamedTuple, Sequence, Union

from ..inputs.call_files import check_sendable
from ..messages import PROGRAM, digest_of
from ..shared.control import ask
from ..shared.task_options import ATTEMPT, OUTCOME, START, options_of

PathLike = Union[str, "os.PathLike[str]"]

KNOWN = {option.name: option for option in options_of("pool")}
PER_CALL = [name for name, option in KNOWN.items() if option.effect is ATTEMPT]
NOT_IN_PLACE = "results", "no-results", "no-remove", "no-send"


class PoolOptions(NamedTuple):
    """How a pool runs its calls."""

    name: str  # "" for a pool that ends with the script
    max_workers: int | None
    send: tuple[str, ...]
    interpreter: str
    requirements: tuple[str, ...]  # arguments for pip, as a node sees them
    wheels: dict[str, bytes]  # the files that they name, by path in the program folder
    given: dict[str, list[str]]  # options of leoronic_run, by name
    timeout_s: float  # 0 for none
    calls_per_process: int = sys.maxsize  # at most

    def with_calls_per_process(self, count: int | None) -> PoolOptions:
        """Return them with a value of max_tasks_per_child."""
        _check_count("max_tasks_per_child", count)
        return self._replace(calls_per_process=count or sys.maxsize)

    def words(self, without: Sequence[str] = ()) -> list[str]:
        """Return the options as leoronic_run takes them."""
        skipped = *without, "direct"  # The pool sees to that itself.
        return _words({k: v for k, v in self.given.items() if k not in skipped})

    @property
    def variables(self) -> dict[str, str]:
        """Those of the option `env`."""
        return dict(text.partition("=")[::2] for text in self.given.get("env", ()))

    @property
    def cores(self) -> int:
        """How many cores each call needs."""
        return int(self.given.get("cores", ["1"])[-1])

    @property
    def priority(self) -> int:
        """The priority of the pool's tasks."""
        return int(self.given.get("priority", ["0"])[-1])

    @property
    def retries(self) -> int:
        """How often a call that has failed is run again."""
        return int(self.given.get("retries", ["0"])[-1])

    @property
    def runs_anywhere(self) -> bool:
        """Whether the calls may run in a child of the script."""
        is_placed = any(KNOWN[name].effect in (START, OUTCOME) for name in self.given)
        return self.may_run_in_place and not (is_placed or self.chooses_python)

    @property
    def chooses_python(self) -> bool:
        """Whether calls are to have other packages than the script's."""
        return bool(self.interpreter or self.requirements)

    @property
    def asks_for_nodes_programs(self) -> bool:
        """Whether the options speak of what is installed on the nodes."""
        return (
            self.chooses_python
            or "needs" in self.given
            or any("worker:has_" in text for text in self.given.get("if", ()))
        )

    @property
    def fixes_programs(self) -> bool:
        """Whether the options leave no choice of whose programs the calls use."""
        chosen = set(self.given.get("programs", ())) - {"any"}
        return bool(chosen) or "no-send" in self.given

    @property
    def may_run_in_place(self) -> bool:
        """Whether nothing asks that calls see only some files, or return only some."""
        return self.given.keys().isdisjoint(NOT_IN_PLACE)

    @property
    def wants_nodes_paths(self) -> bool:
        """Whether paths outside the directory are meant to be those of each node."""
        return "node" in self.given.get("programs", ())

    @property
    def may_fork(self) -> bool:
        """Whether calls may run in forks of the script, of which no node knows."""
        return not self._against_forks()

    @property
    def most_forks(self) -> int:
        """How many calls run at once in forks, as in a process pool."""
        return self.max_workers or max(len(os.sched_getaffinity(0)) // self.cores, 1)

    def _against_forks(self) -> list[str]:
        others = {"python": self.interpreter, "requirements": self.requirements}
        given = {**self.given, **others, "programs": self.wants_nodes_paths}
        names = *NOT_IN_PLACE, *others, "programs", "on", "if", "after", "needs"
        return [name for name in names if given.get(name)]

    def refusal(self, why: str) -> str:
        """Return the error for calls that the options keep from what they need."""
        option = self._against_forks()[0].replace("-", "_")
        return f"a call must run directly here, which `{option}` rules out: {why}"

    def outcome_words(self) -> list[str]:
        """Return what the results of a named pool depend on, besides its calls."""
        given = {k: v for k, v in self.given.items() if KNOWN[k].effect is OUTCOME}
        variables = given.pop("env", [])  # Stored keys have them without --env.
        others = _words(dict(sorted(given.items())))
        return [self.interpreter, *self.requirements, *variables, *others]


def _words(given: Mapping[str, list[str]]) -> list[str]:
    words = []
    for name, values in given.items():
        option = KNOWN[name]
        if option.metavar:
            words += [word for value in values for word in (option.spelling, value)]
        else:
            words.append(option.spelling)
    return words


def as_paths(paths: PathLike | Iterable[PathLike]) -> list[str]:
    """Return one path, or several, as a list of strings."""
    several = [paths] if isinstance(paths, (str, os.PathLike)) else paths
    return [os.fspath(path) for path in several]


def parse(
    name: str,
    send: PathLike | Iterable[PathLike],
    max_workers: int | None,
    python: PathLike,
    requirements: PathLike | Iterable[PathLike],
    others: Mapping[str, object],
) -> PoolOptions:
    """Check everything that can be checked before the first call."""
    if not re.fullmatch(r"([A-Za-z0-9][\w.-]{0,29})?", name, re.ASCII):
        remedy = "Use up to 30 letters, digits, dots, dashes and underscores"
        raise ValueError(f"name can't be {name!r}. {remedy}")
    _check_count("max_workers", max_workers)
    given = _run_options(others)
    # Tasks named by `after` may not exist yet. With no values, nothing is added.
    checked = _words(
        {key: values for key, values in given.items() if key not in ("after", "direct")}
    )
    ask("submit", "--name", name or "pool", *checked, "--no-send", "true", "--")
    if "at-most" in given:  # A named pool is two jobs.
        max_workers = min(int(given["at-most"][-1]), max_workers or sys.maxsize)
    paths = tuple(map(check_sendable, as_paths(send)))
    arguments, wheels = _pip_arguments(as_paths(requirements))
    timeout = given.get("timeout")
    seconds = float(ask("pool_seconds", timeout[-1])) if timeout else 0.0
    options = PoolOptions(
        name, max_workers, paths, os.fspath(python), arguments, wheels, given, seconds
    )
    if "direct" in given and not options.may_run_in_place:
        raise ValueError(options.refusal("it has direct=True"))
    return options


def _check_count(option: str, count: int | None) -> None:
    if count is not None and not isinstance(count, int):
        raise TypeError(f"{option} must be an integer")
    if count is not None and count <= 0:
        raise ValueError(f"{option} must be greater than 0")


def _run_options(others: Mapping[str, object]) -> dict[str, list[str]]:
    given: dict[str, list[str]] = {}
    for keyword, value in others.items():
        name = keyword.rstrip("_").replace("_", "-")  # `if` is written if_
        if name not in KNOWN:
            flags_last = sorted(KNOWN, key=lambda name: not KNOWN[name].metavar)
            known = ", ".join(flags_last).replace("-", "_")
            raise TypeError(f"Cluster has no option {keyword!r}. It takes {known}")
        if not KNOWN[name].metavar and not isinstance(value, (bool, type(None))):
            raise TypeError(f"{keyword} must be True or False")
        if isinstance(value, Mapping):
            given[name] = [f"{key}={item}" for key, item in value.items()]
        elif isinstance(value, (list, tuple)):
            given[name] = [str(item) for item in value]
        elif value is not None and value is not False:
            given[name] = [str(value)]
    if "env" in given:
        given["env"] = [_with_value(variable) for variable in given["env"]]
    return {name: values for name, values in given.items() if values}


def _with_value(variable: str) -> str:
    if "=" in variable:
        return variable
    if variable not in os.environ:
        raise ValueError(f"env names {variable}, which is not set")
    return f"{variable}={os.environ[variable]}"


def _pip_arguments(lines: Sequence[str]) -> tuple[tuple[str, ...], dict[str, bytes]]:
    """Return pip's arguments on a node, and the local files that must go along."""
    arguments: list[str] = []
    files: dict[str, bytes] = {}
    for line in lines:
        for word in shlex.split(line) if line.startswith("-") else [line]:
            is_path = "/" in word or word.endswith((".whl", ".txt", ".tar.gz", ".zip"))
            is_folder = arguments[-1:] in (["-f"], ["--find-links"])
            if (is_path or is_folder) and "://" not in word and word[0] != "-":
                word, found = _read_local(word)
                files.update(found)
            arguments.append(word)
    return tuple(arguments), files


def _read_local(path: str) -> tuple[str, dict[str, bytes]]:
    """Read a file or a folder, and return the name that it has in a workspace."""
    path = os.path.abspath(path)
    inside = [os.path.join(top, n) for top, _, names in os.walk(path) for n in names]
    contents = {}
    for file_path in sorted(inside) if os.path.isdir(path) else [path]:
        with open(file_path, "rb") as file:
            contents[os.path.relpath(file_path, os.path.dirname(path))] = file.read()
    # With the digest in the name, a rebuilt wheel gets a new environment.
    folder = "wheels/" + digest_of(*contents, *contents.values())
    files = {f"{folder}/{name}": data for name, data in contents.items()}
    return f"./{PROGRAM}/{folder}/{os.path.basename(path)}", files
