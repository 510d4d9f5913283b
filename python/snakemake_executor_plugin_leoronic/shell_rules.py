"""The command of a `shell:` rule, and whether bash can run it without Snakemake.

`job.shellcmd` is only what Snakemake prints. What it runs comes from the rule's
function, which evaluates the expression again, with the job's values and the globals of
the rule's own module. So that function is called here, with a `shell` that records.
"""

from __future__ import annotations

import inspect
import os
import shutil
from types import CodeType, FunctionType

from .internals import SnakemakeJob, Workflow
from .rules import is_default

UNDECIDED = "<TBD>"  # Snakemake's text for a value that only the node can compute
THREAD_VARIABLES = (
    *("OMP_NUM_THREADS", "GOTO_NUM_THREADS", "OPENBLAS_NUM_THREADS"),
    *("MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS", "NUMEXPR_NUM_THREADS"),
)
TEMPORARY_VARIABLES = ("TMPDIR", "TMP", "TEMPDIR", "TEMP")


def command_of(job: SnakemakeJob) -> str | None:
    """Return the text that a single job gives to `shell`, or None if it is unknown."""
    from snakemake.shell import shell
    from snakemake.utils import format as format_in_frame

    function = job.rule.run_func
    texts = []
    if not job.is_shell or function.__globals__.get("shell") is not shell:
        return None

    def record(text: str, *, bench_record: None, bench_iteration: None) -> None:
        texts.append(str(format_in_frame(text, stepout=2)))

    scope = {**function.__globals__, "shell": record}
    copy = FunctionType(function.__code__, scope, closure=function.__closure__)
    unknown = dict.fromkeys(inspect.signature(function).parameters, UNDECIDED)
    try:
        copy(**{**unknown, **_arguments(job)})
    except Exception:  # Snakemake runs the job then, and reports the error if it stays.
        return None
    return texts[0] if len(texts) == 1 else None


def _arguments(job: SnakemakeJob) -> dict[str, object]:
    return {
        "input": job.input._plainstrings(),
        "output": job.output._plainstrings(),
        "log": job.log._plainstrings(),
        "params": job.params,
        "wildcards": job.wildcards,
        "threads": job.threads,
        "resources": job.resources,
        "rule": job.rule.name,
        "jobid": job.jobid,
        "basedir": job.rule.basedir,
        "bench_record": None,
        "bench_iteration": None,
    }


def plain_command(job: SnakemakeJob, workflow: Workflow) -> str | None:
    """Return the job as a script for bash, or None if it takes Snakemake to run it."""
    from snakemake.shell import shell

    if job.is_group() or not job.is_shell or _is_more_than_a_command(job, workflow):
        return None
    executable = str(job.resources.get("shell_exec") or shell.get_executable())
    if not _is_bash(executable) or _uses_tmpdir(job):
        return None
    command = command_of(job)
    if command is None or UNDECIDED in command:
        return None
    # Snakemake has setters for the prefix and the suffix, but no public getters.
    parts = (shell._get_process_prefix(executable), command, shell._process_suffix)
    return " ".join(parts).strip()


def exports(job: SnakemakeJob) -> str:
    """Return a command that sets the variables which Snakemake gives to a command."""
    threads = (f"{name}={job.threads}" for name in THREAD_VARIABLES)
    folders = (f'{name}="$TMPDIR"' for name in TEMPORARY_VARIABLES)
    # A line that names /tmp gets a warning that files there do not come back.
    default = '[[ $TMPDIR ]] || printf -v TMPDIR "\\57tmp"'
    return " ".join([f"{default}; export", *threads, *folders])


def deploys_software(job: SnakemakeJob, workflow: Workflow) -> bool:
    """Return whether a single job's programs come from conda, an image or a module."""
    has_software = job.conda_env_spec or job.container_img_url or job.env_modules
    return bool(has_software and workflow.deployment_settings.deployment_method)


def is_cached(job: SnakemakeJob, workflow: Workflow) -> bool:
    """Return whether a single job's outputs are cached between workflows."""
    cache = job.rule.cache
    return workflow.workflow_settings.cache is not None and bool(cache and cache.output)


def _is_more_than_a_command(job: SnakemakeJob, workflow: Workflow) -> bool:
    if job.benchmark or job.is_shadow or workflow.remote_execution_settings.precommand:
        return True
    return deploys_software(job, workflow) or is_cached(job, workflow)


def _is_bash(executable: str) -> bool:
    """Return whether a shell is the program that the name `bash` finds."""
    theirs, ours = (
        os.path.realpath(shutil.which(n) or n) for n in (executable, "bash")
    )
    return theirs == ours and os.path.basename(executable) == "bash"


def _uses_tmpdir(job: SnakemakeJob) -> bool:
    """Code may turn UNDECIDED into any text, so a look at the command is not enough."""
    functions = filter(inspect.isfunction, [job.rule.run_func, *job.rule.params])
    is_read = any(_names(function.__code__, "tmpdir") for function in functions)
    return is_read or not is_default(job, "tmpdir")


def _names(code: CodeType, name: str) -> bool:
    inner = (each for each in code.co_consts if isinstance(each, CodeType))
    is_here = name in (*code.co_names, *code.co_consts)
    return is_here or any(_names(each, name) for each in inner)
