"""Connects pausing.py and wakefulness.py with this machine and its tasks.

A node without any of the settings measures nothing and loads no psutil.
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Callable

from cluster.base import Node
from cluster.working.pausing import SensorReading
from cluster.working.wakefulness import Wakefulness
from commands.port.wording import typed
from net import Fields
from node.config.node_settings import Settings
from node.futures import spawn
from node.kernel import battery
from node.links.streams import Stream
from node.loop import Loop
from sandbox import Sandbox

if TYPE_CHECKING:
    from node.running.inhibitor import Inhibitor
    from node.running.sensors import OtherLoad

BUSY_S, IDLE_S = 2.0, 10.0  # between two readings, with and without tasks


class MachineSharing:
    """Feeds the core with readings, and freezes the tasks while it says so."""

    def __init__(
        self,
        loop: Loop,
        config: Settings,
        core: Node,
        sandbox: Sandbox,
        tell: Callable[[str], None],
    ) -> None:
        self._loop = loop
        self._config = config
        self._core = core
        self._sandbox = sandbox
        self._tell = tell
        self._reason = ""
        self._problem: tuple[str, str] | None = None
        self._load: OtherLoad | None = None
        self._wakefulness = Wakefulness(core.executor, core)
        self._inhibitor: Inhibitor | None = None  # until the first task
        wanted = {
            "LEORONIC_YIELD": config.yields,
            "LEORONIC_MAX_TEMP": config.max_temp is not None,
        }
        self._sensed = [name for name, is_set in wanted.items() if is_set]  # by psutil
        if self._is_watching():
            # The first reading must come before any grant.
            core.pausing.on_reading(SensorReading(self._is_off_hours()))
            spawn(self._watch())

    def apply(self) -> None:
        """Freeze or continue the tasks, and allow or prevent sleep, as decided."""
        reason = self._core.executor.offer["paused"]
        if reason != self._reason:
            self._reason = reason
            self._sandbox.pause(reason)
            self._tell("this node is paused: " + reason if reason else "resumed")
        stays_awake = self._wakefulness.decide()
        if stays_awake and self._inhibitor is None:
            from node.running.inhibitor import Inhibitor

            self._inhibitor = Inhibitor(self._loop)
        if self._inhibitor is not None:
            self._inhibitor.want(stays_awake)

    def may_sleep(self) -> str:
        """Return polkit's folder for rules, if the lock on sleep was refused."""
        return self._inhibitor.refusing_polkit() if self._inhibitor else ""

    def close(self) -> None:
        """Let the machine sleep again."""
        if self._inhibitor is not None:
            self._inhibitor.close()

    async def on_pause(self, stream: Stream, seconds: float | None) -> Fields:
        """Serve Service.PAUSE; 0 seconds resumes."""
        if seconds == 0:
            self._core.pausing.resume()
        else:
            self._core.pausing.pause(None if seconds is None else float(seconds))
        self.apply()
        return {"paused": self._reason, "running": len(self._core.executor.ranges)}

    def problems(self) -> list[tuple[str, str]]:
        """Return the setting that has no effect, and the fix, for leoronic_doctor."""
        return [self._problem] if self._problem else []

    def _is_watching(self) -> bool:
        return bool(self._sensed or self._config.hours or not self._config.battery)

    def _is_off_hours(self) -> bool:
        hours = self._config.hours
        now = time.localtime()
        minute = now.tm_hour * 60 + now.tm_min
        return hours is not None and not hours.contains(now.tm_wday, minute)

    async def _watch(self) -> None:
        thread = self._loop.thread()
        while self._is_watching():
            reading = SensorReading()
            problem = self._problem
            if self._sensed:
                reading, problem = await thread.submit(self._sense)
            if not self._config.battery:
                is_on_battery = await thread.submit(battery.is_on_battery)
                reading = reading._replace(is_on_battery=is_on_battery)
            if problem and problem != self._problem:
                self._tell("%s. %s" % problem)
            self._problem = problem
            self._core.pausing.on_reading(
                reading._replace(is_off_hours=self._is_off_hours())
            )
            await self._loop.sleep(BUSY_S if self._core.executor.mine else IDLE_S)

    def _sense(self) -> tuple[SensorReading, tuple[str, str] | None]:
        """In a thread: read the sensors that the settings ask for."""
        names = " and ".join(self._sensed)
        try:
            return self._read_sensors()
        except ImportError:
            self._sensed = []
            pip = f"{typed(sys.executable)} -m pip install psutil"
            install = f"apt install python3-psutil, or {pip}"
            remedy = f"Install it ({install}) and restart this node"
            return SensorReading(), (f"without psutil, {names} can't work", remedy)
        except Exception as error:  # Drivers report all sorts of things to psutil.
            remedy = "Update psutil, or unset that"
            return SensorReading(), (
                f"{names} can't work: psutil failed ({error})",
                remedy,
            )

    def _read_sensors(self) -> tuple[SensorReading, tuple[str, str] | None]:
        from node.running import sensors

        config = self._config
        reading = SensorReading()
        problem = None
        if config.yields:
            self._load = self._load or sensors.OtherLoad()
            reading = reading._replace(other_cores=self._load.cores())
        if config.max_temp is not None:
            temperature = sensors.temperature_c()
            if temperature is None:
                what = "LEORONIC_MAX_TEMP can't work: no temperature sensor was found"
                problem = what, "Load its driver (see sensors-detect), or unset that"
            else:
                reading = reading._replace(excess_c=temperature - config.max_temp)
        return reading, problem
