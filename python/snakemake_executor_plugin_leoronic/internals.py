"""What this plugin uses of Snakemake's objects, which have no types of their own.

The interface for executors assumes that every node runs Snakemake, so it does not tell
a job's command or prepare its outputs. Most of what follows therefore lies outside that
interface, and may change in any release. VERSION is the one that the tests use.
"""

from __future__ import annotations

from pathlib import Path
from types import FunctionType
from typing import AbstractSet, Awaitable, Callable, Iterable, Iterator, Mapping

from typing import Protocol  # isort: skip  # novermin

VERSION = "9.27"


class JobFile(Protocol):
    """An input, output or log. It is also a string."""

    is_storage: bool
    flags: Mapping[str, object]

    def __fspath__(self) -> str: ...


class JobFiles(Protocol):
    """The inputs, the outputs or the logs of a job."""

    def __iter__(self) -> Iterator[JobFile]: ...
    def _plainstrings(self) -> Iterable[str]: ...


class RuleCache(Protocol):
    """What a rule keeps between workflows."""

    output: bool


class Resource(Protocol):
    """A resource as a rule states it."""

    raw: object
    value: object
    _evaluator: Callable[..., object]

    def is_evaluable(self) -> bool: ...


class WorkflowSource(Protocol):
    """A file or a directory of the workflow, here or on a server."""

    def get_path_or_uri(self, secret_free: bool) -> str: ...


class SnakemakeRule(Protocol):
    """A rule of the Snakefile."""

    name: str
    resources: Mapping[str, Resource]
    basedir: WorkflowSource
    script: str | None
    notebook: str | None
    params: Iterable[object]
    run_func: FunctionType
    cache: RuleCache | None

    def get_wildcards(self, requested_output: str) -> Mapping[str, str]: ...


class SnakemakeJob(Protocol):
    """A job, or a group of jobs."""

    name: str
    threads: int
    resources: Mapping[str, object]
    input: JobFiles
    jobs: Iterable[SnakemakeJob]  # of a group; the rest is for single jobs only
    rule: SnakemakeRule
    output: JobFiles
    log: JobFiles
    benchmark: JobFile | None
    params: Iterable[object]
    wildcards: object
    wildcards_dict: Mapping[str, str]
    jobid: int
    attempt: int
    is_shell: bool
    is_shadow: bool
    conda_env_spec: object
    container_img_url: object
    env_modules: object

    def is_group(self) -> bool: ...
    def products(self) -> Iterable[JobFile]: ...
    def check_protected_output(self) -> Awaitable[None]: ...
    def remove_existing_output(self) -> Awaitable[None]: ...


class Dag(Protocol):
    """All jobs."""

    def get_sources(self) -> Iterable[str]: ...
    def get_unneeded_temp_files(self, job: SnakemakeJob) -> Iterable[str]: ...


class Bookkeeping(Protocol):
    """The bookkeeping in .snakemake."""

    def backup_output(self, path: Path) -> None: ...


class SourceCache(Protocol):
    """Copies of the workflow's files, as `workflow.source_path` returns them."""

    runtime_cache_path: str


class Deployment(Protocol):
    """The settings for conda, containers and modules."""

    deployment_method: AbstractSet[object]


class Storage(Protocol):
    """The settings for file systems."""

    shared_fs_usage: AbstractSet[object]
    notemp: bool


class RemoteExecution(Protocol):
    """The settings for jobs on other machines."""

    precommand: str | None


class Configuration(Protocol):
    """The settings for `config`."""

    config_args: Iterable[str] | None


class Caching(Protocol):
    """The workflow's settings, of which only --cache matters here."""

    cache: Iterable[str] | None


class Workflow(Protocol):
    """A Snakefile that has been read, with its settings."""

    main_snakefile: str
    workdir_init: str  # the directory before any `workdir:`
    included: Iterable[WorkflowSource]
    rules: Iterable[SnakemakeRule]
    configfiles: Iterable[str]
    config: Mapping[str, object]
    config_settings: Configuration
    global_resources: Mapping[str, Resource]
    dag: Dag
    persistence: Bookkeeping
    sourcecache: SourceCache
    deployment_settings: Deployment
    storage_settings: Storage
    remote_execution_settings: RemoteExecution
    workflow_settings: Caching

    def async_run(self, coroutine: Awaitable[None]) -> None: ...
