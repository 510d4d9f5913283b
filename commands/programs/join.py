"""`leoronic join`: add machines to the cluster over ssh.

Each machine costs one ssh connection, so a password is asked for only once. It carries
the program, the cookie and a plan; join_remote.py then does the rest.
"""

from __future__ import annotations

import getopt
import json
import shlex
import shutil
import time
from typing import Mapping, Sequence

from commands.port.errors import Refused, UsageError
from commands.programs import client, join_settings, ssh
from commands.programs.join_remote import JOINED, PLAN_NAME, JoinPlan, JoinReport
from node import program
from node.config import setting_slips
from node.config.cookie import COOKIE_NAME
from node.terminal import say, show

USAGE = "leoronic_join [OPTION...] [USER@]HOST... [-- SSH_OPTION...]"
CONNECT_S = 15
VISIBLE_S = 20.0  # until this node lists one that has joined another
JOINING_S = 900.0  # to copy the program to a slow machine and start it
POLL_S = 0.2
REMOTE_SCRIPT = """unset -f mktemp tar bash rm; folder=$(mktemp -d) || exit
trap 'rm -rf -- "$folder"' EXIT
tar -xzmf - -C "$folder" && bash "$folder/leoronic" --join-here"""


def join(arguments: Sequence[str]) -> int:
    """leoronic_join [OPTION...] [USER@]HOST... [-- SSH_OPTION...]: add machines
    over ssh.

    Copies the program and the cookie to ~/leoronic on each machine, starts a
    node there that works in ~/leoronic-work, and waits until it has joined. The
    machine needs bash, tar and Python. Words after -- go to ssh: -- -p 2222

    --ghost            start a ghost instead of a comrade
    --install          also start it whenever that machine boots
    --set NAME=VALUE   a setting that the machine keeps, such as CORES=2;
                       may be repeated, and NAME= removes one
    """
    options, hosts, ssh_options = _parse(arguments)
    settings = join_settings.parse([text for name, text in options if name == "--set"])
    if settings.get(join_settings.ADDRESS) and len(hosts) > 1:
        raise UsageError("an ADDRESS belongs to one machine; join them one at a time")
    for notice in setting_slips.notices(settings, ""):
        say(notice)
    if not shutil.which("ssh"):
        raise Refused("ssh is not installed. On Debian: apt install openssh-client")
    config = {row["name"]: row["value"] for row in client.ask_rows("config", "--json")}
    nodes = client.present_nodes()
    plan = JoinPlan(
        is_ghost="--ghost" in dict(options),
        starts_at_boot="--install" in dict(options),
        port=config["LEORONIC_PORT"],
        discovery=config["LEORONIC_DISCOVERY"],
        peers=[row["address"] for row in nodes if row["role"] == "comrade"],
        mark=ssh.MARK,
        settings=settings,
    )
    extra = {
        COOKIE_NAME: program.read(config["LEORONIC_COOKIE_FILE"]),
        PLAN_NAME: json.dumps(plan._asdict()).encode(),
    }
    archive, code = program.archive(extra=extra), 0
    reports = {}
    for host in hosts:
        try:
            report = _add_machine(host, ssh_options, archive)
        except Refused as error:
            say(f"{host} has not joined: {error}")
            code = error.code
            continue
        if report.is_refused:
            say(f"{host} {report.outcome}")
            code = Refused.code
        else:
            show(f"{host}: {report.outcome}\n")
            reports[host] = report
    _explain_reboot(reports, ssh_options)
    return code


def _explain_reboot(reports: Mapping[str, JoinReport], ssh_options: list[str]) -> None:
    """Say once how the machines that do not start a node at boot can return."""
    commands = []
    for role in ([], ["--ghost"]):
        hosts = [
            host
            for host, report in reports.items()
            if not report.starts_at_boot and report.is_ghost == bool(role)
        ]
        if hosts:
            words = ["leoronic_join", "--install", *role, *hosts]
            words += ["--", *ssh_options] if ssh_options else []
            commands.append(" ".join(map(shlex.quote, words)))
    if commands:
        advice = "after a machine reboots, join it again. To have it return by itself"
        say(f"{advice}: {'; '.join(commands)}")


def _parse(
    arguments: Sequence[str],
) -> tuple[list[tuple[str, str]], list[str], list[str]]:
    """Return our options, the hosts, and the options for ssh."""
    words = [*arguments, "--"]
    end = words.index("--")
    try:
        options, hosts = getopt.gnu_getopt(
            words[:end], "", ["ghost", "install", "set="]
        )
    except getopt.GetoptError as error:
        raise UsageError(f"{error}. Usage: {USAGE}") from None
    if not hosts or not all(hosts):
        raise UsageError(f"name at least one machine. Usage: {USAGE}")
    for host in hosts:
        if "=" in host.rpartition("@")[2]:
            raise UsageError(
                f"{host} is not a machine. Give each setting its own --set, and quote "
                "a value with blanks: --set RESOURCES='gpu=2 scanner=1'"
            )
    return options, hosts, words[end + 1 : -1]


def _add_machine(host: str, ssh_options: list[str], archive: bytes) -> JoinReport:
    """Return the machine's report once its node is visible, or raise Refused."""
    report = JoinReport(*json.loads(_run_there(host, ssh_options, archive)))
    deadline = time.monotonic() + VISIBLE_S
    while time.monotonic() < deadline:
        if set(report.addresses) <= {row["address"] for row in client.present_nodes()}:
            return report
        time.sleep(POLL_S)
    raise Refused("its node runs, but this one does not see it. See: leoronic_doctor")


def _run_there(host: str, ssh_options: list[str], archive: bytes) -> str:
    """Run join_remote.py on a machine, and return its answer."""
    options = [*ssh_options, *ssh.overrides(host, ssh_options)]
    command = ["ssh", *options, "-T", "-o", f"ConnectTimeout={CONNECT_S}", "--", host]
    session = ssh.SshSession(command, REMOTE_SCRIPT)
    try:
        first = session.begin(archive)
        session.send(b"")
        answer = session.receive(JOINING_S)
        last = session.receive()
    except TimeoutError:
        raise Refused("it does not answer") from None
    finally:
        code = session.close()
    if answer.kind == JOINED:
        return answer.text
    if last.text:
        raise Refused("see the message above")
    if code == ssh.SSH_FAILED or first.kind == ssh.BEGIN:
        check = " ".join(map(shlex.quote, ["ssh", *ssh_options, host]))
        raise Refused(f"ssh failed. Check that this works: {check}")
    raise Refused(ssh.not_run(first.said))


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(join, arguments)
