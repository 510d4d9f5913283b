"""Deciding from the kernel's power supplies whether the machine runs on battery."""

import pytest

from node.kernel import battery

MOUSE = "hidpp_battery_0 type=Battery scope=Device status=Discharging online=1"
DRAINING = "BAT0 type=Battery present=1 status=Discharging"
PLUGGED, UNPLUGGED = "ADP1 type=Mains online=1", "AC type=Mains online=0"
CASES = {
    "no supplies": (False,),
    "a desktop with a mouse": (False, MOUSE),
    "a desktop whose adapter is listed as off": (False, MOUSE, UNPLUGGED),
    "a plugged laptop with a mouse": (False, MOUSE, PLUGGED, "BAT0 status=Full"),
    "an unplugged laptop with a mouse": (True, MOUSE, UNPLUGGED, DRAINING),
    "a charging mouse": (True, MOUSE.replace("Discharging", "Charging"), DRAINING),
    "a weak adapter": (False, PLUGGED, DRAINING),
    "USB-C": (False, UNPLUGGED, "usbc0 type=USB online=2", DRAINING),
    "an unlisted adapter": (False, UNPLUGGED, "BAT0 type=Battery status=Charging"),
    "an empty bay": (False, UNPLUGGED, "BAT0 type=Battery present=0"),
    "an idle second battery": (True, "BAT0 status=Unknown", "BAT1 status=Discharging"),
    "a board's own name": (True, "cw2015 type=Battery status=Discharging"),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_machines_own_battery_counts(case, tmp_path, monkeypatch):
    expected, *supplies = CASES[case]
    top = tmp_path / "power_supply"
    for name, *attributes in map(str.split, supplies):
        (top / name).mkdir(parents=True)
        for attribute, value in (each.split("=") for each in attributes):
            (top / name / attribute).write_text(value + "\n")
    monkeypatch.setattr(battery, "SUPPLIES", str(top))
    assert battery.is_on_battery() is expected
