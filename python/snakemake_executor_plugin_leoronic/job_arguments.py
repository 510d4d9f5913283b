"""The arguments with which a node's Snakemake runs one job.

Snakemake's own are quoted for Python instead of bash. Its --target-jobs also splits the
values of wildcards at commas and strips their quotes, and would then run another job.
Such a job is named by one of its files instead.
"""

from __future__ import annotations

from snakemake_interface_common.exceptions import WorkflowError

from . import rules
from .internals import SnakemakeJob, Workflow


def job_arguments(job: SnakemakeJob, workflow: Workflow, cores: int) -> list[str]:
    """Return the words. They must not follow an option that takes a list."""
    members = rules.members(job)
    words = [_telling_file(each) for each in members if not _is_spellable(each)]
    specs = [_spec(each) for each in members if _is_spellable(each)]
    if specs:
        words += ["--target-jobs", *specs]
    words += ["--allowed-rules", *sorted({each.rule.name for each in members})]
    words += [f"--cores={cores}", f"--attempt={job.attempt}"]
    words += [
        f"--local-groupid={job.jobid}" if job.is_group() else "--force-use-threads"
    ]
    unneeded = list(workflow.dag.get_unneeded_temp_files(job))
    return [*words, "--unneeded-temp-files", *unneeded] if unneeded else words


def _is_spellable(job: SnakemakeJob) -> bool:
    values = map(str, job.wildcards_dict.values())
    return all("," not in value and value == value.strip("'\"") for value in values)


def _spec(job: SnakemakeJob) -> str:
    pairs = (f"{name}={value}" for name, value in job.wildcards_dict.items())
    return f"{job.rule.name}:{','.join(pairs)}"


def _telling_file(job: SnakemakeJob) -> str:
    """Return a file from whose name Snakemake derives exactly this job."""
    for path in map(str, job.products()):
        is_exact = job.rule.get_wildcards(path) == job.wildcards_dict
        if is_exact and not path.startswith("-"):
            return path
    raise WorkflowError(
        f"Cannot send {_spec(job)} to a node, because of a comma or a quote in a "
        "wildcard. Add wildcard_constraints, or list the rule under localrules."
    )
