"""The half of `leoronic join` that runs on the new machine, from a temporary folder.

It answers (ssh.py) with a JoinReport. A machine that is refused is left untouched. A
running node may have tasks, so only a fix that the user agreed to restarts it.
"""

from __future__ import annotations

import os
import socket
import subprocess
import time
from contextlib import suppress
from typing import Mapping, Sequence

from commands.machines.identity import NodeIdentity
from commands.port.errors import CommandError, Refused
from commands.setup import client, join_settings, meeting, remote_boot, remote_home
from commands.setup.remote_boot import CRON, SYSTEMCTL, UNIT
from commands.setup.remote_home import FOLDER, LAUNCHER, STEP, WORK, Invitation
from node import program
from node.config.cookie import COOKIE_NAME, write_private
from records.compat import NamedTuple

JOINED = "joined"  # the kind of that answer
SUDO_S = 60.0
MEETING_S = 12.0  # for a node that has only just started, or has to be dialled
NO_STARTER = (
    "was not changed: it cannot start Leoronic at boot, because it has no cron and "
    "systemd does not run your programs without a login"
)


class JoinPlan(NamedTuple):
    """What the new node is to be."""

    is_ghost: bool
    starts_at_boot: bool
    settings: dict[str, str]  # from --set
    may_be_fixed: bool = False  # Without a start at boot, it joins all the same.
    restarts: bool = False


class JoinReport(NamedTuple):
    """The state of a machine whose node is in the cluster."""

    addresses: list[str]  # of the nodes that it sees
    outcome: str  # for the user
    node: NodeIdentity
    starts_at_boot: bool = False
    lacks_linger: bool = False  # and is meant to start at boot
    has_sudo: bool = False  # and may use it; known only with `may_be_fixed`
    is_refused: bool = False


def join_here(arguments: Sequence[str]) -> int:
    """Install the program, start a node unless one is running, and wait for it."""
    invitation, fields = remote_home.read_plan()
    invitation.await_turn()
    return invitation.answer(JOINED, _join(invitation, JoinPlan._make(fields.values())))


def _join(invitation: Invitation, plan: JoinPlan) -> JoinReport:
    kept = join_settings.load(FOLDER)
    settings = {name: text for name, text in {**kept, **plan.settings}.items() if text}
    environment = {**os.environ, **invitation.settings(), **settings}
    _refuse_foreign_address(environment)
    was_running = _has_our_node(invitation)
    if was_running and plan.settings and not _are_set(plan, environment, kept):
        return _ask_for_stop()
    if not was_running:
        _refuse_foreign_cookie()
        remote_home.refuse_foreign_folder()
        _refuse_stranded_ghost(invitation, plan, environment)
    if plan.starts_at_boot and not (plan.may_be_fixed or remote_boot.best_starter()):
        return _refuse_boot(was_running)
    starter = remote_boot.best_starter() if plan.starts_at_boot else ""
    if was_running and plan.restarts:
        remote_home.stop_node(client.identity()["home"])
    is_running = was_running and remote_home.is_running()
    is_installed = os.path.exists(LAUNCHER[1]) and not remote_home.is_incomplete()
    if not (is_running and is_installed):
        invitation.answer(STEP, "installing the program")
        _copy_program()
    os.makedirs(WORK, exist_ok=True)
    if settings != kept:
        join_settings.save(FOLDER, settings)
    _arrange_boot(plan, starter, environment, is_running)
    if not is_running:
        invitation.answer(STEP, "starting Leoronic")
        _start(plan, environment)
    addresses = sorted(invitation.await_cluster())
    invitation.answer(remote_home.PLACE, invitation.whereabouts_of_node())
    return _report(plan, addresses, was_running)


def _report(plan: JoinPlan, addresses: list[str], was_running: bool) -> JoinReport:
    node = client.identity()
    starters = remote_boot.installed()
    role = "ghost" if node["is_ghost"] else "comrade"
    outcome = "has joined already" if was_running else f"joined as a {role}"
    outcome += ", and starts at boot" if plan.starts_at_boot and starters else ""
    is_meant = plan.starts_at_boot or bool(starters)
    lacks_linger = is_meant and remote_boot.has_manager() and not remote_boot.lingers()
    has_sudo = plan.may_be_fixed and _may_use_sudo()
    return JoinReport(addresses, outcome, node, bool(starters), lacks_linger, has_sudo)


def _may_use_sudo() -> bool:
    """Ask sudo, without a password. It logs a refusal, so only --fix does that."""
    try:
        asked = subprocess.run(
            ["sudo", "-n", "-v"],
            env={**os.environ, "LC_ALL": "C"},
            input=b"",
            capture_output=True,
            timeout=SUDO_S,
        )
    except OSError:
        return False
    except subprocess.TimeoutExpired:  # It may be looking up this machine's name.
        return True
    return not asked.returncode or b" is required" in asked.stderr  # a password


def _refuse_foreign_address(environment: Mapping[str, str]) -> None:
    address = join_settings.checked(environment).address
    try:
        with socket.socket() as probe:
            probe.bind((address, 0))
    except OSError:
        raise Refused(
            f"that machine lacks the address {address}. "
            "Correct it with --set ADDRESS=..."
        ) from None


def _refuse_stranded_ghost(
    invitation: Invitation, plan: JoinPlan, environment: Mapping[str, str]
) -> None:
    """Nobody can dial a ghost. A firewall may be opened later, but NAT stays."""
    if plan.is_ghost and meeting.ssh_ends()[0] not in ("", *invitation.peers):
        config = join_settings.checked(environment)
        if not meeting.can_reach(invitation.peers, config.port, config.discovery):
            invitation.give_up(invitation.whereabouts(is_ghost=True))


def _has_our_node(invitation: Invitation) -> bool:
    """Return whether a node runs. One that is starting, as after a boot, is awaited."""
    if not remote_home.is_running():
        return remote_home.await_answer(join_settings.checked(os.environ).home)
    if invitation.meet(MEETING_S):
        return True
    with suppress(CommandError, OSError):  # It does not say who it is.
        settings = client.running_settings()
        has_our_port = settings["LEORONIC_PORT"] == invitation.port
        if has_our_port and _is_our_cookie(settings["LEORONIC_COOKIE_FILE"]):
            invitation.give_up(invitation.whereabouts_of_node())
    raise Refused("a node of another cluster is running there. Stop it first")


def _are_set(
    plan: JoinPlan, environment: Mapping[str, str], kept: Mapping[str, str]
) -> bool:
    """Return whether the running node has the settings of --set, and keeps them."""
    wanted = join_settings.checked(environment)
    config = client.ask_rows("config", "--json")
    are_kept = all(kept.get(name, "") == text for name, text in plan.settings.items())
    return are_kept and join_settings.are_in_force(list(plan.settings), wanted, config)


def _refuse_boot(is_running: bool) -> JoinReport:
    remedy = "Add --fix" if remote_boot.has_manager() else "Install cron there"
    outcome = f"{NO_STARTER}. {remedy}, and repeat this command"
    if not is_running:
        raise Refused("it " + outcome)
    return JoinReport([], outcome, client.identity(), is_refused=True)


def _ask_for_stop() -> JoinReport:
    node = client.identity()
    outcome = (
        "was not changed, because a node reads its settings only when it starts. "
        "Stop it, which requeues its tasks, and repeat this command. "
        f"To stop it: leoronic_stop {node['address']}"
    )
    return JoinReport([], outcome, node, is_refused=True)


def _is_our_cookie(path: str) -> bool:
    ours = program.read(f"{program.FOLDER}/{COOKIE_NAME}")
    return program.read(path).strip() == ours.strip()


def _refuse_foreign_cookie() -> None:
    path = remote_home.cookie_in_place()
    if path and not _is_our_cookie(path):
        raise Refused(f"{path} is another cluster's cookie. Remove it first")


def _copy_program() -> None:
    _refuse_foreign_cookie()
    remote_home.copy_program()
    write_private(
        remote_home.COOKIES[0], program.read(f"{program.FOLDER}/{COOKIE_NAME}")
    )


def _arrange_boot(
    plan: JoinPlan, starter: str, environment: Mapping[str, str], is_running: bool
) -> None:
    """A unit or a line for cron has its own copy of the settings, so it is renewed."""
    if plan.settings and not is_running:
        starter = starter or max(remote_boot.installed(), default="")
    if starter:
        options = ["--cron"] * (starter == CRON) + ["--ghost"] * plan.is_ghost
        remote_home.run([*LAUNCHER, "--install", "--yes", *options], environment)


def _start(plan: JoinPlan, environment: Mapping[str, str]) -> None:
    unit = remote_boot.installed().get(UNIT)
    is_ours = unit is not None and (b'"--ghost"' in unit) == plan.is_ghost
    if not (is_ours and remote_boot.lingers()):
        remote_home.start_node(plan.is_ghost, environment)
        return
    remote_home.run([*SYSTEMCTL, "start", "leoronic"], environment)
    deadline = time.monotonic() + remote_home.START_S
    while not remote_home.is_running():
        is_active = remote_boot.output_of(*SYSTEMCTL, "is-active", "leoronic")
        if is_active is None or time.monotonic() > deadline:
            raise Refused("its unit did not start. See there: journalctl --user -e")
        time.sleep(remote_home.POLL_S)


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(join_here, arguments)
