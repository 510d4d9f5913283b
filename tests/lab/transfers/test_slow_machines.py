"""A laptop beside a machine with a slow processor or a slow link (D22)."""

import os
import shlex

import pytest

from commands.following.progress import MAY_LEAVE
from tests.bench.laptop import OLD, SUM
from tests.support.faults.lan_faults import on_a_terminal
from tests.support.helpers import until
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.tiers import in_ci

pytestmark = pytest.mark.timeout(300)

LAPTOP = CALLER._replace(share=1)


@pytest.mark.timed
def test_a_slow_processor_gets_only_the_tasks_that_it_does_not_delay():
    with bare_lan(Setup(share=0.2), first=LAPTOP, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        speeds = {row["name"]: row["speed"] for row in laptop.members().values()}
        assert speeds == {"old1": 1, "old2": 0.2}
        computing = "head -c 200M /dev/zero | sha512sum; : {}"
        laptop.check(f"leoronic_map '{computing}' -- 1 2 3", folder)
        assert {row["node"] for row in laptop.rows()} == {"old1"}
        laptop.check("leoronic_map --no-wait 'sleep 600; : {}' -- 1 2", folder)
        is_shared = lambda: "old2" in {row["node"] for row in laptop.rows()}  # noqa: E731
        until("a task that only waits runs there", is_shared, 60)


@pytest.mark.parametrize("is_ghost", [in_ci(False), True])
def test_a_run_that_fetches_is_shown_and_taken_back_by_an_idle_laptop(is_ghost):
    with bare_lan(Setup(is_ghost=is_ghost), first=LAPTOP, rate="5mbit") as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        laptop.check("head -c 100M /dev/urandom >../model", folder)
        laptop.check("leoronic_map --no-wait 'cksum ../model >{}' -- sum", folder)
        until("it fetches", lambda: laptop.rows()[0]["fetching"], 60)
        for verb in "top", "why last":
            shown = lambda verb=verb: "fetching" in laptop.check("leoronic " + verb)  # noqa: E731
            until(verb + " says so", shown)
        laptop.call("leoronic_undrain")
        laptop.check("leoronic_wait last; cksum ../model | cmp - sum", folder, 60)
        assert [row["node"] for row in laptop.rows()] == ["old1"]


@pytest.mark.timed
def test_the_laptop_may_be_switched_off_early_in_a_job_of_a_minute():
    with bare_lan(OLD, OLD, OLD, first=LAPTOP, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        line = shlex.quote(SUM.replace("BUSY", "0.5"))
        job, shown = f"leoronic_map {line} -- {{1..170}}", b""
        with on_a_terminal(laptop, job, folder) as screen:
            while MAY_LEAVE.encode() not in shown:
                shown += os.read(screen, 4096)
            done = list(laptop.states().values()).count("done")
        print(f"{done} of 170 tasks were done")
        assert done < 85
