"""Where a comrade looks for the others, and at which addresses it expects nobody.

LEORONIC_PEERS keeps naming an address after its machine has moved or left. Such an
address is still dialled, but its silence is not a problem. This module does no I/O.
"""

from __future__ import annotations

import json
from typing import Collection, Mapping

OCCUPANTS_MAX = 1000  # years of daily leases; the address unused for longest is dropped


class AddressBook:
    """The addresses of the comrades, which outlast a restart."""

    def __init__(self, stored: Mapping[str, str]) -> None:
        self._members: dict[str, str] = json.loads(stored.get("members", "{}"))  # by id
        self._from_start = dict(self._members)  # dialled even if nobody lists them
        self._forgotten = set(stored.get("forgotten", "").split())
        self._present: Mapping[str, str] = {}
        # By address, the comrade that was there last. A laptop may sleep for longer
        # than it stays a member.
        self._occupants = {address: i for i, address in self._members.items()}
        self._occupants.update(json.loads(stored.get("occupants", "{}")))

    def to_store(self) -> dict[str, str]:
        """Return what the constructor needs at the next start."""
        return {
            "members": json.dumps(self._members, sort_keys=True),
            "forgotten": " ".join(sorted(self._forgotten)),
            "occupants": json.dumps(self._occupants),
        }

    def to_dial(self) -> dict[str, str]:
        """Return the addresses of the other comrades, by id."""
        return {**self._from_start, **self._members}

    def note_members(self, known: Mapping[str, str], ended: Collection[str]) -> bool:
        """Take the other comrades' addresses by id; return whether any has changed.

        The `ended` ones among them never return.
        """
        members = {i: address for i, address in known.items() if i not in ended}
        self._from_start = {
            i: known.get(i, address)
            for i, address in self._from_start.items()
            if i not in ended
        }
        if not known or members == self._members:
            return False
        self._members = members
        for node_id, address in members.items():
            self._occupants.setdefault(address, node_id)
        return True

    def note_present(self, present: Mapping[str, str]) -> bool:
        """The same for the connected comrades, which include this one."""
        if present == self._present:
            return False
        self._present = present
        self._forgotten.difference_update(present.values())
        for node_id, address in present.items():
            self._occupants.pop(address, None)
            self._occupants[address] = node_id
        self._occupants = dict(list(self._occupants.items())[-OCCUPANTS_MAX:])
        return True

    def forget(self, addresses: Collection[str]) -> None:
        """Stop expecting the absent comrades of these addresses, there or elsewhere."""
        gone = {i for i, address in self.to_dial().items() if address in addresses}
        gone -= self._present.keys()
        for node_id in gone:
            self._members.pop(node_id, None)
            self._from_start.pop(node_id, None)
        former = [address for address, i in self._occupants.items() if i in gone]
        self._forgotten.update(addresses, former)
        self._forgotten.difference_update(self._present.values())

    def is_vacated(self, address: str) -> bool:
        """Return whether the comrade of an address was forgotten, or has moved."""
        current = {**self.to_dial(), **self._present}
        is_known = self._occupants.get(address) in current
        has_moved = is_known and address not in current.values()
        return has_moved or address in self._forgotten
