"""On a machine that joins or leaves: its places, and the start of its node.

join_remote.py and leave_remote.py use this. They run from a temporary folder.
"""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import time
from contextlib import contextmanager, suppress
from typing import Iterator, Mapping, NoReturn

from commands.port.errors import CommandError, Refused
from commands.setup import client, meeting
from node import program
from node.config import homes
from node.config.cookie import COOKIE_NAME
from node.config.node_settings import is_unicast
from node.terminal import show
from node.update.replacing import UpdateError, replace
from records.compat import NamedTuple

PLAN_NAME = "join.json"
STEP = "step"  # the kind of answer that says what is being done
# The kinds that have NetworkPosition: for later use, to ask for a dial, and to give up.
PLACE, DIAL_ME, UNMET = "place", "dial", "unmet"
INCOMPLETE = ".leoronic_incomplete"  # in FOLDER, while the program is copied or removed
FOLDER = os.path.expanduser("~/leoronic")
WORK = os.path.expanduser("~/leoronic-work")
COOKIES = os.path.join(FOLDER, COOKIE_NAME), os.path.expanduser("~/" + COOKIE_NAME)
BACKUP = os.path.join(FOLDER, ".leoronic_previous")
GHOST_LOG = os.path.join(FOLDER, ".leoronic_ghost.log")
LAUNCHER = ("bash", os.path.join(FOLDER, "leoronic"))
JOIN_S = 30.0  # for a node that has started to meet the others
DIAL_ME_S = 2.0  # between two requests; by the first, its own dials have ended
START_S = 600.0  # for a node that is still starting, on a very slow machine
POLL_S = 0.2


class Invitation(NamedTuple):
    """How a node finds the cluster, and how answers are marked (ssh.py)."""

    port: str
    discovery: str
    peers: list[str]
    mark: str

    def answer(self, kind: str, value: object) -> int:
        """Print an answer for the other machine."""
        return show(f"\n{self.mark} {kind} {json.dumps(value)}\n")

    def await_turn(self) -> None:
        """Wait for this account's earlier visits, and keep later ones out until exit.

        A visit may work on after its ssh has ended. The lock is on the home directory,
        because `leave` removes every file of ours.
        """
        deadline = time.monotonic() + START_S
        with suppress(OSError):  # Some file systems cannot lock a directory.
            home = os.open(os.path.dirname(FOLDER), os.O_RDONLY)
            while not _try_lock(home):
                if time.monotonic() > deadline:
                    raise Refused("another join or leave is at work there. Try later")
                self.answer(STEP, "waiting for an earlier join or leave")
                time.sleep(POLL_S)
        self.answer(STEP, "checking the machine")

    def settings(self) -> dict[str, str]:
        """Return the settings with which a node here meets the cluster."""
        settings = {
            "LEORONIC_PORT": self.port,
            "LEORONIC_DISCOVERY": self.discovery,
            "LEORONIC_PEERS": " ".join(self.peers),
        }
        if all(peer.startswith("127.") for peer in self.peers):
            # Such a cluster grows only on its own machine, by another loopback address.
            own = meeting.ssh_ends()[1]
            if not own.startswith("127."):
                raise Refused(
                    "the cluster listens on loopback only. Unset LEORONIC_ADDRESS"
                )
            settings["LEORONIC_ADDRESS"] = own
        return settings

    def seen_nodes(self, home: str = "") -> set[str]:
        """Return the addresses that a node here sees, if it sees our cluster."""
        try:
            seen = {row["address"] for row in client.present_nodes(home=home)}
        except CommandError:
            return set()
        caller, own = meeting.ssh_ends()
        # A comrade that has dialled over a VPN announces its address there.
        ours = {*self.peers, caller} if caller != own else set(self.peers)
        return seen if seen & ours else set()

    def whereabouts(self, is_ghost: bool, address: str = "") -> meeting.NetworkPosition:
        """Describe this machine for the other. `address` is its LEORONIC_ADDRESS."""
        own = meeting.own_addresses(address)
        caller = meeting.ssh_ends()[0]
        return meeting.NetworkPosition(own, caller, self.peers, self.port, is_ghost)

    def whereabouts_of_node(self, home: str = "") -> meeting.NetworkPosition:
        """The same for a running node."""
        address = client.running_settings(home)["LEORONIC_ADDRESS"]
        is_ghost = client.identity(home)["is_ghost"]
        return self.whereabouts(is_ghost, address if is_unicast(address) else "")

    def meet(self, seconds: float, home: str = "") -> set[str]:
        """Return `seen_nodes` once there are any. Meanwhile, ask to be dialled."""
        start = asked_at = time.monotonic()
        while True:
            is_late = time.monotonic() > start + seconds
            addresses = self.seen_nodes(home)
            if addresses or is_late:
                return addresses
            if time.monotonic() > asked_at + DIAL_ME_S:
                with suppress(CommandError):  # The node may be restarting.
                    self.answer(DIAL_ME, self.whereabouts_of_node(home))
                asked_at = time.monotonic()
            time.sleep(POLL_S)

    def give_up(self, whereabouts: meeting.NetworkPosition) -> NoReturn:
        """Exit, and let the other machine explain why the two have not met."""
        self.answer(UNMET, whereabouts)
        raise SystemExit(Refused.code)

    def await_cluster(self, home: str = "") -> set[str]:
        """Wait until a node here sees our cluster, or give up."""
        self.answer(STEP, "waiting until it reaches the other machines")
        return self.meet(JOIN_S, home) or self.give_up(self.whereabouts_of_node(home))


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def read_plan() -> tuple[Invitation, Mapping[str, object]]:
    """Return what the other machine has sent along with the program."""
    invitation, rest = json.loads(program.read(f"{program.FOLDER}/{PLAN_NAME}"))
    return Invitation(*invitation), rest


def is_running(home: str = "") -> bool:
    """Return whether this machine's node answers."""
    try:
        client.ask("get_tags", home=home)
    except CommandError:
        return False
    return True


def await_answer(home: str) -> bool:
    """Wait for a node that is starting, as after a boot; return if there is one."""
    deadline = time.monotonic() + START_S
    while homes.is_in_use(home) and time.monotonic() < deadline:
        if is_running(home):
            return True
        time.sleep(POLL_S)
    return False


def stop_node(home: str) -> None:
    """Stop the node of a state directory, and wait until it has ended."""
    with suppress(CommandError):  # It may end before it has answered.
        client.ask("stop", home=home)
    deadline = time.monotonic() + JOIN_S
    while homes.is_in_use(home):
        if time.monotonic() > deadline:
            raise Refused("its node does not stop")
        time.sleep(POLL_S)


def cookie_in_place() -> str:
    """Return the path of the cookie that a node in FOLDER would use, or ''."""
    return next(filter(os.path.exists, COOKIES), "")


def is_incomplete() -> bool:
    """Return whether the copying or the removal of the program was interrupted."""
    return os.path.exists(f"{FOLDER}/{INCOMPLETE}")


def has_program() -> bool:
    """Return whether FOLDER has the program, or a part of it."""
    return os.path.exists(f"{FOLDER}/comrade.py") or is_incomplete()


@contextmanager
def changing_program() -> Iterator[None]:
    """Mark FOLDER as ours until a block has succeeded, whichever files it lacks."""
    with suppress(OSError):  # A removal must work on a full disk too.
        os.makedirs(FOLDER, exist_ok=True)
        open(f"{FOLDER}/{INCOMPLETE}", "a").close()
    yield
    with suppress(OSError):
        os.unlink(f"{FOLDER}/{INCOMPLETE}")


def refuse_foreign_folder() -> None:
    """Raise Refused if FOLDER is something else of the user's."""
    if not has_program() and os.path.isdir(FOLDER) and os.listdir(FOLDER):
        raise Refused(f"{FOLDER} exists and is not Leoronic. Move it away first")


def copy_program(backup: str = BACKUP) -> None:
    """Bring FOLDER to this version, and keep the files that it replaces."""
    refuse_foreign_folder()
    try:
        with changing_program():
            replace(program.FOLDER, FOLDER, backup)
    except UpdateError as error:
        raise Refused(f"{FOLDER} was left as it is: {error}") from None


def start_node(is_ghost: bool, environment: Mapping[str, str]) -> None:
    """Start a node in WORK, and wait until it answers."""
    if not is_ghost:
        run([*LAUNCHER, "--background"], environment)
        return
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
    deadline = time.monotonic() + START_S
    while not is_running(environment.get("LEORONIC_HOME", "")):
        if ghost.poll() is not None or time.monotonic() > deadline:
            said = _message(program.read(GHOST_LOG))
            raise Refused("the ghost did not start: " + said)
        time.sleep(POLL_S)


def run(command: list[str], environment: Mapping[str, str]) -> None:
    """Run a command in WORK, or raise Refused with its message."""
    done = subprocess.run(
        command, cwd=WORK, env=environment, input=b"", capture_output=True
    )
    if done.returncode:
        raise Refused(_message(done.stderr))


def _message(output: bytes) -> str:
    return os.fsdecode(output).strip().replace("leoronic: ", "")
