"""Where a comrade looks for the others, and at which addresses it expects nobody.

LEORONIC_PEERS keeps naming an address after its machine has moved or left. Such an
address is still dialled, but its silence is not a problem. This module does no I/O.

A *contact* is an address at which a dial has reached a comrade. It may differ from the
one that the comrade announces. It is kept however long that comrade is away, because
behind NAT neither its beacons nor its dials arrive here.
"""

from __future__ import annotations

import json
from typing import Collection, Mapping

OCCUPANTS_MAX = 1000  # years of daily leases; the address unused for longest is dropped
PRIVATE = "nat"  # in place of an occupant's id
CONTACTS_MAX = 32  # more than a cluster has comrades; the oldest is dropped


class AddressBook:
    """The addresses of the comrades, which outlast a restart."""

    def __init__(self, stored: Mapping[str, str]) -> None:
        self._members: dict[str, str] = json.loads(stored.get("members", "{}"))  # by id
        self._from_start = dict(self._members)  # dialled even if nobody lists them
        self._forgotten = set(stored.get("forgotten", "").split())
        # By address, the id of the comrade that was reached there.
        self.contacts: dict[str, str] = json.loads(stored.get("contacts", "{}"))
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
            "contacts": json.dumps(self.contacts),
        }

    def to_dial(self) -> dict[str, str]:
        """Return the addresses of the other comrades, by id."""
        return {**self._from_start, **self._members}

    def note_members(self, known: Mapping[str, str], ended: Collection[str]) -> bool:
        """Take the other comrades' addresses by id; return whether any has changed.

        The `ended` ones among them never return, or cannot be dialled.
        """
        members = {i: address for i, address in known.items() if i not in ended}
        self._from_start = {
            i: known.get(i, address)
            for i, address in self._from_start.items()
            if i not in ended
        }
        has_lost_contact = self._drop_contacts(ended)
        if not known or members == self._members:
            return has_lost_contact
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

    def note_contact(self, address: str, node_id: str) -> bool:
        """Take an address that a dial has reached; return whether that is new."""
        if self.contacts.get(address) == node_id:
            return False
        self._drop_contacts([node_id])
        contacts = [*self.contacts.items(), (address, node_id)]
        self.contacts = dict(contacts[-CONTACTS_MAX:])
        return True

    def _drop_contacts(self, node_ids: Collection[str]) -> bool:
        former = self.contacts
        self.contacts = {a: i for a, i in former.items() if i not in node_ids}
        return self.contacts != former

    def note_private(self, addresses: Collection[str]) -> bool:
        """Expect nobody at these addresses behind NAT; return whether any is new."""
        taken = {*self.to_dial().values(), *self._present.values()}
        new = [a for a in {*addresses} - taken if self._occupants.get(a) != PRIVATE]
        self._occupants.update(dict.fromkeys(new, PRIVATE))
        return bool(new)

    def forget(self, addresses: Collection[str]) -> None:
        """Stop expecting the absent comrades of these addresses, there or elsewhere."""
        gone = {i for i, address in self.to_dial().items() if address in addresses}
        gone |= {i for address, i in self.contacts.items() if address in addresses}
        gone -= self._present.keys()
        self._drop_contacts(gone)
        for node_id in gone:
            self._members.pop(node_id, None)
            self._from_start.pop(node_id, None)
        former = [address for address, i in self._occupants.items() if i in gone]
        self._forgotten.update(addresses, former)
        self._forgotten.difference_update(self._present.values())

    def is_vacated(self, address: str) -> bool:
        """Return whether the comrade of an address was forgotten, or is elsewhere."""
        current = {**self.to_dial(), **self._present}
        is_known = self._occupants.get(address) in (*current, PRIVATE)
        has_moved = is_known and address not in current.values()
        return has_moved or address in self._forgotten
