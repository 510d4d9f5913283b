"""What a job needs besides its inputs when a node's Snakemake is to run it."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import Iterable, Iterator, Mapping

from snakemake_interface_common.exceptions import WorkflowError

from .internals import SnakemakeJob, SnakemakeRule, Workflow
from .job_files import cached_originals, inside, uncached
from .rules import members

# The configuration names the files of all rules. A job that reads a larger one has to
# say so, or every node would receive every reference genome.
CONFIGURED_BYTES_MAX = 100 << 20
# Signs that the jobs of a workflow depend on which files exist.
_LOOKS_AT_FILES = re.compile(
    r"glob|listdir|scandir|iterdir|\b(walk|exists|is_?file|is_?dir|checkpoints?)\b"
)


class WorkflowSources:
    """The files from which a node's Snakemake derives the same job as ours did."""

    def __init__(self, workflow: Workflow) -> None:
        self._workflow = workflow
        self._paths: list[str] | None = None
        self._looks_at_files = False

    def paths(self, job: SnakemakeJob) -> list[str]:
        """Return what to send ahead."""
        workflow = self._workflow
        if self._paths is None:
            self._paths = self._find_sources()
            self._looks_at_files = any(map(_looks_at_files, self._paths))
        configured = _files(_strings(workflow.config))
        paths = [
            *_files([*self._paths, *cached_originals(workflow)]),
            *(p for p in configured if os.path.getsize(p) <= CONFIGURED_BYTES_MAX),
            *_files(uncached(text, workflow) for text in parameters(job)),
        ]
        if not self._looks_at_files:
            return paths
        # Without a view or dummies, glob_wildcards() would silently find fewer.
        names = (name for name in os.listdir() if not name.startswith("."))
        return paths + [name for name in names if name != inside(sys.prefix)]

    def outside(self, job: SnakemakeJob) -> list[str]:
        """Return the job's sources that are outside the working directory."""
        workflow = self._workflow
        paths = [*_definition(workflow), *cached_originals(workflow)]
        # A script's name may contain wildcards, and its modules lie beside it.
        paths += (str(s.parent) for each in members(job) for s in _scripts(each.rule))
        found = (path for path in paths if os.path.exists(path) and not inside(path))
        return sorted(set(map(os.path.abspath, found)))

    def _find_sources(self) -> list[str]:
        try:
            return _files(self._workflow.dag.get_sources())
        except (FileNotFoundError, WorkflowError):  # git is missing, or has failed.
            return _files(_declared_sources(self._workflow))


def parameters(job: SnakemakeJob) -> list[str]:
    """Return the strings and paths in a job's `params`."""
    return list(_strings([list(member.params) for member in members(job)]))


def _definition(workflow: Workflow) -> Iterator[str]:
    """Yield the Snakefiles and the configuration."""
    yield from (each.get_path_or_uri(secret_free=True) for each in workflow.included)
    yield from map(str, workflow.configfiles)


def _scripts(rule: SnakemakeRule) -> Iterator[Path]:
    base = Path(rule.basedir.get_path_or_uri(secret_free=True))
    for script in filter(None, [rule.script, rule.notebook]):
        yield Path(os.path.relpath(base / script))


def _declared_sources(workflow: Workflow) -> Iterator[str]:
    """Yield the Snakefiles, the configuration, and all that lies beside scripts."""
    yield from _definition(workflow)
    for rule in workflow.rules:
        for path in filter(inside, _scripts(rule)):
            # The working directory holds data and results as well.
            yield from map(str, path.parent.rglob("*") if path.parent.name else [path])


def _strings(value: object) -> Iterator[str]:
    """Yield the strings and paths in a value, at any depth."""
    if isinstance(value, (str, Path)):
        yield str(value)
    elif isinstance(value, (Mapping, list, tuple, set)):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from _strings(item)


def _files(names: Iterable[str]) -> list[str]:
    """Return those of the names that are files in the working directory."""
    return sorted(filter(None, map(inside, filter(os.path.isfile, names))))


def _looks_at_files(path: str) -> bool:
    if not path.lower().endswith(("snakefile", ".smk", ".py")):
        return False
    return bool(_LOOKS_AT_FILES.search(Path(path).read_text(errors="replace")))
