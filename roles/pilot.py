"""A pilot: the ghost that `leoronic borrow` runs inside a Slurm allocation.

It differs from a ghost at home because it is about to disappear:

- It offers a *lease*, the seconds that it has left, and stops before Slurm's limit.
- It reports a run's end only when the comrade has the run's large outputs.
- Slurm signals every process of a job, so in `sleep 500; true` the shell can outlive
  its child and exit with 0. A run that ends after a stop signal is therefore requeued
  whatever its exit code. Slurm sends SIGCONT to all processes before it sends SIGTERM
  to any, so after a SIGCONT ends are held until it is clear that no stop follows.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from typing import Sequence

from cluster import effects
from cluster.working.worker import STOP_GRACE_S
from ghost import Ghost
from node import program
from node.config import node_settings
from node.errors import words
from node.futures import NEVER, spawn
from node.links.services import Service
from node.loop import clock
from node.terminal import say
from node.transfer.serving import RELAY
from records.ended import LEASE_ENDED, Ended
from records.lease import (
    BORROWED,
    JOB_TAG,
    SLURM_PREFERENCES,
    parse_time_left,
    session_of,
    usable_s,
)
from records.record import SMALL_BYTES
from records.units import format_duration
from roles.machine import STOP_SIGNALS
from roles.shared_inputs import CACHE_BYTES_MAX, SHARED_BYTES_MIN, SharedInputs

FORWARDER = "login.node"  # stands for whatever the address file names at each dial
WARNING_S = 5.0  # ends are held for this long after a SIGCONT
WATCH_S = 0.5
ALONE_S_MIN = 60.0  # however short --idle is, borrow has this long to reconnect
LEASE_STEP_S = 5.0  # at least; every new offer is sent to all comrades
SQUEUE_S = 20.0
LEFT_EARLY = "its pilot left before its time was up"


class Pilot(Ghost):
    """One pilot. `directory` is borrow's, on the cluster's shared file system."""

    def __init__(
        self,
        config: node_settings.Settings,
        directory: str,
        session: str,
        stop_at: float,
        idle_s: float,
    ) -> None:
        self.why_ended = "it was cancelled or told to stop"
        self._address_file = os.path.join(directory, "address")
        self._session = session
        self._stop_at = stop_at
        self._idle_s = idle_s
        self._busy_at = self._attached_at = clock()
        self._held_until = 0.0
        # Only the time limit counts against a task; a cancellation does not.
        self._requeue_cause = LEFT_EARLY
        self._unreported: set[str] = set()  # runs that have ended
        self._fetching: set[str] = set()  # digests, through the shared cache
        super().__init__(config, FORWARDER)
        # It opens no port on a foreign machine.
        del self.streams.handlers[Service.DIRECT_LINK]
        self.task_files.runs.is_untrusted = True
        self._shared = SharedInputs(directory, self.store.contents)

    def new_writer(self) -> str:
        """Draw a name that the gateway accepts: it ends with borrow's session."""
        return os.urandom(4).hex() + self._session

    def lasting_id(self, writer: str) -> str:
        """Return what all pilots of a borrow share: they have the same software."""
        return session_of(writer)

    def begin(self) -> None:
        """Start accepting signals. There is no control port."""
        self.loop.on_signals(STOP_SIGNALS, self.stop)
        # Not through the loop, which may see a run's end first.
        signal.signal(signal.SIGCONT, lambda number, frame: self._on_warning())
        self._lower_lease()
        self._watch()

    # --- how long it stays ------------------------------------------------------------

    def _lower_lease(self) -> None:
        left_s = self._stop_at - clock()
        step_s = max(LEASE_STEP_S, left_s / 50)
        self.core.executor.offer["lease"] = max(int(left_s - step_s), 1)
        self.loop.timers[self._lower_lease] = clock() + step_s

    def _watch(self) -> None:
        core = self.core
        now = clock()
        alone_s = max(self._idle_s, ALONE_S_MIN)
        if core.clairvoyant:
            self._attached_at = now
        is_busy = core.executor.mine or core.untold or self.files.server.downloads
        if is_busy or self._fetching or not core.clairvoyant:
            self._busy_at = now
        if now >= self._stop_at:
            self._requeue_cause = LEASE_ENDED
            self._leave("its time was up")
        elif now >= self._attached_at + alone_s:
            errors = "".join(f" ({why})" for why in self._dial_errors.values())
            alone = format_duration(alone_s)
            self._leave(f"it could not reach borrow for {alone}{errors}")
        elif now >= self._busy_at + self._idle_s:
            self._leave(f"it was idle for {format_duration(self._idle_s)}")
        else:
            self.loop.timers[self._watch] = now + WATCH_S

    def _leave(self, why: str) -> None:
        if self.stop_by is None:
            self.why_ended = why
            self.stop()

    def stop(self) -> None:
        """Requeue every run whose end has not been reported, and end the loop."""
        executor = self.core.executor
        while self._unreported:
            executor.on_refused(self._unreported.pop(), self._requeue_cause)
        for run in list(executor.mine):
            executor.kill(run, self._requeue_cause, STOP_GRACE_S)
        super().stop()

    # --- dialling ---------------------------------------------------------------------

    def dial(self, address: str) -> None:
        """Connect to the forwarder, which has a new port after each broken tunnel."""
        spawn(self._dial_forwarder())

    async def _dial_forwarder(self) -> None:
        try:
            address, port = await self.loop.in_thread(_read_address, self._address_file)
        except (OSError, ValueError) as error:
            self._dial_errors = {FORWARDER: f"no address: {words(error)}"}
            self.choice.on_failed(clock())
            return
        self._dial_errors.clear()
        self.config = self.config._replace(port=port)
        super().dial(address)

    def _tell_lonely(self) -> None:
        if not self._announced:
            self.tell("borrow does not answer yet")

    # --- inputs -----------------------------------------------------------------------

    def _move_files(
        self, effect: effects.Want | effects.Fetch | effects.Abandon | effects.Bring
    ) -> None:
        if not (
            isinstance(effect, effects.Fetch)
            and SHARED_BYTES_MIN <= effect.size <= CACHE_BYTES_MAX
        ):
            super()._move_files(effect)
        elif effect.digest not in self._fetching:
            self._fetching.add(effect.digest)
            spawn(self._fetch_for_all(effect.digest, effect.size, effect.source))

    async def _fetch_for_all(self, digest: str, size: int, source: str) -> None:
        shared = self._shared
        in_thread = self.loop.in_thread
        try:
            with await in_thread(shared.lock, digest):
                if await in_thread(shared.load, digest, size):
                    return
                # The source may be a pilot, from which it would cross the tunnel twice.
                for node in (RELAY, source):
                    if await self.files.find(digest, size, node):
                        await in_thread(shared.save, digest, size)
                        return
            self.core.local_contents.on_fetch_failed(digest)
        finally:
            self._fetching.remove(digest)

    # --- the end of a run -------------------------------------------------------------

    def _on_warning(self) -> None:
        self._held_until = clock() + WARNING_S

    def on_run_ended(self, ended: Ended, small: dict[str, bytes]) -> None:
        """Report a run's end once that is safe, or requeue its task."""
        if self.stop_by is None:
            self._unreported.add(ended.run)
            spawn(self._report(ended, small))
        else:
            self.core.executor.on_refused(ended.run, self._requeue_cause)

    async def _report(self, ended: Ended, small: dict[str, bytes]) -> None:
        while clock() < self._held_until:
            await self.loop.sleep(WATCH_S)
        printed = [ended.out, ended.err, *filter(None, [ended.left])]
        large = [(size, digest) for size, digest in printed if size > SMALL_BYTES]
        large += [(file.size, file.digest) for file in ended.large or ()]
        while large and ended.run in self._unreported:
            if await self.streams.ask("", Service.HAND_OVER, NEVER, contents=large):
                break
            await self.loop.sleep(self.files.pause_s())
        if ended.run in self._unreported:
            self._unreported.remove(ended.run)
            super().on_run_ended(ended, small)


def _read_address(path: str) -> tuple[str, int]:
    with open(path) as file:
        host, port = file.read().split()
    return socket.gethostbyname(host), int(port)


def _seconds_left(job: str, requested_s: float) -> float:
    """Ask Slurm, since the user's options for sbatch may have changed the limit."""
    command = ["squeue", "-h", "-a", "-j", job, "-o", "left %L"]
    env = {k: v for k, v in os.environ.items() if not re.match(SLURM_PREFERENCES, k)}
    try:
        done = subprocess.run(command, env=env, capture_output=True, timeout=SQUEUE_S)
        (left,) = re.findall(rb"left ([\d:-]+)$", done.stdout, re.MULTILINE)
        return parse_time_left(left.decode())
    except (OSError, ValueError, subprocess.TimeoutExpired):
        return requested_s


def _settings(directory: str, top: str, job: str) -> node_settings.Settings:
    """Return the settings for this allocation. They do not reach tasks."""
    cores = int(os.environ.get("SLURM_CPUS_ON_NODE", "1"))
    memory_mib = int(os.environ.get("SLURM_MEM_PER_NODE", "0"))
    memory_mib = memory_mib or cores * int(os.environ.get("SLURM_MEM_PER_CPU", "0"))
    given = {
        "LEORONIC_HOME": os.path.join(top, "state"),
        "LEORONIC_COOKIE_FILE": os.path.join(directory, "credential"),
        "LEORONIC_DISCOVERY": "off",
        "LEORONIC_VIEW": "off",
        "LEORONIC_CORES": str(cores),
        "LEORONIC_MEMORY": f"{memory_mib}M" if memory_mib else "",
        "LEORONIC_TAGS": f"{BORROWED} {JOB_TAG}{job}",
    }
    config = node_settings.read_settings(given, program.FOLDER, "ghost")
    return config._replace(hostname=f"{config.hostname.partition('.')[0]}-{job}")


def main(arguments: Sequence[str]) -> int:
    """Run a pilot. borrow shows the last line that it prints."""
    directory, session, seconds, idle_s = arguments
    job = os.environ["SLURM_JOB_ID"]
    stop_at = clock() + usable_s(_seconds_left(job, float(seconds)))
    for name in [name for name in os.environ if name.startswith("LEORONIC_")]:
        del os.environ[name]
    os.environ["LEORONIC_BORROWED"] = "1"
    for number in STOP_SIGNALS:  # Until the loop handles them, they must unwind.
        signal.signal(number, lambda number, frame: sys.exit(0))
    top = tempfile.mkdtemp(prefix="leoronic-pilot-")
    try:
        os.mkdir(os.path.join(top, "work"))
        os.chdir(os.path.join(top, "work"))
        config = _settings(directory, top, job)
        pilot = Pilot(config, directory, session, stop_at, float(idle_s))
        pilot.run()
    finally:
        shutil.rmtree(top, ignore_errors=True)
    say(pilot.why_ended)
    return 0
