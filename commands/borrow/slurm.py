"""The Slurm commands that borrow runs. Slurm knows the pilots by their job name."""

from __future__ import annotations

import math
import shlex
from typing import Iterable

from commands.borrow.options import Options
from commands.borrow.site import Site, SiteError
from node import OPTIONS as PYTHON_OPTIONS

PENDING = "PENDING"


class Slurm:
    """This borrow's jobs on one cluster."""

    def __init__(self, site: Site, options: Options, session: str) -> None:
        self._site, self._options = site, options
        self._session = session
        self.has_submitted = False
        self._name = "leoronic-" + session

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
        """Ask for one pilot and return its job id."""
        self.has_submitted = True
        return self._sbatch("--parsable").splitlines()[-1].partition(";")[0]

    def jobs(self) -> dict[str, str]:
        """Return the state of each job that has not ended, by id."""
        listing = self._run("squeue", "-h", "-n", self._name, "-o", "job %i %T")
        rows = [line.split() for line in listing.splitlines()]
        return {row[1]: row[2] for row in rows if len(row) == 3 and row[0] == "job"}

    def cancel_pending(self, jobs: Iterable[str]) -> None:
        """Cancel those of the jobs that have not started."""
        self._run("scancel", "-Q", "--state=PENDING", *jobs)

    def cancel_all(self) -> None:
        """Cancel every pilot. Running ones requeue their tasks as they end."""
        self._run("scancel", "-Q", "--name", self._name)

    def last_words(self, job: str) -> str:
        """Return the last line of a pilot's log."""
        log = shlex.quote(f"{self._site.directory}/{job}.log")
        return self._site.run(f"tail -n 1 {log} 2>/dev/null || :") or "it left no log"

    def _sbatch(self, mode: str) -> str:
        options, directory = self._options, self._site.directory
        start = ["python3", *PYTHON_OPTIONS, directory + "/program/node/__init__.py"]
        start += [
            "roles.pilot",
            directory,
            self._session,
            str(options.seconds),
            str(options.idle_s),
        ]
        script = f"#!/bin/bash\n{self._site.command_line(*start)}\n"
        words = ["sbatch", mode, "--nodes=1", "--ntasks=1", "--no-requeue"]
        words += [f"--cpus-per-task={options.cores}"]
        words += [f"--time={math.ceil(options.seconds / 60)}"]
        if options.memory:
            words.append(f"--mem={math.ceil(options.memory / (1 << 20))}M")
        # The user's options can override those above, but not how pilots are found.
        words += [*options.sbatch, f"--job-name={self._name}", f"--chdir={directory}"]
        return self._run(*words, f"--output={directory}/%j.log", stdin=script)

    def _run(self, *words: str, stdin: str = "") -> str:
        line = self._site.command_line(*words)
        return self._site.run(line, stdin.encode())
