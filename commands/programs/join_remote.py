"""The half of `leoronic join` that runs on the new machine, from a temporary folder.

It answers (ssh.py) with a JoinReport. A machine that has another cluster's cookie is
left untouched, and a running node is never restarted, since it may have tasks.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import subprocess
import time
from typing import Mapping, Sequence

from commands.port.errors import CommandError, Refused
from commands.programs import client, join_settings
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
BOOT_MARK = b"# leoronic --install"  # MARK in autostart.bash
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
    settings: dict[str, str]  # from --set


class JoinReport(NamedTuple):
    """The state of a machine whose node is in the cluster."""

    addresses: list[str]  # of the nodes that it sees
    outcome: str  # for the user
    is_ghost: bool = False
    starts_at_boot: bool = False
    is_refused: bool = False


def join_here(arguments: Sequence[str]) -> int:
    """Install the program, start a node unless one is running, and wait for it."""
    plan = JoinPlan(**json.loads(program.read(os.path.join(program.FOLDER, PLAN_NAME))))
    return show(f"\n{plan.mark} {JOINED} {json.dumps(_join(plan))}\n")


def _join(plan: JoinPlan) -> JoinReport:
    was_running = _is_running()
    if was_running and not _cluster(plan):
        raise Refused("a node of another cluster is running there. Stop it first")
    kept = join_settings.load(FOLDER)
    settings = {name: text for name, text in {**kept, **plan.settings}.items() if text}
    environment = {**os.environ, **_settings(plan), **settings}
    wanted = join_settings.checked(environment)
    if wanted.address and not _is_local(wanted.address):
        raise Refused(
            f"that machine lacks the address {wanted.address}. "
            "Correct it with --set ADDRESS=..."
        )
    if was_running and plan.settings:
        config = client.ask_rows("config", "--json")
        is_set = join_settings.are_in_force(list(plan.settings), wanted, config)
        if settings != kept or not is_set:
            return _ask_for_stop()
    if not was_running or not os.path.exists(LAUNCHER[1]):
        _copy_program()
    os.makedirs(WORK, exist_ok=True)
    if settings != kept:
        join_settings.save(FOLDER, settings)
    starts_at_boot = plan.starts_at_boot or _is_installed()
    # A unit or a line for cron has its own copy of the settings.
    is_outdated = starts_at_boot and bool(plan.settings) and not was_running
    has_unit = (plan.starts_at_boot or is_outdated) and _start_at_boot(
        plan, environment
    )
    if not was_running:
        _start(plan, environment, has_unit)
    addresses = sorted(_await_cluster(plan))
    role = "ghost" if plan.is_ghost else "comrade"
    if was_running:
        role = _own_node().get("role", role)
    outcome = "has joined already" if was_running else f"joined as a {role}"
    outcome += ", and starts at boot" if plan.starts_at_boot else ""
    return JoinReport(addresses, outcome, role == "ghost", starts_at_boot)


def _ask_for_stop() -> JoinReport:
    outcome = (
        "was not changed, because a node reads its settings only when it starts. "
        "Stop it, which requeues its tasks, and repeat this command. "
        f"To stop it: leoronic_stop {_own_node().get('address', 'NODE')}"
    )
    return JoinReport([], outcome, is_refused=True)


def _own_node() -> Mapping[str, str]:
    """Return this machine's row of `leoronic nodes`; it is empty if none matches."""
    config = {row["name"]: row["value"] for row in client.ask_rows("config", "--json")}
    for row in client.present_nodes():
        address = row["address"]
        if config[join_settings.ADDRESS] in ("", address) and _is_local(address):
            return row
    return {}


def _is_local(address: str) -> bool:
    with contextlib.suppress(OSError), socket.socket() as probe:
        probe.bind((address, 0))
        return True
    return False


def _is_installed() -> bool:
    """Return whether --install has arranged for a node to start in WORK at boot."""
    entries = []
    config = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    with contextlib.suppress(OSError):
        unit = f"{config}/systemd/user/default.target.wants/leoronic.service"
        entries.append(program.read(unit))
    with contextlib.suppress(OSError):
        crontab = subprocess.run(["crontab", "-l"], input=b"", capture_output=True)
        lines = crontab.stdout.splitlines()
        entries += [line for line in lines if line.startswith(b"@reboot ")]
    work = os.fsencode(os.path.basename(os.path.realpath(WORK)))
    return any(BOOT_MARK in entry and work in entry for entry in entries)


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
