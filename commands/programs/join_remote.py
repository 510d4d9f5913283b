"""The half of `leoronic join` that runs on the new machine, from a temporary folder.

On success it answers (ssh.py) with the addresses of the nodes that it now sees, and a
line for the user. A machine that has another cluster's cookie is left untouched.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import time
from typing import Mapping, Sequence

from commands.port.errors import CommandError, Refused
from commands.programs import client
from node import program
from node.config.cookie import COOKIE_NAME
from node.disk import write_atomically
from node.terminal import show
from node.update.replacing import UpdateError, replace
from records.compat import NamedTuple

PLAN_NAME = "join.json"
JOINED = "joined"  # the kind of that answer
FOLDER = os.path.expanduser("~/leoronic")
WORK = os.path.expanduser("~/leoronic-work")
BACKUP = os.path.join(FOLDER, ".leoronic_previous")
GHOST_LOG = os.path.join(FOLDER, ".leoronic_ghost.log")
LAUNCHER = ("bash", os.path.join(FOLDER, "leoronic"))
JOIN_S = 30.0
POLL_S = 0.2


class JoinPlan(NamedTuple):
    """What the new node is to be, and how it finds the cluster."""

    is_ghost: bool
    starts_at_boot: bool
    port: str
    discovery: str
    peers: list[str]
    mark: str


def join_here(arguments: Sequence[str]) -> int:
    """Install the program, start a node unless one is running, and wait for it."""
    plan = JoinPlan(**json.loads(program.read(os.path.join(program.FOLDER, PLAN_NAME))))
    was_running = _is_running()
    if was_running and not _cluster(plan):
        raise Refused("a node of another cluster is running there. Stop it first")
    if not was_running or not os.path.exists(LAUNCHER[1]):
        _copy_program()
    os.makedirs(WORK, exist_ok=True)
    environment = {**os.environ, **_settings(plan)}
    has_unit = plan.starts_at_boot and _start_at_boot(plan, environment)
    if not was_running:
        _start(plan, environment, has_unit)
    addresses = sorted(_await_cluster(plan))
    role = "ghost" if plan.is_ghost else "comrade"
    outcome = "has joined already" if was_running else f"joined as a {role}"
    outcome += ", and starts at boot" if plan.starts_at_boot else ""
    return show(f"\n{plan.mark} {JOINED} {json.dumps([addresses, outcome])}\n")


def _is_running() -> bool:
    try:
        client.ask("get_tags")
    except CommandError:
        return False
    return True


def _cluster(plan: JoinPlan) -> set[str]:
    """Return the addresses that this machine's node sees, if it sees our cluster."""
    try:
        addresses = {row["address"] for row in client.present_nodes()}
    except CommandError:
        return set()
    return addresses if addresses & set(plan.peers) else set()


def _await_cluster(plan: JoinPlan) -> set[str]:
    deadline = time.monotonic() + JOIN_S
    while time.monotonic() < deadline:
        addresses = _cluster(plan)
        if addresses:
            return addresses
        time.sleep(POLL_S)
    raise Refused(
        f"the new node cannot reach {' or '.join(plan.peers)}; it keeps trying. "
        f"Open port {plan.port} for TCP and UDP in the firewalls of both machines"
    )


def _copy_program() -> None:
    cookie = program.read(os.path.join(program.FOLDER, COOKIE_NAME))
    own_cookie = os.path.join(FOLDER, COOKIE_NAME)
    for path in (own_cookie, os.path.expanduser("~/" + COOKIE_NAME)):
        if os.path.exists(path):
            if program.read(path).strip() != cookie.strip():
                raise Refused(f"{path} is another cluster's cookie. Remove it first")
            break
    is_ours = os.path.exists(os.path.join(FOLDER, "comrade.py"))
    if not is_ours and os.path.isdir(FOLDER) and os.listdir(FOLDER):
        raise Refused(f"{FOLDER} exists and is not Leoronic. Move it away first")
    try:
        replace(program.FOLDER, FOLDER, BACKUP)
    except UpdateError as error:
        raise Refused(f"{FOLDER} was left as it is: {error}") from None
    umask = os.umask(0o077)
    write_atomically(own_cookie, cookie)
    os.umask(umask)


def _settings(plan: JoinPlan) -> dict[str, str]:
    settings = {
        "LEORONIC_PORT": plan.port,
        "LEORONIC_DISCOVERY": plan.discovery,
        "LEORONIC_PEERS": " ".join(plan.peers),
    }
    if all(peer.startswith("127.") for peer in plan.peers):
        # Such a cluster can only grow on its own machine, by another loopback address.
        own_address = "".join(os.environ.get("SSH_CONNECTION", "").split()[2:3])
        if not own_address.startswith("127."):
            raise Refused(
                "the cluster listens on loopback only. Unset LEORONIC_ADDRESS"
            )
        settings["LEORONIC_ADDRESS"] = own_address
    return settings


def _start_at_boot(plan: JoinPlan, environment: Mapping[str, str]) -> bool:
    """Run --install. Return whether systemd is now in charge of the node."""
    role = ["--ghost"] if plan.is_ghost else []
    _run([*LAUNCHER, "--install", "--yes", *role], environment)
    if not _succeeds("systemctl", "--user", "show-environment"):
        return False
    if not _succeeds("loginctl", "--no-ask-password", "enable-linger"):
        raise Refused(
            "systemd would stop the node at logout. Run this there, then join again: "
            "sudo loginctl enable-linger $USER"
        )
    return True


def _start(plan: JoinPlan, environment: Mapping[str, str], has_unit: bool) -> None:
    if has_unit:
        _run(["systemctl", "--user", "start", "leoronic"], environment)
    elif not plan.is_ghost:
        _run([*LAUNCHER, "--background"], environment)
    else:
        _start_ghost(environment)


def _start_ghost(environment: Mapping[str, str]) -> None:
    with open(GHOST_LOG, "wb") as log:
        ghost = subprocess.Popen(
            [*LAUNCHER, "--ghost"],
            cwd=WORK,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    deadline = time.monotonic() + JOIN_S
    while not _is_running():
        if ghost.poll() is not None or time.monotonic() > deadline:
            raise Refused(
                "the ghost did not start: " + _message(program.read(GHOST_LOG))
            )
        time.sleep(POLL_S)


def _run(command: list[str], environment: Mapping[str, str]) -> None:
    done = subprocess.run(
        command, cwd=WORK, env=environment, input=b"", capture_output=True
    )
    if done.returncode:
        raise Refused(_message(done.stderr))


def _succeeds(*command: str) -> bool:
    if not shutil.which(command[0]):
        return False
    return subprocess.run(command, input=b"", capture_output=True).returncode == 0


def _message(output: bytes) -> str:
    return os.fsdecode(output).strip().replace("leoronic: ", "")


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(join_here, arguments)
