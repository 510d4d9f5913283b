"""What a job asks of a node.

Snakemake's own modules are imported late: it loads plugins while it is being imported.
"""

from __future__ import annotations

import inspect
import math

from .internals import Resource, SnakemakeJob, Workflow


def members(job: SnakemakeJob) -> list[SnakemakeJob]:
    """Return the jobs of a group, or the job itself."""
    return list(job.jobs) if job.is_group() else [job]


def resource_options(job: SnakemakeJob) -> list[str]:
    """Return the options of `leoronic run` for the job's cores and memory."""
    options = ["-c", str(max(job.threads, 1))]
    megabytes = job.resources.get("mem_mb")
    # Snakemake's own guess is at least 1000 MB, which would shut out small nodes.
    is_guess = all(is_default(member, "mem") for member in members(job))
    if isinstance(megabytes, int) and megabytes > 0 and not is_guess:
        options += ["-m", "%dK" % math.ceil(megabytes * 1e6 / 1024)]
    return options


def limits(workflow: Workflow) -> list[str]:
    """Return the values of --resources, which cap those that a rule sees."""
    resources = workflow.global_resources.items()
    return [f"{name}={each.value}" for name, each in resources if name[0] != "_"]


def is_default(job: SnakemakeJob, name: str) -> bool:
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
