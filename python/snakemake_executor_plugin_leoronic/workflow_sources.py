"""What a job needs besides its inputs when a node's Snakemake is to run it."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Iterable, Iterator, Mapping

from snakemake_interface_common.exceptions import WorkflowError

from .internals import SnakemakeJob, Workflow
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
        """Return what to send. Raises WorkflowError if the Snakefile cannot be sent."""
        workflow = self._workflow
        if inside(workflow.main_snakefile) is None:
            raise WorkflowError(
                f"Leoronic cannot run {job.name}: it needs the Snakefile, which is "
                "outside the working directory. Add 'localrule: True' to the rule."
            )
        if self._paths is None:
            self._paths = self._find_sources()
            self._looks_at_files = any(map(_looks_at_files, self._paths))
        configured = _files(_strings(workflow.config))
        params = _strings([list(member.params) for member in members(job)])
        paths = [
            *_files([*self._paths, *cached_originals(workflow)]),
            *(p for p in configured if os.path.getsize(p) <= CONFIGURED_BYTES_MAX),
            *_files(uncached(text, workflow) for text in params),
        ]
        if not self._looks_at_files:
            return paths
        # With only some of the files, glob_wildcards() would silently find fewer.
        return paths + [name for name in os.listdir() if not name.startswith(".")]

    def _find_sources(self) -> list[str]:
        try:
            return _files(self._workflow.dag.get_sources())
        except FileNotFoundError:  # Snakemake calls git, which is not installed.
            return _files(_declared_sources(self._workflow))


def _declared_sources(workflow: Workflow) -> Iterator[str]:
    """Yield the Snakefiles, the configuration, and all that lies beside scripts."""
    yield from (each.get_path_or_uri(secret_free=True) for each in workflow.included)
    yield from map(str, workflow.configfiles)
    for rule in workflow.rules:
        base = Path(rule.basedir.get_path_or_uri(secret_free=True))
        for script in filter(None, [rule.script, rule.notebook]):
            path = Path(os.path.relpath(base / script))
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
