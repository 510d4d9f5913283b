"""The borrow program: it stays in the foreground and reports each step on stderr."""

from __future__ import annotations

import json
import os
import shlex
import time
from typing import Sequence

from commands.borrow.borrow_options import BorrowOptions, parse
from commands.borrow.gateway import Gateway, HomeComrade
from commands.borrow.policy import Demand, Pilots
from commands.borrow.site import Site
from commands.borrow.slurm import Slurm
from commands.borrow.ssh_master import Disconnected, NoRoute, SiteError
from commands.port.errors import Refused, Unreachable
from commands.port.wording import counted
from commands.setup import client
from node.terminal import say

STEP_S = 1.0  # between two looks at our own queue
# Slurm's controller serves many users, so it is asked less often while nothing changes.
LISTING_FIRST_S, LISTING_MOST_S = 2.0, 30.0
RECONNECT_FIRST_S, RECONNECT_MOST_S = 1.0, 60.0
# Sites lock an account after repeated logins, and each may ring the user's phone.
REFUSALS_MAX, REFUSED_S = 3, 20.0
LEAVING_S = 20.0  # for cancelled pilots to requeue their tasks and end


class Borrower:
    """One run of leoronic borrow."""

    def __init__(self, options: BorrowOptions) -> None:
        self._options = options
        self._session = os.urandom(4).hex()
        self._credential = os.urandom(32).hex().encode("ascii")
        settings = {r["name"]: r["value"] for r in client.ask_rows("config", "--json")}
        self._cookie_file = settings["LEORONIC_COOKIE_FILE"]
        self._gateway = Gateway(self._credential, self._session, self._ask_node()[1])
        self._site = Site(options.host, options.setup, self._session)
        self._slurm = Slurm(self._site, options, self._session)
        self._pilots = Pilots(options)
        self._why_none = ""  # as the user was last told
        self._demand = Demand(0, 0, "")
        self._listing_at = 0.0
        self._listing_s = LISTING_FIRST_S
        self._is_unsure = False  # A submission that failed may have made a job.
        self._may_log_in = True

    def run(self) -> None:
        """Borrow until interrupted. Raises CommandError if it cannot go on."""
        try:
            self._site.connect()
            self._site.install(self._credential)
            self._slurm.check()
            self._site.open_tunnel(self._gateway.start())
        except SiteError as error:
            raise Refused(f"nothing was borrowed: {error}") from None
        say(f"borrowing from {self._site.name} while tasks wait; Ctrl-C ends this")
        while True:
            try:
                if not self._site.is_connected():
                    raise Disconnected("the tunnel has closed")
                self._step()
            except Disconnected as error:
                say(f"lost the connection to {self._site.name} ({error}); reconnecting")
                self._reconnect()
            except SiteError as error:  # A site's limit on jobs, or a busy controller.
                self._explain(f"Slurm says: {error}")
                self._pause(LISTING_MOST_S)
            time.sleep(STEP_S)

    def _ask_node(self) -> tuple[Demand, HomeComrade]:
        size = self._options.cores, self._options.memory, self._options.seconds
        answer = json.loads(client.ask("borrowable", *map(str, size), self._session))
        names = frozenset(answer.get("names", ()))
        home = HomeComrade(answer["address"], answer["port"], self._cookie_file, names)
        return Demand(answer["tasks"], answer["cores"], answer["why_none"]), home

    def _step(self) -> None:
        earlier = self._demand
        try:
            demand, self._gateway.home = self._ask_node()
        except Unreachable:  # The node may be restarting.
            demand = Demand(0, 0, "Leoronic is not running on this machine")
        self._demand = demand
        for event in self._gateway.take_events():
            say(event)
            self._list_soon()
        is_due = self._pilots.states and time.monotonic() >= self._listing_at
        if is_due or self._is_unsure:
            self._list_jobs(demand)
        # A task that was added a moment ago may be about to start at home.
        lasting = demand._replace(cores=min(demand.cores, earlier.cores))
        if demand.tasks and not lasting.cores:
            return
        plan = self._pilots.plan(lasting, self._gateway.sightings())
        if plan.cancel:
            self._slurm.cancel_pending(plan.cancel)
            self._pilots.on_cancelled(plan.cancel)
            self._list_soon()
            say(f"cancelled {counted(len(plan.cancel), 'pending pilot')}")
        for _ in range(plan.submit):
            self._list_soon()
            self._is_unsure = True
            job = self._slurm.submit()
            self._is_unsure = False
            self._pilots.on_submitted(job)
            say(f"{counted(demand.tasks)} could use a pilot; submitted job {job}")
        self._explain(plan.why_none)

    def _explain(self, why_none: str) -> None:
        if why_none and why_none != self._why_none:
            say(f"asking for no more pilots: {why_none}")
        self._why_none = why_none

    def _list_soon(self) -> None:
        self._listing_s = LISTING_FIRST_S
        self._listing_at = time.monotonic() + LISTING_FIRST_S

    def _list_jobs(self, demand: Demand) -> None:
        self._listing_s = min(1.5 * self._listing_s, LISTING_MOST_S)
        self._listing_at = time.monotonic() + self._listing_s
        states = self._slurm.jobs()
        seen = self._gateway.sightings()
        self._is_unsure = False
        for job in self._pilots.on_listing(states, seen, demand):
            outcome = "ended" if job in seen.arrived else "ended without arriving"
            say(f"pilot {job} {outcome}: {self._site.last_words(job)}")
        self._gateway.forget(seen.arrived - states.keys())
        if self._pilots.failure():
            raise Refused(f"giving up: {self._pilots.failure()}")

    def _pause(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until and self._site.is_connected():
            time.sleep(STEP_S)

    def _reconnect(self) -> None:
        delay = RECONNECT_FIRST_S
        refusals = 0
        while True:
            try:
                self._site.connect()
                self._site.open_tunnel(self._gateway.start())
            except NoRoute:
                time.sleep(delay)
                delay = min(2 * delay, RECONNECT_MOST_S)
            except SiteError as error:
                refusals += 1
                self._may_log_in = False
                if refusals == REFUSALS_MAX:
                    raise Refused(f"giving up: {error}") from None
                say(f"{error}; trying again in {REFUSED_S:.0f} s")
                time.sleep(REFUSED_S)
            else:
                self._may_log_in = True
                say(f"connected to {self._site.name} again")
                return

    def close(self) -> None:
        """Cancel the pilots, which are useless without us, and remove our files."""
        site = self._site
        try:
            if site.may_have_files:
                self._clean_up_at_last()
        except SiteError as error:
            say(f"cannot clean up on {site.name}: {error}")
            steps = self._slurm.cancel_line(), "rm -r " + shlex.quote(site.directory)
            remedy = "; ".join(filter(None, steps))
            say(f"pilots end by themselves. To do it now, run there: {remedy}")
        finally:
            site.close()

    def _clean_up_at_last(self) -> None:
        try:
            self._clean_up()
        except Disconnected:
            if not self._may_log_in:
                raise
            self._site.connect(may_ask=False)
            self._clean_up()

    def _clean_up(self) -> None:
        site = self._site
        if self._slurm.has_submitted:
            self._cancel_pilots()
        if not site.remove_directory():
            say(f"left {site.directory} on {site.name}: this borrow did not make it")

    def _cancel_pilots(self) -> None:
        count = self._slurm.cancel_all()
        if not count:
            return
        say(f"cancelled {counted(count, 'pilot')}; their tasks are requeued")
        until = time.monotonic() + LEAVING_S
        while True:
            time.sleep(STEP_S)
            jobs = self._slurm.jobs()
            if not jobs or time.monotonic() >= until:
                break
        staying = [job for job, state in jobs.items() if state != "COMPLETING"]
        if staying:
            raise SiteError(f"Slurm still lists {counted(len(staying), 'pilot')}")


def borrow(arguments: Sequence[str]) -> int:
    """leoronic_borrow [OPTION...] [[USER@]HOST] [-- SBATCH_OPTION...]: borrow
    nodes from a Slurm cluster.

    While tasks wait, it submits jobs that work as ghosts, called pilots. HOST is
    the cluster's login node, reached with one ssh connection; without it, sbatch
    is called here. Ctrl-C cancels the pilots and requeues their tasks.

    -c CORES       cores of each pilot (default 1)
    -m SIZE        memory of each pilot (default: the partition's)
    --time T       time limit of each pilot (default 1h)
    --at-most N    pilots at a time (default 1)
    --idle T       a pilot ends after this long without a task (default 5m)
    --setup LINE   bash to run there first, in a login shell: 'module load python'
    """
    borrower = Borrower(parse(arguments))
    try:
        borrower.run()
    finally:
        borrower.close()  # A second Ctrl-C ends the wait.
    return 0


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    try:
        return client.run(borrow, arguments)
    except SystemExit as signalled:  # The process exits without joining the gateway.
        return int(signalled.code or 0)
