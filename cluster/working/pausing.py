"""When a node gives its machine back to the people who use it. Pure (D6).

`Pausing` decides whether this node is paused, and publishes the reason in its offer. A
paused node gets no grants, and its role freezes the tasks that it runs. The reasons, in
order: the user's command, the working hours, the battery, heat, other programs' load.

`Releases` runs on every comrade, for itself and its ghosts, which do not know the other
workers. After RELEASE_S it requeues the frozen tasks that another node could run. A
requeued run is RETURNED, so it does not count as an attempt.
"""

from __future__ import annotations

from typing import Iterable

from cluster.frames import Fields
from cluster.owner import NEVER, Owner
from cluster.working.worker import KILL_GRACE_S, RunKeeper
from records.checks import sequence, string
from records.compat import NamedTuple

RELEASE_S = 600.0  # a task is kept frozen this long before it may move
RECHECK_S = 5.0  # after that, the other nodes are considered this often
BUSY_CORES = 0.5  # other programs that use this much need the processor
QUIET_S = 30.0  # they must use less for this long before tasks continue
COOLING_C = 5  # a hot machine must cool this far below the limit

BY_USER = "a user asked for it"
OFF_HOURS = "outside LEORONIC_HOURS"
ON_BATTERY = "running on battery"
TOO_HOT = "hotter than LEORONIC_MAX_TEMP"
IN_USE = "other programs need the processor"
RELEASED = "its node was paused for ten minutes"


class SensorReading(NamedTuple):
    """The state of the machine, as far as the settings ask for it."""

    is_off_hours: bool = False
    is_on_battery: bool = False
    excess_c: float | None = None  # the temperature minus the limit
    other_cores: float = 0.0  # used by other programs since the last reading


class Pausing:
    """Decides whether this node is paused."""

    def __init__(self, executor: RunKeeper, owner: Owner) -> None:
        self._executor = executor
        self._owner = owner
        self._reading = SensorReading()
        self._paused_until = self._busy_until = -NEVER
        self._is_hot = False

    def pause(self, seconds: float | None) -> None:
        """Pause at the user's request, for a time or until `resume`."""
        self._paused_until = NEVER if seconds is None else self._owner.now + seconds
        self.update()

    def resume(self) -> None:
        """End the user's pause. Other reasons remain."""
        self._paused_until = -NEVER
        self.update()

    def on_reading(self, reading: SensorReading) -> None:
        """Learn the state of the machine."""
        # Two readings in a row, so that opening a window does not stop the tasks.
        if min(reading.other_cores, self._reading.other_cores) >= BUSY_CORES:
            self._busy_until = self._owner.now + QUIET_S
        limit_c = -COOLING_C if self._is_hot else 0
        self._is_hot = reading.excess_c is not None and reading.excess_c > limit_c
        self._reading = reading
        self.update()

    def update(self) -> None:
        """Publish the reason that applies now. Call it in every turn."""
        reason = self._reason()
        if reason != self._executor.offer["paused"]:
            self._executor.offer["paused"] = reason
            self._owner.turn_by(self._owner.now)

    def _reason(self) -> str:
        if not self._owner.is_due(self._paused_until):
            return BY_USER
        if self._reading.is_off_hours:
            return OFF_HOURS
        if self._reading.is_on_battery:
            return ON_BATTERY
        if self._is_hot:
            return TOO_HOT
        return "" if self._owner.is_due(self._busy_until) else IN_USE

    def release(self, run_keys: Iterable[str]) -> None:
        """Requeue these runs, unless this node has resumed meanwhile."""
        self.update()  # A timed pause may have ended since the last turn.
        executor = self._executor
        for run_key in run_keys:
            if executor.offer["paused"] and run_key in executor.mine:
                executor.kill(run_key, RELEASED, KILL_GRACE_S)

    def on_release(self, fields: Fields) -> None:
        """Handle a RELEASE frame from the clairvoyant."""
        run_keys = [string(run_key) for run_key in sequence(fields["runs"])]
        self._executor.take_back(run_keys)
        self.release(run_keys)
