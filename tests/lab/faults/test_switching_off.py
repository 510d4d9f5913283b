"""Switching the caller off when the progress line allows it, and being notified."""

import os

import pytest

from commands.following.progress import MAY_LEAVE, MUST_STAY, TO_LEAVE_SOONER
from roles.gauges import measure_processor
from tests.support.clusters.nodes import Member
from tests.support.faults.lan_faults import on_a_terminal
from tests.support.helpers import until
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
COUNT = 24
TELL = "echo $LEORONIC_DONE $LEORONIC_FAILED $(ls *.out | wc -l) >>../told"
MAP = f"leoronic_map --notify '{TELL}' 'figures {{}} >{{.}}.out; sleep 2' -- *.in"


@pytest.mark.parametrize("is_ghost", [False, True])
def test_a_map_finishes_without_its_caller_which_is_notified_on_its_return(is_ghost):
    laptop = CALLER._replace(is_ghost=is_ghost)
    with bare_lan(laptop, first=Setup(), is_drained=False) as lan:
        worker, caller = lan.all
        folder, told = caller.folder("work"), caller.user_home / "told"
        for number in range(COUNT):
            (folder / f"{number}.in").write_bytes(os.urandom(200_000))
        caller.own(folder)
        with on_a_terminal(caller, MAP, folder) as screen:
            shown = b""
            while MAY_LEAVE.encode() not in shown:
                shown += os.read(screen, 4096)
            lan.cut_power(caller)
        assert MUST_STAY.encode() in shown and "waiting" in worker.states().values()
        until("all are done", lambda: set(worker.states().values()) == {"done"}, 300)
        assert not told.exists()

        lan.plug(caller)
        caller.start()
        until("it is notified", lambda: told.exists() and told.read_text(), 120)
        for path in folder.glob("*.in"):
            assert path.with_suffix(".out").read_bytes() == path.read_bytes()
        caller.restart()
        assert not list(caller.home.glob("notify/*"))
        assert told.read_text() == f"{COUNT} 0 {COUNT}\n"


@pytest.mark.ci
def test_a_waiting_map_gets_a_costly_trace_only_once_its_user_may_be_leaving():
    # A faster processor may spend more on a trace, so a quota gives it the usual pace.
    usual = Setup(share=min(measure_processor(1).pace, 1))
    with bare_lan(usual, is_drained=False) as lan:
        caller, worker = lan.all
        program_bytes, folder = 120_000_000, caller.folder("work")
        caller.check(f"truncate -s {program_bytes} ~/tools/bin/figures")
        line = "leoronic_map --name job 'figures /dev/null; sleep 2; : {}' -- {1..200}"

        def advice():
            return b" ".join(caller.sh("leoronic_why job")[2].split()).decode()

        def has_helped():
            done = [row for row in caller.rows() if row["state"] == "done"]
            return sum(row["node"] == worker.name for row in done) >= 4

        with on_a_terminal(caller, line, folder):
            until("the worker has finished several tasks", has_helped, 120)
            assert TO_LEAVE_SOONER in advice()
        with on_a_terminal(caller, "leoronic_wait job", folder) as screen:
            shown = b""
            while MAY_LEAVE.encode() not in shown:
                shown += os.read(screen, 4096)
        assert "waiting" in worker.states().values()


def test_tasks_that_each_fetch_a_file_of_their_own_need_the_caller():
    with bare_lan(Setup()) as lan:
        data, folder = lan.first.folder("data"), lan.first.folder("work")
        for number in range(1, 9):
            (data / str(number)).write_bytes(os.urandom(1000))
        for name, may_leave in ("1", True), ("{}", False):
            command = f"cksum $(printf ../da%s/ ta){name}; sleep 1"
            line = f"leoronic_map '{command}' -- {{1..8}} >/dev/null; echo exit $?."
            with on_a_terminal(lan.first, line, folder) as screen:
                shown = b""
                while b"exit 0." not in shown:
                    shown += os.read(screen, 4096)
            assert (MAY_LEAVE.encode() in shown) == may_leave, shown


def test_a_command_that_hangs_is_named_and_holds_nothing_up():
    with Member() as node:
        code, _, err = node.ask("run", "--notify", "sleep 600", "true")
        remedy = err.decode().partition("is still running. To stop it: ")[2].strip()
        assert code == 0 and remedy and remedy.encode() in node.ask("doctor")[1]
        assert node.ask("run", "--notify", "echo next", "true") == (0, b"", b"next\n")
        assert node.stop() == 0 and node.sh(remedy)[0] == 0
