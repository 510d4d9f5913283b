"""Many tasks on pilots of a real Slurm, which are cancelled, expire and are cut off."""

import os

import pytest

from tests.support.helpers import copy_program, until
from tests.support.machines.slurmlab import PATIENCE_S, Borrowing, SlurmLab

pytestmark = pytest.mark.timeout(600)
SHARED_BYTES = 20 << 20


@pytest.fixture
def slurm():
    with SlurmLab() as started:
        yield started


def add_map(home, task, count):
    words = ["--no-wait", "--name", "job", "--on", "borrowed", task, "--"]
    home.call("leoronic_map", *words, *map(str, range(count)))


def test_200_tasks_with_files_survive_a_scancel_a_time_limit_and_a_cut(slurm):
    with slurm.comrade() as home:
        (home.directory / "shared").write_bytes(os.urandom(SHARED_BYTES))
        for number in range(200):
            (home.directory / ("in%d" % number)).write_text("%d\n" % number)
        add_map(home, "sleep 3; { cat in{}; wc -c <shared; } >out{}", 200)

        def await_results(count):
            outputs = home.directory.glob
            until("results", lambda: len(list(outputs("out*"))) >= count, 300)

        options = "-c 2 --at-most 4 --time 1m --idle 15s".split()
        with Borrowing(home, *options) as borrow:
            await_results(20)
            assert len(slurm.jobs()) == 4
            slurm.on("login", "scancel " + min(slurm.jobs()))
            await_results(60)
            slurm.cut_ssh()
            await_results(200)
            until("the pilots end by themselves", lambda: not slurm.jobs(), 60)
            borrow.await_saying("its time was up")
        for number in range(200):
            text = (home.directory / ("out%d" % number)).read_text()
            assert text.split() == [str(number), str(SHARED_BYTES)]
        assert [row["state"] for row in home.rows()] == ["done"] * 200
    print("bytes from home:", slurm.bytes_from_home())
    assert SHARED_BYTES < slurm.bytes_from_home() < 2 * SHARED_BYTES
    slurm.await_clean()


def test_none_of_200_cancelled_runs_counts_as_done_or_as_an_attempt(slurm):
    options = "-c 25 --at-most 4".split()
    with slurm.comrade() as home, Borrowing(home, *options):
        add_map(home, "touch ~/started{}; sleep 500; true", 100)
        slurm.await_starts(100)
        for _ in range(2):
            slurm.on("login", "scancel " + " ".join(slurm.jobs()))
            slurm.await_starts(100)
        rows = [(row["state"], row["attempt"]) for row in home.rows()]
        assert rows == [("running", 1)] * 100
    slurm.await_clean()


def test_a_task_that_outlasts_two_pilots_gets_no_third(slurm):
    with slurm.comrade() as home, Borrowing(home, "--time", "1m") as borrow:
        add_map(home, "sleep 500; true", 1)
        borrow.await_saying("1 task having outlasted 2 pilots", seconds=240)
        assert borrow.said().count("submitted job") == 2
        assert list(home.states().values()) == ["waiting"]


def test_it_gives_up_when_pilots_never_arrive(slurm):
    setup = '[ -z "$SLURM_JOB_ID" ] || { echo no such module; exit 1; }'
    with slurm.comrade() as home, Borrowing(home, "--setup", setup) as borrow:
        add_map(home, "echo", 1)
        assert borrow.process.wait(120) == 1
        assert borrow.said().count("ended without arriving: no such module") == 3
    slurm.await_clean()


def test_an_abandoned_pilot_ends_and_leaves_nothing_on_its_node(slurm):
    with slurm.comrade() as home, Borrowing(home, "--idle", "5s") as borrow:
        add_map(home, "touch ~/started{}; sleep 500", 1)
        slurm.await_starts(1)
        borrow.process.kill()
        until("the pilot ends", lambda: not slurm.jobs(), 180)
        (log,) = slurm.shared.glob(".leoronic-borrow-*/*.log")
        assert "it could not reach borrow for 1m" in log.read_text()
        assert [row["state"] for row in home.rows()] == ["waiting"]
    assert slurm.on("login", "ps -u guest -o args= || :") == ""
    for name in ("n1", "n2"):
        assert slurm.on(name, "ls -A /tmp; ps -u guest -o args= || :") == ""


def test_after_three_refused_logins_it_stops_and_names_what_is_left_to_remove(slurm):
    with slurm.comrade() as home, Borrowing(home) as borrow:
        borrow.await_saying("borrowing from")
        (slurm.shared / ".ssh/authorized_keys").unlink()
        slurm.cut_ssh()
        assert borrow.process.wait(PATIENCE_S) == 1
        assert borrow.said().count("Permission denied") == 3
        assert "run there: rm -r /home/guest/.leoronic-borrow-" in borrow.said()


@pytest.mark.ci
def test_without_a_host_it_calls_sbatch_here(slurm):
    copy_program(slurm.shared / "program")
    script = """
        export HOME=/home/guest LEORONIC_DISCOVERY=off LEORONIC_ADDRESS=127.0.0.1
        mkdir ~/work; cd ~/work; source ~/program/leoronic_utilities
        bash ~/program/leoronic --background >/dev/null
        bash ~/program/leoronic borrow & borrow=$!
        leoronic_run -n --on borrowed hostname
        kill $borrow; wait $borrow; leoronic_stop >/dev/null
    """
    as_guest = 'setpriv --reuid guest --regid 100 --clear-groups bash -c "$SCRIPT"'
    assert slurm.on("login", as_guest, SCRIPT=script).strip() in ("n1", "n2")
    assert slurm.jobs() == {}
