"""Where a node's state directory is by default, and whether it has been copied.

The default is named after /etc/machine-id, so a new host name does not matter, and
machines that share a home directory have one each. Clones of one disk have the same id.
If they also share a home directory, a clone that finds the directory in use on another
machine takes the next number. `leoronic__find_home`, in bash, finds the same one.

    ~/.leoronic/3d1219c7          the comrade's
    ~/.leoronic/3d1219c7-ghost1   a ghost's on that machine; -ghost2 is the next one's
    ~/.leoronic/3d1219c7-2        the comrade's on a clone
    ~/.leoronic/3d1219c7-receipts not a state directory, but what those have in common
    ~/.leoronic/HOSTNAME          the comrade's in format 1; also HOSTNAME-ghost1, ...

This module only reads.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re

from node.errors import Misuse

MACHINE_IDS = ("/etc/machine-id", "/var/lib/dbus/machine-id")
CARDS = "/sys/class/net"  # missing in some chroots
MACHINE_ID_CHARS = 8  # enough to tell apart the machines that share a home directory
HOMES_MAX = 99  # ghosts on one machine, or clones
LOCK_NAME = "lock"  # in a state directory: flocked while a node uses it
RECEIPTS = "receipts"
PERMANENT = "0"  # the kernel's addr_assign_type for an address that came with the card


def default_home(user_home: str, role: str) -> str:
    """Return the directory of this machine's comrade, or a free one for a ghost."""
    if not user_home:
        what = "this user has no home directory"
        raise Misuse(f"{what}; set LEORONIC_HOME to a directory for the node's state")
    first = os.path.join(user_home, ".leoronic", machine_id())
    if role == "ghost":
        candidates = [f"{first}-ghost{number}" for number in range(1, HOMES_MAX)]
        free = (home for home in candidates if not is_in_use(home))
    else:
        candidates = [first] + [f"{first}-{number}" for number in range(2, HOMES_MAX)]
        free = (home for home in candidates if not _is_used_by_another_machine(home))
    return next(free, first)  # If none is free, opening it reports who has it.


def receipts_for(home: str, user_home: str, is_temporary: bool) -> str:
    """Return the folder of a node's receipts. Nodes with default homes share one."""
    parent = os.path.join(user_home, ".leoronic")
    if user_home and os.path.dirname(home) == parent:
        return re.sub(r"-ghost\d+\Z", "", home) + "-" + RECEIPTS
    if is_temporary and os.access(user_home, os.W_OK):
        return os.path.join(parent, f"{machine_id()}-{RECEIPTS}")
    return os.path.join(home, RECEIPTS)


def former_homes(user_home: str, hostname: str, role: str) -> tuple[str, ...]:
    """Return the default directories of format 1 that a node of this role takes over.

    A ghost takes those of all stopped ghosts, since ghosts have no lasting identity.
    """
    first = os.path.join(user_home, ".leoronic", hostname.lstrip(".") or "localhost")
    if role != "ghost":
        return (first,) if os.path.isdir(first) else ()
    homes = (f"{first}-ghost{number}" for number in range(1, HOMES_MAX + 1))
    return tuple(home for home in homes if os.path.isdir(home) and not is_in_use(home))


def machine_id() -> str:
    """Return the first characters of this machine's id."""
    for path in MACHINE_IDS:
        found = _first_line(path)[:MACHINE_ID_CHARS]
        if found:
            return found
    return "host"  # some containers have none


def is_in_use(home: str) -> bool:
    """Return whether a process holds the lock of a state directory."""
    try:
        with open(os.path.join(home, LOCK_NAME)) as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:
        pass  # It is missing or unreadable; opening the directory will report that.
    return False


def _is_used_by_another_machine(home: str) -> bool:
    """Return whether the lock is held, but by no process that shares our loopback."""
    if not is_in_use(home):
        return False
    with contextlib.suppress(OSError), open("/proc/locks", encoding="ascii") as locks:
        inode = os.stat(os.path.join(home, LOCK_NAME)).st_ino
        pids = re.findall(rf" FLOCK .* (\d+) \w+:\w+:{inode} ", locks.read())
        our_network = os.readlink("/proc/self/ns/net")
        return all(os.readlink(f"/proc/{pid}/ns/net") != our_network for pid in pids)
    return False


# --- telling a copy from the original -------------------------------------------------


def place_of(home: str) -> str:
    """Return what a copy of a state directory lacks: its inode and these cards."""
    is_wsl = "microsoft" in os.uname().release.lower()  # Each start makes a new card.
    cards = sorted(os.listdir(CARDS)) if os.path.isdir(CARDS) and not is_wsl else []
    addresses = [_permanent_address(os.path.join(CARDS, card)) for card in cards]
    return " ".join([str(os.stat(home).st_ino), *filter(None, addresses)])


def _permanent_address(card: str) -> str:
    """Return the address that a physical card was made with, or '' if it is unknown.

    Many systems give a Wi-Fi card a new random address at each connection.
    """
    if not os.path.exists(card + "/device"):
        return ""
    if _first_line(card + "/addr_assign_type") == PERMANENT:
        return _first_line(card + "/address")
    return _first_line(card + "/phy80211/macaddress")


def is_same_place(stored: str, current: str) -> bool:
    """Return whether two results of `place_of` may describe the same directory.

    A card may have been added or removed, so only a complete change counts. Format 2
    also stored randomised addresses, which are always locally administered. Those are
    therefore compared only with their own kind, which virtual machines have.
    """
    (stored_inode, *stored_cards), (inode, *cards) = stored.split(), current.split()
    if stored_inode != inode:
        return False
    if not any(map(_is_locally_administered, cards)):
        stored_cards = [a for a in stored_cards if not _is_locally_administered(a)]
    return not stored_cards or not cards or bool(set(stored_cards) & set(cards))


def _is_locally_administered(address: str) -> bool:
    return address[1:2] in tuple("2367abef")  # bit 1 of the first byte


def _first_line(path: str) -> str:
    """Return the first line of a small system file, or '' if it cannot be read."""
    try:
        with open(path, encoding="ascii", errors="replace") as file:
            return file.readline(256).strip()
    except OSError:
        return ""
