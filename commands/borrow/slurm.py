"""The Slurm commands that borrow runs, and which jobs are its own.

A job is a pilot if it is the user's, and has borrow's job name or an id that sbatch
returned; a site may rename jobs. Pilots are looked for in all partitions, also hidden
ones, and on the cluster that they went to.
"""

from __future__ import annotations

import math
import re
import shlex
from contextlib import suppress
from typing import Iterable

from commands.borrow.borrow_options import BorrowOptions
from commands.borrow.site import Site
from commands.borrow.ssh_master import SiteError
from commands.port.errors import Refused
from node import OPTIONS as PYTHON_OPTIONS
from records.lease import SLURM_PREFERENCES

PENDING = "PENDING"
ENDED = {  # A site's wrapper may list these too.
    *("BOOT_FAIL", "CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "NODE_FAIL"),
    *("OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT"),
}
SUBMITTED = re.compile(r"^(?:Submitted batch job )?(\d+)(?:;(\S+))?$", re.MULTILINE)
ROW_FORMAT, ROW = "job %i %T %j", re.compile(r"job (\d+) ([A-Z_]+) (.*)")
DEFAULT = ""  # the cluster that needs no --clusters


class Slurm:
    """This borrow's jobs on one site."""

    def __init__(self, site: Site, options: BorrowOptions, session: str) -> None:
        self._site = site
        self._options = options
        self._session = session
        self._name = "leoronic-" + session
        self._jobs: dict[str, str] = {}  # the cluster of each that has not ended, by id
        self._unlisted: set[str] = set()  # submitted since the last listing
        self._clusters: set[str] = set()  # that may have pilots
        # Job ids are unique only within a cluster, so all pilots follow the first.
        self._chosen: str | None = None

    @property
    def has_submitted(self) -> bool:
        """Whether a job may exist."""
        return bool(self._clusters)

    def check(self) -> None:
        """Raise SiteError if Slurm would refuse a pilot with these options."""
        try:
            self._sbatch("--test-only")
        except SiteError as error:
            if "sbatch: not found" not in str(error):
                raise
            raise SiteError(
                f"{self._site.name} has no sbatch. Name the cluster's login node, as "
                "USER@HOST, or try: --setup 'module load slurm'"
            ) from None

    def submit(self) -> str:
        """Ask for one pilot and return its job id. After an error, it may exist."""
        earlier = self._clusters
        self._clusters = earlier | self._candidates()
        found = set(SUBMITTED.findall(self._sbatch("--parsable")))
        if len(found) == 1:
            ((job, cluster),) = found
        else:  # A wrapper has changed the output.
            known = set(self._jobs)
            job = max(self.jobs().keys() - known, key=int, default="")
            if not job:
                raise Refused("giving up: sbatch names no job, and squeue lists none")
            cluster = self._jobs[job]
        self._jobs[job] = self._chosen = cluster
        self._clusters = earlier | {cluster}
        self._unlisted.add(job)
        return str(job)

    def jobs(self) -> dict[str, str]:
        """Return the state of each pilot that has not ended, by id."""
        states = {}
        clusters = {}
        # scancel does not accept "all", so a cluster's own name must come after it.
        for cluster in sorted(self._clusters, key=lambda name: name != "all"):
            words = ["squeue", "-h", "-a", "-u", self._site.user, "-o", ROW_FORMAT]
            for job, state, name in ROW.findall(self._run(*words, *_on(cluster))):
                is_ours = name.strip() == self._name or self._jobs.get(job) == cluster
                if is_ours and state not in ENDED:
                    states[job], clusters[job] = state, cluster
        # A job that cannot be seen cannot be counted, so make sure that it has ended.
        with suppress(SiteError):
            self._cancel(self._unlisted - states.keys())
        self._jobs, self._unlisted = clusters, set()
        return states

    def cancel_pending(self, jobs: Iterable[str]) -> None:
        """Cancel those of the jobs that have not started."""
        self._cancel(jobs, "--state=PENDING")

    def cancel_all(self) -> int:
        """Cancel all pilots, and count them. Running ones requeue their tasks."""
        try:
            self.jobs()
        except SiteError:  # The controller may still accept a cancellation.
            for cluster in sorted(self._clusters):
                self._run("scancel", "-Q", *_on(cluster), "--name", self._name)
        self._cancel(self._jobs)
        return len(self._jobs)

    def cancel_line(self) -> str:
        """Return what the user can type on the site to cancel all pilots."""
        lines = [["scancel", *_on(one), "-n", self._name] for one in self._clusters]
        return "; ".join(sorted(" ".join(map(shlex.quote, line)) for line in lines))

    def _cancel(self, jobs: Iterable[str], *filters: str) -> None:
        by_cluster: dict[str, list[str]] = {}
        for job in jobs:
            if job in self._jobs:
                by_cluster.setdefault(self._jobs[job], []).append(job)
        for cluster, ids in by_cluster.items():
            self._run("scancel", "-Q", *_on(cluster), *filters, *ids)

    def _candidates(self) -> set[str]:
        """Return the clusters that the next job can go to."""
        if self._chosen is not None:
            return {self._chosen}
        return set(self._named_clusters().split(","))

    def _named_clusters(self) -> str:
        variables = self._site.variables
        inherited = variables.get("SLURM_CLUSTERS") or variables.get("SBATCH_CLUSTERS")
        return self._options.clusters or inherited or DEFAULT

    def _sbatch(self, mode: str) -> str:
        options = self._options
        directory = self._site.directory
        start = ["python3", *PYTHON_OPTIONS, directory + "/program/node/__init__.py"]
        start += ["roles.pilot", directory, self._session]
        start += [str(options.seconds), str(options.idle_s)]
        words = ["sbatch", mode, "--nodes=1", "--ntasks=1", "--no-requeue"]
        words += [f"--cpus-per-task={options.cores}"]
        words += [f"--time={math.ceil(options.seconds / 60)}"]
        if options.memory:
            words.append(f"--mem={math.ceil(options.memory / (1 << 20))}M")
        # The user's options can override those above, but not how pilots are found.
        words += [*options.sbatch, *_on(self._chosen or self._named_clusters())]
        words += [f"--job-name={self._name}", f"--chdir={directory}"]
        words += ["--output=%j.log", "--error=%j.log"]
        return self._run(*words, stdin=self._site.job_script(start))

    def _run(self, *words: str, stdin: str = "") -> str:
        return self._site.run(words, stdin, SLURM_PREFERENCES)


def _on(cluster: str) -> list[str]:
    return [f"--clusters={cluster}"] if cluster != DEFAULT else []
