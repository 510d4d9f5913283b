"""Parsing and formatting of sizes and durations."""

import random

import pytest

from records import units


def test_sizes_and_durations_are_parsed_and_formatted_and_bad_ones_refused():
    sizes = {"0": 0, "2048": 2048, "64k": 65536, "512M": 2**29, "1.5G": 3 * 2**29}
    sizes.update({"2gb": 2**31, "2GiB": 2**31, "1,5G": 3 * 2**29, "100B": 100})
    assert {text: units.parse_size(text) for text in sizes} == sizes
    times = {"90": 90, "90s": 90, "0.25": 0.25, "10m": 600, "1h30m": 5400, "1d": 86400}
    assert {text: units.parse_duration(text) for text in times} == times
    shown = {12.9: "12s", 245: "4m05s", 5400: "1h30m", 277200: "3d05h"}
    assert {each: units.format_duration(each) for each in shown} == shown
    wrong = "|-1|+1|1.|G|1,500M|2iB|2 G|1e3|0x10|1_000|٣|nan|inf|1K\n|h|1h30|30m1h|1w"
    for text in wrong.split("|"):
        for parse in (units.parse_size, units.parse_duration):
            with pytest.raises(ValueError):
                parse(text)


def test_a_formatted_size_can_be_parsed_and_is_never_larger():
    rng = random.Random(11)
    for _ in range(5000):
        size = rng.getrandbits(rng.randrange(1, 60))
        shown = units.parse_size(units.format_size(size))
        assert size * 0.9 <= shown <= size
    assert units.format_size(3 * 2**29) == "1.5G"
