"""Live measurements through psutil: other programs' load and the temperature.

Only a node whose settings need them imports this module. Use it in a thread.
"""

from __future__ import annotations

import os
import site
import sys
import time
from contextlib import suppress


def _package_folders() -> list[str]:
    """Return where packages are installed, which a node's -S leaves off the path."""
    environment = os.path.dirname(os.path.dirname(sys.executable))  # maybe a venv
    # Under -S, Debian's `site` does not notice a venv, and lists only dist-packages.
    own = "{}/lib/python{}.{}/site-packages".format(environment, *sys.version_info)
    folders = site.getsitepackages([environment, sys.base_prefix])
    return [own, *folders, site.getusersitepackages()]


_path = sys.path[:]
sys.path += _package_folders()
try:
    import psutil
finally:
    sys.path[:] = _path


def temperature_c() -> float | None:
    """Return the hottest sensor's temperature, or None if there is no sensor."""
    chips = psutil.sensors_temperatures().values()
    values = [float(sensor.current) for sensors in chips for sensor in sensors]
    # Unconnected sensors report values such as 127 or 255.
    return max((value for value in values if 0 < value < 125), default=None)


class OtherLoad:
    """Measures the processor use of everything but this node and its tasks."""

    def __init__(self) -> None:
        self._at = time.monotonic()
        self._seconds = self._other_seconds()

    def cores(self) -> float:
        """Return the average number of cores in use since the last call."""
        at = time.monotonic()
        seconds = self._other_seconds()
        cores = (seconds - self._seconds) / max(at - self._at, 1.0)
        self._at = at
        self._seconds = seconds
        return max(cores, 0.0)

    def _other_seconds(self) -> float:
        times = psutil.cpu_times()
        node = psutil.Process()
        seconds = float(times.user + times.nice + times.system)
        for process in (node, *node.children(recursive=True)):
            with suppress(psutil.Error):  # It has ended, and counts as its parent's.
                seconds -= sum(process.cpu_times()[:4])  # with its reaped children
        return seconds
