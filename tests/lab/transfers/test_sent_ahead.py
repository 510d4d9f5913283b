"""Programs travel as packs and are stored once, on workers that have only Python."""

import json
import time

import pytest

from node.view.packs.pack_service import SETTLE_S
from tests.bench.views import MB, restart
from tests.support.helpers import until
from tests.support.machines.bare_lan import Setup, bare_lan

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
CONVERT = "convert rose: -resize 1500% jpg:- | cksum"


def stored(machine, folder):
    return [path.stat().st_size for path in (machine.home / folder).glob("*")]


def test_known_programs_need_no_chunks_even_after_a_restart_of_the_caller():
    with bare_lan(Setup(), rate="") as lan:
        (laptop, worker), folder = lan.nodes, lan.first.folder("work")
        expected = laptop.check(CONVERT, folder)
        assert laptop.check(f"leoronic_run -n '{CONVERT}'", folder) == expected
        restart(lan, worker, "views", "files")
        restart(lan, laptop)
        before = laptop.sent_bytes()
        assert laptop.check(f"leoronic_run -n '{CONVERT}'", folder) == expected
        assert laptop.sent_bytes() - before < 7 * MB
        assert len(stored(worker, "views/chunks")) < 10


def test_a_program_whose_pages_were_never_asked_for_is_in_the_trace():
    with bare_lan(Setup(), rate="") as lan:
        (laptop, worker), folder = lan.nodes, lan.first.folder("work")
        expected = laptop.check(f"leoronic_run -n '{CONVERT}'", folder)
        restart(lan, worker)
        line = f"leoronic_map --no-wait --at-most 1 '{CONVERT}; sleep {{}}' -- 0 8 0.1"
        laptop.check(line, folder)
        job = lambda: json.loads(laptop.call("leoronic_jobs", "--json"))[-1]  # noqa: E731
        until("the trace is copied", lambda: job()["safe"] == 3 and job()["done"], 60)
        laptop.stop()
        worker.restart()  # The kernel forgets the pages.
        assert worker.wait(seconds=90) == 0
        assert worker.output(worker.rows()[-1]["id"]).decode() == expected


def test_tiny_maps_store_their_programs_once_and_see_every_change():
    with bare_lan(Setup(), rate="") as lan:
        (laptop, worker), folder = lan.nodes, lan.first.folder("work")
        script = """for n in {10..39}; do
            printf '#!/bin/sh\\necho %s\\n' $n >~/tools/bin/tool; chmod +x ~/tools/bin/*
            leoronic_map --at-most 1 'tool {}' -- a b
        done"""
        assert laptop.check(script, folder).split() == sorted(
            2 * [*map(str, range(10, 40))]
        )
        assert sum(stored(worker, "files") + stored(worker, "views/chunks")) < 12 * MB
        assert sum(stored(laptop, "files")) < 6 * MB


@pytest.mark.parametrize("is_ghost", [False, True])
def test_a_job_becomes_safe_while_its_second_task_still_runs(is_ghost):
    with bare_lan(Setup(), Setup(is_ghost=is_ghost), rate="") as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        laptop.check(f"leoronic_drain {lan.workers[0].address}")
        line = (
            f"leoronic_map --no-wait --at-most 1 '{CONVERT}; sleep {{}}' -- 0 900 901"
        )
        laptop.check(line, folder)

        def done_and_safe():
            (job,) = json.loads(laptop.call("leoronic_jobs", "--json"))
            return job["done"], job["safe"]

        until("the trace is copied", lambda: done_and_safe() == (1, 3), 60)


def test_a_job_at_home_makes_a_pack_when_it_is_over_unless_another_machine_can_help():
    with bare_lan(Setup(), rate="", is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        line = f"--no-wait --on {laptop.name} 'sleep {{}}'"
        laptop.check(f"leoronic_map {line} -- 0.3 0.4 900", folder)
        until("two are done", lambda: list(laptop.states().values()).count("done") == 2)
        time.sleep(2 * SETTLE_S)
        assert stored(laptop, "views/footprints") and not stored(laptop, "views/shelf")
        laptop.check("leoronic_del_task last")
        until("the idle laptop makes a pack", lambda: stored(laptop, "views/shelf"))
        before = len(stored(laptop, "views/shelf"))
        line = "--no-wait 'perl -e \"sleep 1\" {}'"
        laptop.check(f"leoronic_map {line} -- {{1..200}}", folder)
        until("a long job does", lambda: len(stored(laptop, "views/shelf")) > before)
