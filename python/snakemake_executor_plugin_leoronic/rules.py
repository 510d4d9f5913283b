"""What a job runs, and what it asks of a node.

Snakemake's own modules are imported late: it loads plugins while it is being imported.
"""

from __future__ import annotations

import inspect
import math
import os

from .internals import Resource, SnakemakeJob, Workflow

UNDECIDED = "<TBD>"  # stands for a value that only the node can compute
THREAD_VARIABLES = (
    *("OMP_NUM_THREADS", "GOTO_NUM_THREADS", "OPENBLAS_NUM_THREADS"),
    *("MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS", "NUMEXPR_NUM_THREADS"),
)


def members(job: SnakemakeJob) -> list[SnakemakeJob]:
    """Return the jobs of a group, or the job itself."""
    return list(job.jobs) if job.is_group() else [job]


def plain_command(job: SnakemakeJob, workflow: Workflow) -> str | None:
    """Return the job as a line for bash, or None if it takes Snakemake to run it."""
    from snakemake.shell import shell

    if job.is_group() or not job.is_shell or job.benchmark or job.is_shadow:
        return None
    has_software = job.conda_env_spec or job.container_img_url or job.env_modules
    if has_software and workflow.deployment_settings.deployment_method:
        return None
    executable = job.resources.get("shell_exec") or shell.get_executable() or ""
    if os.path.basename(str(executable)) != "bash" or not _is_default(job, "tmpdir"):
        return None
    # Snakemake has setters for the prefix and the suffix, but no public getters.
    parts = (shell._get_process_prefix(executable), job.shellcmd, shell._process_suffix)
    line = " ".join(parts).strip()
    return None if UNDECIDED in line else line


def commands(job: SnakemakeJob) -> list[str]:
    """Return the commands of those of a job's members that are shell rules."""
    return [member.shellcmd for member in members(job) if member.is_shell]


def thread_exports(job: SnakemakeJob) -> list[str]:
    """Return commands that limit numerical libraries, as Snakemake does."""
    return [f"export {name}={job.threads}" for name in THREAD_VARIABLES]


def resource_options(job: SnakemakeJob) -> list[str]:
    """Return the options of `leoronic run` for the job's cores and memory."""
    options = ["-c", str(max(job.threads, 1))]
    megabytes = job.resources.get("mem_mb")
    # Snakemake's own guess is at least 1000 MB, which would shut out small nodes.
    is_guess = all(_is_default(member, "mem") for member in members(job))
    if isinstance(megabytes, int) and megabytes > 0 and not is_guess:
        options += ["-m", "%dK" % math.ceil(megabytes * 1e6 / 1024)]
    return options


def _is_default(job: SnakemakeJob, name: str) -> bool:
    """Return whether a resource is still Snakemake's built-in expression."""
    from snakemake.resources import Resources

    default = Resources.DEFAULTS["full"][name]
    return all(
        _expression(resource) == default
        for key, resource in job.rule.resources.items()
        if key in (name, name + "_mb", name + "_mib")
    )


def _expression(resource: Resource) -> object:
    """Return the text that a resource was given as, if there is one."""
    if resource.raw is not None or not resource.is_evaluable():
        return resource.raw
    # Renaming mem to mem_mb drops `raw`; only the function still holds the text.
    function = inspect.unwrap(resource._evaluator)
    if not inspect.isfunction(function):
        return None
    return inspect.getclosurevars(function).nonlocals.get("value")
