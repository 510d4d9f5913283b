"""What root can do so that a machine gets views, stays awake or starts a node at boot.

`doctor` and `join` show these fixes, and `join --fix` applies them. Pure.
"""

from __future__ import annotations

import json
import re
import shlex
from typing import Sequence

from node.view import abilities
from records.compat import NamedTuple

# Packages with Linux 5.11 or newer, by the system that they are for. Debian 11 had one
# only while it got security updates.
KERNELS = {"Ubuntu 20.04 on x86_64": "linux-generic-hwe-20.04"}
WITH_APT = "Debian", "Raspbian", "Ubuntu"
SYSCTL_FILE = "/etc/sysctl.d/60-leoronic.conf"
SYSCTLS = "user.max_user_namespaces=10000", "kernel.unprivileged_userns_clone=1"
PLAIN_PATH = re.compile(r"[\w /.+-]+")  # AppArmor gives other characters a meaning.
# Older versions of systemd check a combined request against the action for the lid.
AWAKE_ACTIONS = "block-sleep", "block-idle", "handle-lid-switch"


class NodeAccount(NamedTuple):
    """Who runs a node, and on what."""

    system: str
    user: str
    launcher: str = ""  # its path


class Fix(NamedTuple):
    """Commands for root, of which only the last must succeed; or else only advice."""

    commands: Sequence[str] = ()
    advice: str = ""  # what the user has to do besides
    needs_reboot: bool = False


def for_views(obstacle: str, account: NodeAccount) -> Fix:
    """Return the fix for a reason why a node has no views; it is empty if none is."""
    if obstacle == abilities.OLD_KERNEL and account.system in KERNELS:
        return Fix(_install(KERNELS[account.system]), needs_reboot=True)
    if obstacle == abilities.APPARMOR and PLAIN_PATH.fullmatch(account.launcher):
        return Fix(_profile_for(account))
    if obstacle == abilities.NO_CTYPES and account.system.startswith(WITH_APT):
        return Fix(_install("python3"))
    return _ON_ANY_SYSTEM.get(obstacle, Fix())


def for_boot(account: NodeAccount) -> Fix:
    """Return the fix that lets systemd run a user's units while nobody is logged in."""
    return Fix([f"loginctl enable-linger {shlex.quote(account.user)}"])


def for_sleep(polkit_folder: str, user: str) -> Fix:
    """Return the rule that lets a node keep its machine awake."""
    if polkit_folder.endswith("rules.d"):
        lines = [
            "polkit.addRule(function (action, subject) {",
            f"  if (subject.user == {json.dumps(user)} && action.id.match(",
            f"      /login1.inhibit-({'|'.join(AWAKE_ACTIONS)})$/))",
            "    return polkit.Result.YES;",
            "});",
        ]
        return Fix([_write(f"{polkit_folder}/50-leoronic.rules", lines, "-a ")])
    lines = [f"[leoronic-{user}]", f"Identity=unix-user:{user}"]
    lines += ["Action=org.freedesktop.login1.inhibit-*", "ResultAny=yes"]
    return Fix([_write(f"{polkit_folder}/50-local.d/leoronic.pkla", lines, "-a ")])


def explain(fix: Fix, shortcut: str) -> list[str]:
    """Return indented lines that say how to apply a fix for views."""
    if not fix.commands:
        return [f"  To change that, {fix.advice}."] * bool(fix.advice)
    lines = "\n".join(with_sudo(fix.commands)).splitlines()
    then = "reboot" if fix.needs_reboot else "restart the node"
    by_hand = f"do this there, and {then}:"
    ways = [f"  To change that, {by_hand}"]
    if shortcut:
        ways = [f"  To change that, type: {shortcut}", f"  Or {by_hand}"]
    return [
        *ways,
        *("      " + line for line in lines),
        *[f"  Note: {fix.advice}."] * bool(fix.advice),
    ]


def profile_of(user: str) -> str:
    """Return the path of a user's AppArmor profile. The launcher looks for these."""
    return "/etc/apparmor.d/leoronic-" + re.sub(r"\W", "_", user)


def with_sudo(commands: Sequence[str]) -> list[str]:
    """Return commands as a user types them."""
    return ["sudo " + command for command in commands]


def _install(package: str) -> list[str]:
    return ["apt-get update", "apt-get install -y " + package]


def _write(path: str, lines: Sequence[str], option: str = "") -> str:
    """Unlike a here-document, this can be pasted with any indentation."""
    text = shlex.quote("\n".join(["", *lines]))
    return f"tee {option}{shlex.quote(path)} <<<{text}"


def _profile_for(account: NodeAccount) -> list[str]:
    """The profile confines nothing. It attaches when the launcher is executed."""
    path = profile_of(account.user)
    head = f'profile {path.split("/")[-1]} "{account.launcher}" flags=(unconfined) {{'
    profile = ["abi <abi/4.0>,", head, "  userns,", "}"]
    return [_write(path, profile), "apparmor_parser -r " + path]


_ON_ANY_SYSTEM = {
    abilities.OLD_KERNEL: Fix(advice="upgrade its system to Debian 12 or the like"),
    abilities.NO_DEVICE: Fix(
        ["modprobe fuse", "chmod 666 /dev/fuse"],
        "in Docker, start the container with --privileged instead",
    ),
    abilities.NO_NAMESPACES: Fix(
        [_write(SYSCTL_FILE, SYSCTLS), "sysctl -e -p " + SYSCTL_FILE],
        "it must not run in a chroot",
    ),
    abilities.APPARMOR: Fix(advice="install Leoronic's Debian package, and start that"),
    abilities.NO_OVERLAY: Fix(
        advice="start it on a local disk with ext4, XFS or Btrfs"
    ),
    abilities.NO_LISTENER: Fix(
        advice="leave its sandbox, or WSL2's mirrored networking mode"
    ),
    abilities.NO_CTYPES: Fix(advice="install a Python that has ctypes"),
}
