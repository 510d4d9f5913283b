"""Which files a job is sent, and how both directories are prepared for it."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from snakemake_interface_common.exceptions import WorkflowError

from .internals import JobFile, SnakemakeJob, Workflow
from .rules import members

# Indexes that replace the extension of their file, as in reads.bam and reads.bai.
INDEX_EXTENSIONS = (".bai", ".crai", ".dict")


def inside(path: str | JobFile) -> str | None:
    """Return a path relative to the working directory, or None if it is outside."""
    relative = os.path.relpath(path)
    return None if relative.split(os.sep)[0] == os.pardir else relative


def _cache_of(workflow: Workflow) -> str:
    """Return the directory below which Snakemake keeps copies, by absolute path."""
    return os.path.join(workflow.sourcecache.runtime_cache_path, "file")


def uncached(text: str, workflow: Workflow) -> str:
    """Replace the copies that `workflow.source_path` returns with their originals."""
    return text.replace(_cache_of(workflow) + "/", "/")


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
                problem = "belongs to a storage plugin"
            elif not os.path.isabs(path) and inside(path) is None:
                problem = "is outside the working directory"
            else:
                continue
            raise WorkflowError(
                f"Leoronic cannot run rule {member.rule.name}: {path} {problem}. "
                "Use a path inside the directory, or add 'localrule: True' to the rule."
            )


def prepare(job: SnakemakeJob, workflow: Workflow) -> None:
    """Remove old outputs here, so that none passes for a result or mixes with one."""
    for member in members(job):
        workflow.async_run(member.check_protected_output())
        workflow.async_run(member.remove_existing_output())
        for path in _updated(member):
            workflow.persistence.backup_output(Path(path))


def _updated(job: SnakemakeJob) -> list[str]:
    """Return the existing outputs that are marked with update()."""
    updated = (path for path in job.output if path.flags.get("update"))
    return [str(path) for path in updated if os.path.exists(path)]


def _declared(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    return [uncached(str(path), workflow) for path in job.input]


def inputs(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    """Return the job's inputs in this directory."""
    paths = _declared(job, workflow)
    for member in members(job):
        paths += _updated(member)
    return [path for path in map(inside, paths) if path]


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


def setup_commands(job: SnakemakeJob, workflow: Workflow) -> list[str]:
    """Return commands that make the outputs' directories and check unsent inputs."""
    products = [path for member in members(job) for path in _products(member)]
    folders = {os.path.dirname(inside(path) or path) or "." for path in products}
    commands = [f"mkdir -p -- {shlex.quote(name)} || exit" for name in sorted(folders)]
    for path in _declared(job, workflow):
        if inside(path) is None:
            message = shlex.quote(f"leoronic: the input {path} is not on this node")
            complain = f"echo {message} >&2; exit 1"
            commands.append(f"test -e {shlex.quote(path)} || {{ {complain}; }}")
    return commands
