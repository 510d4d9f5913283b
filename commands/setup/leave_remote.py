"""The half of `leoronic leave` that runs on the machine, from a temporary folder.

A node's state may have the only copy of something, so a stopped node is started first.
Nothing is removed until the other half says GO, and never a file of the user's (D17).
Wherever this is interrupted, `leave` can finish the work and `join` can undo it.
"""

from __future__ import annotations

import glob
import os
import re
import select
import shutil
from contextlib import nullcontext, suppress
from hashlib import sha256
from typing import Sequence

from commands.machines import fixes
from commands.machines.identity import NodeIdentity
from commands.port.errors import CommandError, Refused
from commands.setup import client, join_settings, remote_boot, remote_home, ssh
from commands.setup.program_removal import remove_program
from commands.setup.remote_boot import SYSTEMCTL
from commands.setup.remote_home import FOLDER, STEP, WORK, Invitation
from node import program
from node.config import homes
from node.disk import discard
from node.errors import words
from node.state import state_directory
from node.update import UpdateError, switching
from node.update.replacing import marked_lines
from node.view.places import is_within
from records.compat import NamedTuple

READY, STOPPED, LEFT = "ready", "stopped", "left"  # the kinds of answer, in order
GO = "go"  # the order between two of them
SILENCE_S = 24 * ssh.ALIVE_S  # Then the other machine is taken to be off or asleep.
STATES = os.path.expanduser("~/.leoronic")
PACKAGE_UNIT = "/usr/lib/systemd/user/leoronic.service"
STATE_NAME = re.compile(  # as in docs/developers/storage.md
    r"format(-1-.*)?|lock|unused|control|restarting|update|log(\.old)?|queue|files"
    r"|(outputs|delivered)\.db(-\w+)?|versions|views|view\.key|notify|runs|ballast"
    r"|receipts|direct|leoronic-stubs-.*"
)
MARKED_LINES_NAME = "leoronic-marked-lines.sh"


class LeaveReport(NamedTuple):
    """What became of a machine."""

    has_removed: bool
    notes: list[str]  # about what stays


def fingerprint(cookie: bytes) -> str:
    """Return a text that tells clusters apart. The cookie itself need not travel."""
    return sha256(b"leoronic leave " + cookie.strip()).hexdigest()


def leave_here(arguments: Sequence[str]) -> int:
    """Name this machine's nodes, wait for the order, and remove everything."""
    invitation, plan = remote_home.read_plan()
    invitation.await_turn()
    states = _own_states()
    if not (states and all(map(homes.is_in_use, states))):
        _refuse_foreign(remote_home.cookie_in_place(), plan["cookie"])
    nodes = [_running_node(invitation, state) for state in states if _is_used(state)]
    for node in nodes:
        _refuse_foreign(
            next(filter(os.path.exists, node["cookies"]), ""), plan["cookie"]
        )
        invitation.await_cluster(node["home"])
    had_starter = _stop_on_order(invitation, nodes)
    invitation.answer(STOPPED, None)
    _await_order()
    invitation.answer(STEP, "removing Leoronic")
    try:
        report = _remove_all(nodes, states, plan["cookie"], had_starter)
        return invitation.answer(LEFT, report)
    except OSError as error:
        raise Refused(f"cannot remove {error.filename}: {words(error)}") from None


def _stop_on_order(invitation: Invitation, nodes: list[NodeIdentity]) -> bool:
    """Stop the nodes, or else let them work on. Return whether one started at boot."""
    try:
        invitation.answer(READY, nodes)
        _await_order()
        invitation.answer(STEP, "stopping Leoronic")
        had_starter = not _has_other_machines() and _remove_starters()
    except BaseException:  # a signal, too
        for node in nodes:
            if not node.get("is_draining"):
                with suppress(CommandError):
                    client.ask("undrain", home=node["home"])
        raise
    for node in nodes:
        remote_home.stop_node(node["home"])
    return had_starter


def _await_order() -> None:
    """Return at GO. Exit if the other half has ended, which tells the user why."""
    received = b""
    while received != GO.encode():
        if not select.select([0], [], [], SILENCE_S)[0]:
            raise Refused("the connection was silent for too long. Try again")
        byte = os.read(0, 1)
        if not byte:
            raise SystemExit(Refused.code)
        received = b"" if byte == b"\n" else received + byte


# --- before the order -----------------------------------------------------------------


def _own_states() -> list[str]:
    """Return this machine's state directories. Others may share the home directory."""
    if os.environ.get("LEORONIC_HOME"):
        return list(filter(os.path.isdir, [join_settings.checked(os.environ).home]))
    own = re.compile(re.escape(homes.machine_id()) + r"(-ghost\d+)?")
    return [path for path in _all_states() if own.fullmatch(os.path.basename(path))]


def _all_states() -> list[str]:
    found = filter(os.path.isdir, glob.glob(glob.escape(STATES) + "/*"))
    return sorted(path for path in found if not path.endswith("-" + homes.RECEIPTS))


def _is_used(state: str) -> bool:
    is_unused = os.path.exists(os.path.join(state, state_directory.UNUSED))
    return homes.is_in_use(state) or not is_unused


def _is_ours(cookie: str, ours: object) -> bool:
    return os.path.exists(cookie) and fingerprint(program.read(cookie)) == ours


def _refuse_foreign(cookie: str, ours: object) -> None:
    if cookie and not _is_ours(cookie, ours):
        raise Refused(f"{cookie} is another cluster's cookie. Nothing was changed")


def _running_node(invitation: Invitation, state: str) -> NodeIdentity:
    damaged = state_directory.set_aside(state)
    if damaged:
        raise Refused(f"{damaged[0]} may have the only copy of tasks. Remove it first")
    if not homes.is_in_use(state):
        if not remote_home.cookie_in_place():
            raise Refused(f"{state} may have tasks. Start its node, and try again")
        invitation.answer(STEP, "starting Leoronic, which may still have tasks")
        settings = {**invitation.settings(), **join_settings.load(FOLDER)}
        _provide_program()
        os.makedirs(WORK, exist_ok=True)
        environment = {**os.environ, **settings, "LEORONIC_HOME": state}
        remote_home.start_node("-ghost" in os.path.basename(state), environment)
    remote_home.await_answer(state)
    try:
        return client.identity(state)
    except CommandError:
        raise Refused("its node has another version. Stop it, and try again") from None


def _provide_program() -> None:
    """Make FOLDER a version that can meet the cluster. Earlier backups stay."""
    is_complete = all(os.path.isfile(f"{FOLDER}/{p}") for p in program.list_files())
    versions = (program.read(f"{f}/node/version.py") for f in (FOLDER, program.FOLDER))
    if not is_complete or len(set(versions)) > 1:
        remote_home.copy_program(f"{remote_home.BACKUP}-{os.urandom(4).hex()}")


# --- after it -------------------------------------------------------------------------


def _remove_all(
    nodes: list[NodeIdentity], states: list[str], ours: object, had_starter: bool
) -> LeaveReport:
    has_program = remote_home.has_program()
    cookies = {*remote_home.COOKIES, *(c for node in nodes for c in node["cookies"])}
    cookies = {path for path in cookies if _is_ours(path, ours)}
    # One outside the home directory may be on a server, where other machines use it.
    home = os.path.realpath(os.path.dirname(STATES))
    outside = {path for path in cookies if not is_within(os.path.realpath(path), home)}
    is_shared = _has_other_machines()
    if any(map(homes.is_in_use, states)):
        raise Refused("its node was started again meanwhile. Try again")
    if os.path.isdir(_discarded_state()):
        _remove_tree(_discarded_state())
    kept = [note for state in states for note in _remove_state(state)]
    for state in states:
        receipts = homes.receipts_for(state, os.path.dirname(STATES), False)
        if os.path.dirname(receipts) == STATES and os.path.isdir(receipts):
            _remove_tree(receipts)
    discard(join_settings.path_in(FOLDER))
    if is_shared:
        notes = [f"other machines use {STATES}, so the program and the cookie stay"]
    else:
        with remote_home.changing_program() if has_program else nullcontext():
            notes = _remove_program() if has_program else []
            for path in cookies - outside:
                discard(path)
        notes += [f"the cookie {p} stays, since others may use it" for p in outside]
        for folder in STATES, FOLDER:
            with suppress(OSError):
                os.rmdir(folder)
        notes += _what_stays(nodes)
    return LeaveReport(
        bool(states or cookies or has_program or had_starter), kept + notes
    )


def _has_other_machines() -> bool:
    """Format 1 named its directories after the host, and they may be left over."""
    names = map(os.path.basename, set(_all_states()) - set(_own_states()))
    return any(re.match(r"[0-9a-f]{8}\b", name) for name in names)


def _remove_starters() -> bool:
    was_installed = bool(remote_boot.installed())
    launcher = os.path.join(program.FOLDER, program.LAUNCHER)
    if remote_boot.output_of("bash", launcher, "--uninstall") is None:
        raise Refused("its start at boot could not be removed")
    if os.path.exists(PACKAGE_UNIT):
        remote_boot.output_of(*SYSTEMCTL, "disable", "leoronic")
    return was_installed


def _remove_state(state: str) -> list[str]:
    """A directory that the user has chosen may also have files of theirs."""
    is_default = os.path.dirname(state) == STATES and not os.path.islink(state)
    others = [name for name in os.listdir(state) if not STATE_NAME.fullmatch(name)]
    if others and not is_default:
        return [f"the state in {state} stays, because {min(others)} may be yours"]
    real = os.path.realpath(state)
    with suppress(OSError):  # A mount point, for example, is emptied where it is.
        os.rename(real, _discarded_state())
        real = _discarded_state()
    if os.path.islink(state):
        discard(state)
    _remove_tree(real)
    return []


def _discarded_state() -> str:
    """Return where a state goes for removal, so that no node starts on half of it."""
    parent = os.path.dirname(join_settings.checked(os.environ).home)
    return os.path.join(parent, ".leoronic_discarded." + homes.machine_id())


def _remove_tree(top: str) -> None:
    """Overlays and tasks leave directories that their owner may not enter."""
    for parent, folders, _ in os.walk(top):
        for path in (os.path.join(parent, name) for name in folders):
            if not os.path.islink(path):
                os.chmod(path, 0o700)
    shutil.rmtree(top)


def _remove_program() -> list[str]:
    """Remove the program from FOLDER, and keep what the user has added or edited."""
    if os.path.exists(f"{FOLDER}/.git"):
        return [f"{FOLDER} stays, because it is a git repository"]
    if any(
        os.path.islink(f"{FOLDER}/{n}".rstrip("/")) for n in ("", *program.SUBFOLDERS)
    ):
        return [f"{FOLDER} stays, because it links to a folder that others may use"]
    notes = _save_marked_lines()
    discard(remote_home.GHOST_LOG)
    shutil.rmtree(f"{FOLDER}/{switching.JOURNALS}", ignore_errors=True)
    for backup in sorted(glob.glob(glob.escape(remote_home.BACKUP) + "*")):
        if os.path.isdir(backup) and not os.path.islink(backup):
            remove_program(backup)
        if os.path.exists(backup):
            notes.append(f"files that you may have edited stay in {backup}")
    remove_program(FOLDER)
    return notes


def _save_marked_lines() -> list[str]:
    with suppress(FileNotFoundError, UpdateError):
        lines = marked_lines(program.read(f"{FOLDER}/{program.LAUNCHER}"))
        if re.search(rb"(?m)^[ \t]*[^\s#:]", lines):
            os.makedirs(WORK, exist_ok=True)
            with open(os.path.join(WORK, MARKED_LINES_NAME), "ab") as file:
                if not program.read(file.name).endswith(lines):
                    file.write(lines)
            return [f"your marked lines are now in {file.name}"]
    return []


def _what_stays(nodes: list[NodeIdentity]) -> list[str]:
    with suppress(OSError):
        os.rmdir(WORK)
    folders = {WORK, FOLDER, *(node["directory"] for node in nodes)}
    folders = set(map(os.path.realpath, filter(os.path.isdir, folders)))
    notes = [f"your files stay in {path}" for path in sorted(folders)]
    programs = {os.path.dirname(node["launcher"]) for node in nodes} - folders
    programs = set(filter(os.path.isdir, programs))
    notes += [f"the program in {p} stays, since join did not copy it" for p in programs]
    profiles = [fixes.profile_of(node["user"]) for node in nodes[:1]]
    for path in filter(os.path.exists, [*profiles, fixes.SYSCTL_FILE]):
        notes.append(f"{path} stays. To remove it, run there: sudo rm {path}")
    return notes


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(leave_here, arguments)
