"""Which files a job is sent, and how both directories are prepared for it."""

from __future__ import annotations

import glob
import os
import re
import shlex
from pathlib import Path
from typing import Iterable

from snakemake_interface_common.exceptions import WorkflowError

from .internals import JobFile, SnakemakeJob, Workflow
from .job_task import PathCheck
from .rules import members

# Indexes that replace the extension of their file, as in reads.bam and reads.bai.
INDEX_EXTENSIONS = (".bai", ".crai", ".dict")
_ABSOLUTE_PATH = re.compile(r"""(?<![\w./}])/[^\s'"`;&|()<>,:*?]+""")
_QUOTED_PATH = re.compile(r"""(?:^|['"])(/[^'"\n]+)""")
_OF_THE_KERNEL = ("/dev/", "/proc/", "/sys/")
_UPWARD_PATH = re.compile(r"""(?<![\w./])(?:\.\./)+[^\s/'"`;&|()<>,:]+""")


def inside(path: str | Path | JobFile) -> str | None:
    """Return a path relative to the working directory, or None if it is outside."""
    relative = os.path.relpath(path)
    return None if relative.split(os.sep)[0] == os.pardir else relative


def _cache_of(workflow: Workflow) -> str:
    """Return the directory below which Snakemake keeps copies, by absolute path."""
    return os.path.join(workflow.sourcecache.runtime_cache_path, "file")


def uncached(text: str, workflow: Workflow) -> str:
    """Replace the copies that `workflow.source_path` returns with their originals."""
    return text.replace(_cache_of(workflow) + "/", "/")


def names_download(text: str, workflow: Workflow) -> bool:
    """Return whether a text names such a copy that has no original on this machine."""
    return str(workflow.sourcecache.runtime_cache_path) in uncached(text, workflow)


def cached_originals(workflow: Workflow) -> list[str]:
    """Return the files of which Snakemake has made such a copy."""
    copies = Path(_cache_of(workflow)).rglob("*")
    return [uncached(str(copy), workflow) for copy in copies if copy.is_file()]


def _products(job: SnakemakeJob) -> list[JobFile]:
    return [*job.output, *job.log, *([job.benchmark] if job.benchmark else [])]


def check(job: SnakemakeJob) -> None:
    """Raise WorkflowError if a node could not reach one of the job's files."""
    for member in members(job):
        for path in [*member.input, *_products(member)]:
            if path.is_storage:
                raise WorkflowError(
                    f"Leoronic cannot run rule {member.rule.name}: {path} belongs to a "
                    "storage plugin. Add 'localrule: True' to the rule."
                )


def prepare(job: SnakemakeJob, workflow: Workflow) -> None:
    """Remove old outputs here, so that none passes for a result or mixes with one."""
    for member in members(job):
        workflow.async_run(member.check_protected_output())
        workflow.async_run(member.remove_existing_output())
        for path in _updated(member):
            workflow.persistence.backup_output(Path(path))
    for folder in folders(job):
        os.makedirs(folder, exist_ok=True)


def _updated(job: SnakemakeJob) -> list[str]:
    """Return the existing outputs that are marked with update()."""
    updated = (path for path in job.output if path.flags.get("update"))
    return [str(path) for path in updated if os.path.exists(path)]


def _declared(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    """Return the existing files that a job declares, except downloaded sources."""
    paths = [uncached(str(path), workflow) for path in job.input]
    paths += [path for member in members(job) for path in _updated(member)]
    return [path for path in paths if not names_download(path, workflow)]


def inputs(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    """Return the job's inputs in this directory."""
    return [path for path in map(inside, _declared(job, workflow)) if path]


def side_files(paths: set[str]) -> list[str]:
    """Return the files that tools open without being told: ref.fa.fai for ref.fa."""
    stems = {os.path.splitext(path)[0] for path in paths}
    found = []
    for folder in {os.path.dirname(path) for path in paths}:
        for name in os.listdir(folder or "."):
            path = os.path.join(folder, name)
            stem, extension = os.path.splitext(path)
            is_index = extension in INDEX_EXTENSIONS and stem in stems
            is_extended = stem in paths or os.path.splitext(stem)[0] in paths
            if (is_index or is_extended) and os.path.isfile(path):
                found.append(path)
    return sorted(found)


def folders(job: SnakemakeJob) -> list[str]:
    """Return the directories of the job's outputs, logs and benchmarks."""
    paths = (inside(path) or path for each in members(job) for path in _products(each))
    return sorted({os.path.dirname(path) or "." for path in paths})


def outside(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    """Return the job's files that are outside this directory."""
    products = (str(path) for member in members(job) for path in _products(member))
    return [p for p in (*_declared(job, workflow), *products) if inside(p) is None]


def presence_checks(job: SnakemakeJob, workflow: Workflow) -> list[PathCheck]:
    """Check the inputs, and the outputs' directories, outside this directory."""
    paths = (p for p in (*_declared(job, workflow), *folders(job)) if not inside(p))
    return [PathCheck(path, f"test -e {shlex.quote(path)}") for path in paths]


def named_checks(texts: Iterable[str]) -> list[PathCheck]:
    """Check the absolute paths outside that commands or parameters seem to name."""
    patterns = _ABSOLUTE_PATH, _QUOTED_PATH
    names = {name for text in texts for each in patterns for name in each.findall(text)}
    return [
        PathCheck(path, f"test -e {shlex.quote(path)}", is_guess=True)
        for path in sorted(filter(os.path.exists, names))
        if not (inside(path) or path.startswith(_OF_THE_KERNEL))
    ]


def copy_checks(job: SnakemakeJob) -> list[PathCheck]:
    """Check that no absolute path of a sent input leads to another file on the node.

    Leoronic redirects the paths in a line, but not those in a Snakefile.
    """
    checks = []
    for path in filter(inside, filter(os.path.isabs, map(str, job.input))):
        own = shlex.quote(path)
        sent = shlex.quote(f"./{inside(path)}")
        test = f"[[ ! -e {own} || {own} -ef {sent} ]] || diff -rq {own} {sent}"
        checks.append(PathCheck(path, test))
    return checks


def look_upward(texts: Iterable[str]) -> bool:
    """Return whether commands or parameters name something that exists, as ../x."""
    names = {name for text in texts for name in _UPWARD_PATH.findall(text)}
    return any(map(glob.glob, names))
