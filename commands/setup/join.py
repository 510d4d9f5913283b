"""`leoronic join`: add machines to the cluster over ssh, and say what each can do.

join_remote.py does the work on each machine, and join_fix.py what needs root.
"""

from __future__ import annotations

import json
import os
import time
from typing import Mapping, Sequence

from commands.machines import fixes
from commands.port.errors import Refused, UsageError
from commands.port.wording import counted
from commands.setup import client, join_fix, join_settings, visits
from commands.setup.join_remote import JOINED, JoinPlan, JoinReport
from node.config import setting_slips
from node.config.cookie import COOKIE_NAME
from node.terminal import say, show
from node.view import abilities

USAGE = "leoronic_join [OPTION...] [USER@]HOST... [-- SSH_OPTION...]"
VISIBLE_S = 20.0  # until this node lists one that has joined another
POLL_S = 0.2
LEFT_OUT = (
    "  So it gets only jobs with --programs any, and needs their programs installed."
)


def join(arguments: Sequence[str]) -> int:
    """leoronic_join [OPTION...] [USER@]HOST... [-- SSH_OPTION...]: add machines
    over ssh.

    Copies the program and the cookie to ~/leoronic on each machine, starts a
    node there that works in ~/leoronic-work, and says what it can do. The
    machine needs bash, tar and Python. Words after -- go to ssh: -- -p 2222

    --ghost            start a ghost instead of a comrade
    --install          also start it whenever that machine boots
    --fix              also let it use your programs, if that needs root there.
                       This shows the commands and asks first; it never reboots.
                       Without HOST, it takes all machines that need it
    --set NAME=VALUE   a setting that the machine keeps, such as CORES=2;
                       may be repeated, and NAME= removes one
    """
    request = visits.parse(arguments, ["ghost", "install", "fix", "set="], USAGE)
    plan = _plan_for(request)
    joiner = Joiner(request)
    code = 0
    reports = {}
    for host in request.hosts or _hosts_to_fix():
        try:
            report = joiner.add(host, plan)
        except Refused as error:
            say(f"{host} has not joined: {error}")
            code = error.code
            continue
        if report.is_refused:
            say(f"{host} {report.outcome}")
            code = Refused.code
        else:
            usual = " as a comrade" if os.isatty(1) else ""  # Only a ghost is news.
            show(f"{host}: {report.outcome.replace(usual, '')}\n")
            reports[host] = report
    advised = dict(reports)
    if request.has("--fix"):
        for host, report in reports.items():
            reports[host], is_fixed = joiner.fix(host, plan, report)
            code = code if is_fixed else Refused.code
        advised = {}
    _explain_reboot(reports, request)
    _describe(reports, advised, request)
    return code


def _hosts_to_fix() -> list[str]:
    hosts: list[str] = json.loads(client.ask("identity", "--viewless"))
    if not hosts:
        say("no other connected machine needs a fix. See: leoronic_doctor")
    return hosts


def _plan_for(request: visits.HostRequest) -> JoinPlan:
    for host in request.hosts:
        if "=" in host.rpartition("@")[2]:
            raise UsageError(
                f"{host} is not a machine. Give each setting its own --set, and quote "
                "a value with blanks: --set RESOURCES='gpu=2 scanner=1'"
            )
    settings = join_settings.parse(
        [t for name, t in request.options if name == "--set"]
    )
    if settings.get(join_settings.ADDRESS) and len(request.hosts) > 1:
        raise UsageError("an ADDRESS belongs to one machine; join them one at a time")
    for notice in setting_slips.notices(settings, ""):
        say(notice)
    wishes = request.has("--ghost"), request.has("--install")
    return JoinPlan(*wishes, settings, may_be_fixed=request.has("--fix"))


class Joiner:
    """Visits the machines of one command."""

    def __init__(self, request: visits.HostRequest) -> None:
        self._request = request
        self._invitation, self._cookie = visits.invite()
        self._archives: dict[str, bytes] = {}  # by plan

    def add(self, host: str, plan: JoinPlan) -> JoinReport:
        """Return a machine's report once its node is visible, or raise Refused."""
        if repr(plan) not in self._archives:
            files = {COOKIE_NAME: self._cookie}
            archive = visits.pack(self._invitation, plan._asdict(), files)
            self._archives[repr(plan)] = archive
        archive = self._archives[repr(plan)]
        with visits.visiting(self._request, host, "--join-here", archive) as visit:
            report = JoinReport(*json.loads(visit.answer(JOINED)))
            visit.progress.step = "waiting until this machine sees it"
            deadline = time.monotonic() + VISIBLE_S
            while time.monotonic() < deadline:
                seen = {node["address"] for node in client.present_nodes()}
                if seen.issuperset(report.addresses):
                    return report
                visit.dial()  # It may have seen another machine with our address.
                time.sleep(POLL_S)
        raise Refused(
            "its node runs, but this one does not see it. See: leoronic_doctor"
        )

    def fix(
        self, host: str, plan: JoinPlan, report: JoinReport
    ) -> tuple[JoinReport, bool]:
        """Fix a machine; return its new report, and whether that has worked."""
        for_views, for_boot = join_fix.needed(report)
        restarts = bool(for_views.commands) and not for_views.needs_reboot
        try:
            join_fix.apply(self._request, host, report, restarts)
            if restarts or for_boot.commands:
                again = plan._replace(
                    is_ghost=report.node["is_ghost"],
                    starts_at_boot=bool(for_boot.commands),
                    restarts=restarts,
                )
                report = self.add(host, again)
        except Refused as error:
            say(f"{host} was not fixed: {error}")
            return report, False
        if for_views.needs_reboot:
            say(f"reboot {host} when it suits you; it can then use your programs")
        elif for_boot.commands:
            say(f"{host} starts its node at boot, through systemd")
        why = report.node["no_view"]
        is_able = why in ("", abilities.IS_OFF)
        if not (is_able or for_views.commands):
            say(f"{host} was not fixed: {why}; {for_views.advice or 'no fix is known'}")
        return report, is_able or for_views.needs_reboot


def _explain_reboot(
    reports: Mapping[str, JoinReport], request: visits.HostRequest
) -> None:
    """Say once how the machines that do not start a node at boot can return."""
    commands = []
    for role in ([], ["--ghost"]):
        hosts = [
            host
            for host, report in reports.items()
            if not report.starts_at_boot and report.node["is_ghost"] == bool(role)
        ]
        if hosts:
            commands.append(request.advice("leoronic_join", "--install", *role, *hosts))
    if commands:
        advice = "after a machine reboots, join it again."
        separator = "\n  " if os.isatty(2) else " "
        say(f"{advice}{separator}To have it return by itself: {'; '.join(commands)}")


def _describe(
    reports: Mapping[str, JoinReport],
    advised: Mapping[str, JoinReport],
    request: visits.HostRequest,
) -> None:
    """Say in one line what each machine can do; for the `advised`, also the fix."""
    if not reports:
        return
    own = client.identity()
    rows = client.present_nodes()
    for host, report in reports.items():
        node = report.node
        why = node["no_view"]
        its, ours = (each["system"].rpartition(" ")[2] for each in (node, own))
        if its != ours:
            why = f"it has another architecture: {its}, and this machine {ours}"
        elif own["no_view"] == abilities.IS_OFF:
            why = "LEORONIC_VIEW is off on this machine"
        lines = [f"{node['name']}: {_power(report, rows)}; can use your programs"]
        if why:
            lines = [
                lines[0].replace("; can ", "; cannot "),
                "  because " + why,
                LEFT_OUT,
            ]
        if its == ours and why == node["no_view"] and host in advised:
            fix = join_fix.needed(report)[0]
            command = request.advice("leoronic_join", "--fix", host)
            lines += fixes.explain(fix, command)
        if node.get("is_draining"):
            undrain = f"leoronic_undrain {node['address']}"
            lines.append(f"  It takes no tasks until you type: {undrain}")
        say("\n".join(lines))


def _power(report: JoinReport, rows: Sequence[Mapping[str, str]]) -> str:
    wanted = report.node["address"], "ghost" if report.node["is_ghost"] else "comrade"
    for row in rows:
        if (row["address"], row["role"]) == wanted and row["speed"]:
            percent = 100 * float(row["speed"])
            speed = f"{percent:.0f}" if percent >= 1 else f"{percent:.1g}"
            cores = counted(int(row["cores"]), "core")
            return f"{cores} at {speed}% of this machine's speed"
    return "not connected now"


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(join, arguments)
