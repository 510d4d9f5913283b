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
from typing import Sequence

from commands.port.errors import Refused, UsageError
from commands.programs import client, ssh
from commands.programs.join_remote import JOINED, PLAN_NAME, JoinPlan
from node import program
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

    --ghost     start a ghost instead of a comrade
    --install   also start it whenever that machine boots
    """
    options, hosts, ssh_options = _parse(arguments)
    if not shutil.which("ssh"):
        raise Refused("ssh is not installed. On Debian: apt install openssh-client")
    config = {row["name"]: row["value"] for row in client.ask_rows("config", "--json")}
    nodes = client.present_nodes()
    plan = JoinPlan(
        is_ghost="--ghost" in options,
        starts_at_boot="--install" in options,
        port=config["LEORONIC_PORT"],
        discovery=config["LEORONIC_DISCOVERY"],
        peers=[row["address"] for row in nodes if row["role"] == "comrade"],
        mark=ssh.MARK,
    )
    extra = {
        COOKIE_NAME: program.read(config["LEORONIC_COOKIE_FILE"]),
        PLAN_NAME: json.dumps(plan._asdict()).encode(),
    }
    archive, code = program.archive(extra=extra), 0
    for host in hosts:
        try:
            show(f"{host}: {_add_machine(host, ssh_options, archive)}\n")
        except Refused as error:
            say(f"{host} has not joined: {error}")
            code = error.code
    return code


def _parse(arguments: Sequence[str]) -> tuple[list[str], list[str], list[str]]:
    """Return our options, the hosts, and the options for ssh."""
    words = [*arguments, "--"]
    end = words.index("--")
    try:
        options, hosts = getopt.gnu_getopt(words[:end], "", ["ghost", "install"])
    except getopt.GetoptError as error:
        raise UsageError(f"{error}. Usage: {USAGE}") from None
    if not hosts or not all(hosts):
        raise UsageError(f"name at least one machine. Usage: {USAGE}")
    return [name for name, _ in options], hosts, words[end + 1 : -1]


def _add_machine(host: str, ssh_options: list[str], archive: bytes) -> str:
    """Return what to tell the user, or raise Refused."""
    addresses, description = json.loads(_run_there(host, ssh_options, archive))
    deadline = time.monotonic() + VISIBLE_S
    while time.monotonic() < deadline:
        if set(addresses) <= {row["address"] for row in client.present_nodes()}:
            return str(description)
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
