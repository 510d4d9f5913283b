"""Whether this machine runs on its own battery, according to the kernel's files.

The kernel also lists the batteries of mice, keyboards and game controllers. They power
only themselves, and are marked with the scope `Device`. Use this module in a thread.
"""

from __future__ import annotations

import os

SUPPLIES = "/sys/class/power_supply"  # missing in some virtual machines and chroots


def is_on_battery() -> bool:
    """Return whether this machine has a battery and is known to be unplugged."""
    names = os.listdir(SUPPLIES) if os.path.isdir(SUPPLIES) else []
    own = [name for name in names if _read(name, "scope") != "Device"]
    batteries = [name for name in own if _is_battery(name)]
    statuses = {_read(b, "status") for b in batteries if _read(b, "present") != "0"}
    adapters = {_read(name, "online") for name in own if name not in batteries} - {""}
    # A battery may discharge behind a weak adapter, or charge from an unlisted one.
    if not statuses or "Charging" in statuses or adapters - {"0"}:
        return False
    return bool(adapters) or "Discharging" in statuses


def _is_battery(supply: str) -> bool:
    return _read(supply, "type") == "Battery" or supply.startswith("BAT")


def _read(supply: str, attribute: str) -> str:
    """Return an attribute, or '' if the driver lacks it or fails to report it."""
    try:
        with open(f"{SUPPLIES}/{supply}/{attribute}", errors="replace") as file:
            return file.read().strip()
    except OSError:
        return ""
