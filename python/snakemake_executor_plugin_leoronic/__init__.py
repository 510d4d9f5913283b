"""Snakemake's executor for Leoronic: `snakemake --executor leoronic -j 50`.

Each job is one `leoronic run`, which sends the job's files and returns once its results
are here. Snakemake finds this package by its name.
"""

from __future__ import annotations

import os
import shlex
from typing import AsyncIterator

from snakemake_interface_executor_plugins.executors.base import SubmittedJobInfo
from snakemake_interface_executor_plugins.executors.real import RealExecutor
from snakemake_interface_executor_plugins.executors.remote import RemoteExecutor
from snakemake_interface_executor_plugins.settings import CommonSettings, SharedFSUsage

from . import job_files, rules
from .internals import VERSION, SnakemakeJob, Workflow
from .job_client import Client, JobTask, find_leoronic
from .workflow_sources import WorkflowSources

common_settings = CommonSettings(
    non_local_exec=True,
    implies_no_shared_fs=True,
    can_transfer_local_files=True,
    job_deploy_sources=False,
    auto_deploy_default_storage_provider=False,
    pass_envvar_declarations_to_cmd=False,
)

POLL_S = 0.1
# Snakemake imports its plugins before it reads the Snakefile, which may set variables.
_INITIAL_ENVIRONMENT = dict(os.environ)


class Executor(RemoteExecutor):  # type: ignore[misc]
    """Runs jobs as tasks, on nodes that need not see the workflow's directory."""

    workflow: Workflow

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
        self._clients: set[Client] = set()
        # Outputs are here when a job ends, as on a shared disk. Only if Snakemake knows
        # that does it apply touch(), ensure(), protected() and directory() to them.
        shared = frozenset([SharedFSUsage.INPUT_OUTPUT])
        self.workflow.storage_settings.shared_fs_usage = shared

    def run_job(self, job: SnakemakeJob) -> None:
        """Start the job's `leoronic run`."""
        info = SubmittedJobInfo(job)
        # Errors here end the run. As the job's errors, they would remove its outputs.
        job_files.check(job)
        job_files.prepare(job, self.workflow)
        try:
            client = Client(self._leoronic, self._task(job))
        except OSError as error:
            self.report_job_error(info, msg=f"Cannot start leoronic run: {error}. ")
            return
        self._clients.add(client)
        info.aux = {"client": client}
        self.report_job_submission(info)

    def _task(self, job: SnakemakeJob) -> JobTask:
        options = rules.resource_options(job)
        inputs = job_files.inputs(job, self.workflow)
        extras = job_files.side_files(set(inputs))
        setup = job_files.setup_commands(job, self.workflow)
        line = rules.plain_command(job, self.workflow)
        if line is None:
            line = self.format_job_exec(job)
            line = line.replace("python -m snakemake", "snakemake", 1)
            # Leoronic sends the files that a line names, even if it never gets there.
            for command in rules.commands(job):
                line = f"false && eval {shlex.quote(command)}; {line}"
            options += ["--if", "worker:has_command snakemake"]
            extras += self._sources.paths(job)
            # The node's bookkeeping must not be delivered over ours.
            cleanup = 'rm -rf "${LEORONIC_WORKSPACE:?}/.snakemake"'
            setup.append(f"trap {shlex.quote(cleanup)} EXIT")
        else:
            setup += rules.thread_exports(job)
        line = job_files.uncached(line, self.workflow)
        return JobTask(options, setup, line, self._variables(), inputs, extras)

    def _variables(self) -> dict[str, str]:
        """Return the variables that the workflow declares or has set."""
        changed = {
            name: value
            for name, value in os.environ.items()
            if _INITIAL_ENVIRONMENT.get(name) != value
        }
        return {**changed, **self.envvars()}

    def get_job_args(self, job: SnakemakeJob) -> str:
        """Return the arguments for a node's Snakemake, which waits for no files."""
        return str(RealExecutor.get_job_args(self, job, cores=max(job.threads, 1)))

    def additional_general_args(self) -> str:
        """Keep temp() outputs on the node: they are checked and removed here."""
        return "--notemp"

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
        clients = list(self._clients)
        for client in clients:
            client.terminate()
        for client in clients:
            client.wait()
