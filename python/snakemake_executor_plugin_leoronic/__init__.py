"""Snakemake's executor for Leoronic: `snakemake --executor leoronic -j 50`.

Each job is one `leoronic run`, which sends the job's files and returns once its results
are here. Snakemake finds this package by its name.
"""

from __future__ import annotations

import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from typing import AsyncIterator

from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, SharedFSUsage
from snakemake_interface_executor_plugins.utils import format_cli_arg

from . import job_files, rules, shell_rules
from .executor_settings import ExecutorSettings
from .internals import VERSION, SnakemakeJob, Workflow
from .job_arguments import job_arguments
from .job_client import Client, find_leoronic, most_cores
from .job_task import JobTask
from .launcher import Launcher, inherited_variables
from .workflow_sources import WorkflowSources, parameters

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=True,
    can_transfer_local_files=True,
    job_deploy_sources=False,
    auto_deploy_default_storage_provider=False,
    pass_envvar_declarations_to_cmd=False,
)

POLL_S = 0.1
# The node's bookkeeping must not be delivered over ours. --no-remove keeps ours, and
# rules out a direct run, in which the workspace would be the real directory.
CLEANUP = """trap 'rm -rf "${LEORONIC_WORKSPACE:?}/.snakemake"' EXIT"""
# Tools keep copies of the environment in such variables, so the node must screen them.
TOOLS_OWN = ("__", "DIRENV_")
# Snakemake imports its plugins before it reads the Snakefile, which may set variables.
_INITIAL_ENVIRONMENT = dict(os.environ)


class Executor(RemoteExecutor):  # type: ignore[misc]
    """Runs jobs as tasks, on nodes that need not see the workflow's directory."""

    workflow: Workflow
    executor_settings: ExecutorSettings | None

    def __post_init__(self) -> None:
        from snakemake import __version__ as installed  # It is importing us at first.

        if not installed.startswith(VERSION + "."):
            self.logger.warning(
                f"This executor is made for Snakemake {VERSION}, not {installed}. "
                f"If it fails, run: pip install 'snakemake=={VERSION}.*'"
            )
        self.next_seconds_between_status_checks = POLL_S
        self._leoronic = find_leoronic()
        self._sources = WorkflowSources(self.workflow)
        self._launcher = Launcher()
        self._threads_checked = {0, 1}
        self._clients: set[Client] = set()
        # In the main thread, Ctrl-C could leave a client started but not yet known.
        self._starter = ThreadPoolExecutor(max_workers=1)
        # Outputs are here when a job ends, as on a shared disk. Only if Snakemake knows
        # that does it apply touch(), ensure(), protected() and directory() to them.
        shared = {SharedFSUsage.INPUT_OUTPUT}
        self._has_moved = self.workflow.workdir_init != os.getcwd()
        if self._has_moved:  # Relative paths of sources would lead astray.
            shared.add(SharedFSUsage.SOURCES)
            self.snakefile = self.workflow.main_snakefile
        self.workflow.storage_settings.shared_fs_usage = frozenset(shared)

    def run_job(self, job: SnakemakeJob) -> None:
        """Start the job's `leoronic run`."""
        info = SubmittedJobInfo(job)
        # Errors here end the run. As the job's errors, they would remove its outputs.
        job_files.check(job)
        job_files.prepare(job, self.workflow)
        self._check_threads(job)
        try:
            client = self._starter.submit(self._start, self._task(job)).result()
        except OSError as error:
            self.report_job_error(info, msg=f"Cannot start leoronic run: {error}. ")
            return
        info.aux = {"client": client}
        self.report_job_submission(info)

    def _start(self, task: JobTask) -> Client:
        client = Client(self._leoronic, task)
        self._clients.add(client)
        return client

    def _check_threads(self, job: SnakemakeJob) -> None:
        if job.threads in self._threads_checked:
            return
        self._threads_checked.add(job.threads)
        cores = most_cores(self._leoronic)
        if 0 < cores < job.threads:
            self.logger.warning(
                f"{job.name} waits for a node with {job.threads} cores; the largest "
                f"has {cores}. To scale its threads down, add: --cores {cores}"
            )

    def _task(self, job: SnakemakeJob) -> JobTask:
        workflow = self.workflow
        variables = self._variables()
        inputs = job_files.inputs(job, workflow)
        outside = job_files.outside(job, workflow)
        script = shell_rules.plain_command(job, workflow)
        settings = self.executor_settings or ExecutorSettings()
        task = JobTask(
            options=rules.resource_options(job),
            programs=settings.programs or "",
            script=job_files.uncached(script or "", workflow),
            prologue=shell_rules.exports(job),
            hints=_naming(outside),
            folders=job_files.folders(job),
            checks=job_files.presence_checks(job, workflow),
            environment={**inherited_variables(), **variables},
            declared=list(variables),
            inputs=inputs,
            extras=job_files.side_files(set(inputs)),
            is_anchored=not all(map(os.path.isabs, outside)),
        )
        if script is None or job_files.names_download(script, workflow):
            return self._through_snakemake(job, task)
        return _looking_at([task.script], task)

    def _through_snakemake(self, job: SnakemakeJob, task: JobTask) -> JobTask:
        """Return a task in which Snakemake reads the workflow, and runs this job."""
        workflow = self.workflow
        sources = self._sources.outside(job)
        hints = ["snakemake", *_naming(sources), *task.hints]
        texts = parameters(job)
        is_anchored = task.is_anchored or self._has_moved or bool(sources)
        for member in rules.members(job):
            if shell_rules.is_cached(member, workflow):
                is_anchored = True
                hints.append('cat "$SNAKEMAKE_OUTPUT_CACHE"')
            command = job_files.uncached(shell_rules.command_of(member) or "", workflow)
            if command:
                # The programs of a deployed environment must not be looked up.
                is_deployed = shell_rules.deploys_software(member, workflow)
                shell = "eval" if is_deployed else "bash -c"
                hints.append(f"{shell} {shlex.quote(command)}")
                texts.append(command)
        path = [self._launcher.folders, task.environment.get("PATH", os.defpath)]
        task = task._replace(
            script=self.format_job_exec(job),
            prologue=CLEANUP,
            options=[*task.options, "--no-remove"],
            hints=hints,
            checks=[*task.checks, *job_files.copy_checks(job)],
            environment={**task.environment, "PATH": os.pathsep.join(path)},
            extras=[*task.extras, *self._sources.paths(job)],
            is_anchored=is_anchored,
        )
        return _looking_at([job_files.uncached(text, workflow) for text in texts], task)

    def _variables(self) -> dict[str, str]:
        """Return the variables that the workflow declares or has set."""
        changed = {
            name: value
            for name, value in os.environ.items()
            if _INITIAL_ENVIRONMENT.get(name) != value
            if not name.startswith(TOOLS_OWN)
        }
        return {**changed, **self.envvars()}

    def get_job_args(self, job: SnakemakeJob) -> str:
        """Return the arguments for a node's Snakemake, which waits for no files."""
        # Rules may compute with `workflow.cores`, so the node gets the same number.
        cores = max(job.threads, 1) if self.cores == "all" else self.cores
        arguments = " ".join(map(shlex.quote, job_arguments(job, self.workflow, cores)))
        # Only a group's temp() outputs may be gone when they are checked here.
        keeps_temp = self.workflow.storage_settings.notemp or not job.is_group()
        return arguments + " --notemp" * keeps_temp

    def get_job_exec_prefix(self, job: SnakemakeJob) -> str:
        """Return a command that goes to where the Snakefile's `workdir:` starts."""
        start = shlex.quote(self.workflow.workdir_init)
        return f"cd {start}" if self._has_moved else ""

    def additional_general_args(self) -> str:
        """Return the options that Snakemake drops or misquotes."""
        workflow = self.workflow
        words = []
        if workflow.workflow_settings.cache is not None:
            words += ["--cache", *workflow.workflow_settings.cache]
        if workflow.config_settings.config_args:
            words += ["--config", *workflow.config_settings.config_args]
        limits = rules.limits(workflow)
        words += ["--resources", *limits] if limits else []
        return " ".join(map(shlex.quote, words))

    def format_job_exec(self, job: SnakemakeJob) -> str:
        """Return the command with which Snakemake runs one job."""
        line = str(super().format_job_exec(job))
        # Python's quoting may be no valid bash at all.
        misquoted = format_cli_arg(
            "--config", self.workflow.config_settings.config_args
        )
        return line.replace(misquoted, "", 1).replace(
            "python -m snakemake", "snakemake", 1
        )

    async def check_active_jobs(
        self, active_jobs: list[SubmittedJobInfo]
    ) -> AsyncIterator[SubmittedJobInfo]:
        """Report the jobs that have ended, and yield the others."""
        for info in active_jobs:
            client = info.aux["client"]
            code = client.poll()
            if code is None:
                yield info
                continue
            self._clients.discard(client)
            if code == 0:
                self.report_job_success(info)
            else:
                self.report_job_error(info, msg=f"leoronic run returned {code}. ")

    def cancel_jobs(self, active_jobs: list[SubmittedJobInfo]) -> None:
        """Stop every task. `active_jobs` lacks those that are being checked."""
        self._starter.shutdown()
        clients = list(self._clients)
        for client in clients:
            client.terminate()
        for client in clients:
            client.wait()

    def shutdown(self) -> None:
        """Stop polling, and remove the launcher."""
        super().shutdown()
        self._starter.shutdown()
        self._launcher.remove()


def _looking_at(texts: list[str], task: JobTask) -> JobTask:
    """Return a task that runs only where the outside paths in some texts exist."""
    return task._replace(
        checks=[*task.checks, *job_files.named_checks(texts)],
        is_anchored=task.is_anchored or job_files.look_upward(texts),
    )


def _naming(paths: list[str]) -> list[str]:
    """Return hints that name paths, so that the add treats them as inputs."""
    return [f"cat {' '.join(map(shlex.quote, paths))}"] if paths else []
