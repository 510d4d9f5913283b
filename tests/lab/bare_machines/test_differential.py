"""A map gives the result of a local loop, and runs where it should.

support/samples/differential.py has the rows and the comparison. For more combinations
of them: bash tests/run --differential 500
"""

import os
import shutil
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support import requires
from tests.support.faults.lan_faults import switched_off
from tests.support.helpers import until
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.machines.netlab import run
from tests.support.samples.differential import (
    CHANGES,
    DIRECT,
    HELPER,
    ROWS,
    combined,
    compare,
)

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1200)]  # with debootstrap

SEEDS = int(os.environ.get("LEORONIC_DIFFERENTIAL_SEEDS", "4"))
CASES = [
    *(pytest.param(row, id=name) for name, row in ROWS.items()),
    *(pytest.param(combined(seed), id=f"seed {seed}") for seed in range(SEEDS)),
]

WITHOUT_CALLER = "appends to a new file", "gzip"  # These need no unsent file.
AWAY_IN_CI = *WITHOUT_CALLER, "results on a USB disk", "one old archive"
AWAY_CASES = [
    pytest.param(name, marks=() if name in AWAY_IN_CI else pytest.mark.extra)
    for name in CHANGES
]


def is_idle(machine):
    """Return whether a machine has run nothing for two seconds."""
    for _ in range(10):
        if any(each["state"] == "running" for each in machine.rows()):
            return False
        time.sleep(0.2)
    return True


@pytest.fixture(params=CASES)
def row(request):
    if "Rscript" in request.param.needs and not shutil.which("Rscript"):
        pytest.skip("needs Rscript")
    return request.param


# Each machine has these folders, with other files. Both have the same source.
DISKS = "/var/tmp", "/media/usb", "/media/pool", "/run/user/1501/gvfs"


def with_disks(setup, top, stack):
    """Return a machine's setup with DISKS of its own, which are made below `top`."""
    folder = Path(tempfile.mkdtemp(dir=top))
    commands = ["mount -t tmpfs none $root/media", "mount -t tmpfs none $root/run"]
    for number, point in enumerate(DISKS):
        disk = folder / str(number)
        disk.mkdir()
        run("mount", "-t", "tmpfs", "-o", "mode=777", f"nas:{point}", str(disk))
        stack.callback(run, "umount", "--lazy", str(disk))
        (disk / "rate").write_text("the helper's\n")
        commands.append(f"mkdir -p $root{point}; mount --bind {disk} $root{point}")
    return setup._replace(mounts="; ".join(commands))


@pytest.fixture(scope="class")
def lan(request):
    """Start the machines that the class names."""
    requires.own_mounts()
    with tempfile.TemporaryDirectory() as top, ExitStack() as stack:
        setups = request.cls.FIRST, *request.cls.OTHERS
        first, *others = (with_disks(setup, top, stack) for setup in setups)
        yield stack.enter_context(
            bare_lan(*others, first=first, rate="", is_drained=False)
        )


def _ends_on(places, row, helper, home):
    """Of a job that becomes direct at a delivery, some results may have arrived."""
    if row.where is DIRECT and row.line in [each.line for each in CHANGES.values()]:
        return (home.name, True) in places
    machine = helper if row.where is HELPER else home
    return places == {(machine.name, row.where is DIRECT)}


class TestWithHelpers:
    """One helper has views and one has none. Both have only Debian 11's Python."""

    FIRST = CALLER
    OTHERS = Setup(), Setup(has_views=False)

    def test_a_row_gives_the_local_result_where_it_may_run(self, lan, row):
        places = compare(lan.first, row, occupies_home=True)
        assert _ends_on(places, row, lan.workers[0], lan.first), places

    @pytest.mark.parametrize("name", AWAY_CASES)
    def test_changes_arrive_when_the_caller_returns(self, lan, name):
        """The first tasks show what the last needs. That runs in its absence."""
        laptop, helper = lan.first, lan.workers[0]
        row = CHANGES[name]
        row = row._replace(line=f"sleep 1; {row.line}", options="--at-most 1")

        def states():
            return [each["state"] for each in helper.rows()]

        def has_run():
            whys = (helper.call("leoronic_why", each["id"]) for each in helper.rows())
            return "done" in states() or any("was void" in why for why in whys)

        def has_done_all_it_can():
            if name in WITHOUT_CALLER:  # It can be idle until it has a new leader.
                return states() == ["done"] * 3
            return is_idle(helper)

        def leave_until_the_end():
            try:
                until("a run has ended", has_run, 60)
                if name in WITHOUT_CALLER:
                    until("it has a trace", lambda: states().count("done") > 1, 60)
                with switched_off(lan, laptop):
                    until("the helper has done all it can", has_done_all_it_can, 60)
            finally:
                until("the caller is back", undrains)

        def undrains():
            return laptop.sh("leoronic_undrain")[0] == 0

        laptop.call("leoronic_drain", laptop.address)
        places = compare(laptop, row, False, leave_until_the_end)
        assert row.where is not HELPER or (helper.name, False) in places

    @pytest.mark.parametrize("name", list(CHANGES))
    def test_changes_at_home_give_the_local_result(self, lan, name):
        laptop, row = lan.first, CHANGES[name]
        laptop.call("leoronic_drain", lan.workers[0].address)
        try:
            places = compare(laptop, row, occupies_home=False)
        finally:
            laptop.call("leoronic_undrain", lan.workers[0].address)
        assert {machine for machine, _ in places} == {laptop.name}
        assert row.where is DIRECT or places == {(laptop.name, False)}

    def test_direct_keeps_a_job_from_the_helpers(self, lan):
        row = ROWS["a file above"]._replace(options="--direct")
        places = compare(lan.first, row, occupies_home=True)
        assert places == {(lan.first.name, True)}

    def test_with_any_programs_the_helper_without_views_takes_part(self, lan):
        with_views, without = lan.workers
        lan.first.call("leoronic_drain", with_views.address)
        try:
            row = ROWS["tools"]._replace(options="--programs any")
            places = compare(lan.first, row, occupies_home=True)
        finally:
            lan.first.call("leoronic_undrain", with_views.address)
        assert places == {(without.name, False)}


class TestAloneWithoutViews:
    """The caller is like Ubuntu 24.04 before its fix."""

    FIRST = CALLER._replace(has_views=False)
    OTHERS = ()

    def test_a_row_gives_the_local_result_in_a_copy_or_directly(self, lan, row):
        places = compare(lan.first, row, occupies_home=False)
        is_direct = row.is_direct_without_views
        where = DIRECT if is_direct else HELPER
        assert _ends_on(places, row._replace(where=where), lan.first, lan.first), places
