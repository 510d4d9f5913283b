"""Which requirements this machine meets, as its offer tells the leader. Pure (D6).

An answer of yes outlives the tasks that asked, so a series of calls with the same
programs is placed without any lookup. If it has become untrue, the run is refused or
void. An answer of no is dropped with them, because the user may install the program.
"""

from __future__ import annotations

from typing import Collection, Mapping

from cluster.effects import LookUp
from cluster.frames import Offer, clipped
from cluster.owner import Owner

AGAIN_S = 1.0  # while tasks wait, their requirements are looked up this often
SPARE_MAX = 32  # answers that no unfinished task needs


class Lookups:
    """Keeps `offer["meets"]` up to date."""

    def __init__(self, offer: Offer, owner: Owner) -> None:
        self._offer = offer
        self._owner = owner
        self._given: frozenset[str] = frozenset()
        self._wanted = self._given  # as many of them as fit into the offer
        self._is_asking = False
        self._again_at = 0.0

    def want(self, wanted: Collection[str], are_tasks_waiting: bool) -> None:
        """Learn the requirements of the unfinished tasks. Call it in every turn."""
        if not (wanted or self._given):
            return
        if len(wanted) != len(self._given) or not self._given.issuperset(wanted):
            self._given = frozenset(wanted)
            self._wanted = frozenset(clipped(wanted))
            self._again_at = self._owner.now + AGAIN_S
            self.learn({})
        if not wanted or self._is_asking:
            return
        if are_tasks_waiting and self._owner.is_due(self._again_at):
            self._ask(self._wanted)
        elif not self._wanted <= self._offer["meets"].keys():
            self._ask(self._wanted - self._offer["meets"].keys())

    def _ask(self, requirements: frozenset[str]) -> None:
        self._is_asking = True
        self._again_at = self._owner.now + AGAIN_S
        self._owner.emit(LookUp(sorted(requirements)))

    def on_looked_up(self, answers: Mapping[str, bool]) -> None:
        """Receive the outcome of a LookUp."""
        self._is_asking = False
        self.learn(answers)
        self._owner.turn_by(self._owner.now)

    def learn(self, answers: Mapping[str, bool]) -> None:
        """Take answers, from a LookUp or from a call that is about to add tasks."""
        known = {**self._offer["meets"], **answers}
        spare = [text for text in known if known[text] and text not in self._wanted]
        kept = {*self._wanted, *clipped(spare[-SPARE_MAX:])}
        meets = {text: is_met for text, is_met in known.items() if text in kept}
        if meets != self._offer["meets"]:
            self._offer["meets"] = meets
            self._owner.turn_by(self._owner.now)
