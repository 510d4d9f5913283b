"""leoronic borrow against a real Slurm behind a real sshd.

No step races against one of the product's timeouts: pilots stay for minutes unless a
test is about their end, and each step waits for the one before it.
"""

import json
import os
import shutil
from hashlib import sha256

import pytest

from commands.borrow.guard import NOT_ALLOWED
from node.transfer.serving import RELAY
from node.wire import LinkEnd
from records.needs import Needs
from records.record import NewTask
from tests.support.clusters.large_data import library, stored, sums
from tests.support.fakes.fake_pilots import FakePilots
from tests.support.fakes.offline_comrade import request
from tests.support.helpers import COOKIE, until
from tests.support.machines.slurmlab import PATIENCE_S, Borrowing, SlurmLab

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
NEVER_STARTING = ("--", "--begin=now+1hour")


@pytest.fixture(scope="module")
def lab():
    with SlurmLab() as started:
        yield started


@pytest.fixture
def home(lab):
    with lab.comrade() as comrade:
        yield comrade


def shell(home, script):
    code, out, err = home.sh(script, timeout=PATIENCE_S)
    assert code == 0, "%s\n%s\n%s" % (out, err, home.told())
    return out.decode()


def pilots(home):
    nodes = json.loads(home.call("leoronic_nodes", "--json"))
    return [node for node in nodes if "borrowed" in node["tags"]]


def add(home, name, *words):
    home.call("leoronic_map", "--no-wait", "--name", name, "--on", "borrowed", *words)


def test_results_come_home_despite_a_scancel_and_a_cut_tunnel(lab, home):
    data, logins = os.urandom(400_000), lab.logins()
    (home.directory / "input").write_bytes(data)
    # Tasks wait for the gate. If Slurm ends the waiting, the shell still exits with 0.
    task = (
        "touch ~/started{}; sh -c 'until [ -e ~/gate ]; do sleep .2; done' && "
        "{ cat input >copy{}; echo {} >>copy{}; seq 50000; }; true"
    )
    # Only Slurm knows that a pilot has 20 minutes instead of borrow's hour.
    with Borrowing(home, "-c", "3", "-m", "300M", "--", "--time=20") as borrow:
        borrow.await_saying("no task is waiting")
        add(home, "job", "--send", "input", task, "--", "1", "2")
        lab.await_starts(2)
        (job,), (pilot,) = lab.jobs(), until("it is listed", lambda: pilots(home))
        tags = ["borrowed", "slurm-" + job, pilot["architecture"]]
        assert (pilot["cores"], pilot["tags"]) == (3, tags)
        assert pilot["memory_free"] <= 300 << 20
        assert lab.on("login", "grep -rsl %s /home || :" % COOKIE.strip()) == ""
        assert "1 of 1 nodes" in home.call("leoronic_new_cookie")
        assert len(shell(home, "leoronic_send_file input").splitlines()) == 1

        lab.on("login", "scancel " + job)
        lab.await_starts(2)
        assert lab.logins() == logins + 1

        lab.cut_ssh()
        (lab.shared / "gate").touch()
        borrow.await_saying("connected to guest@login again")
        shell(home, "leoronic_wait job")
        tasks = [row["id"] for row in home.rows()]

        add(home, "long", "--timeout", "30m", "echo", "--", "1")
        home.add("true", "worker:tag borrowed")  # in a node's own directory
        successor = "leoronic_run --on borrowed --timeout 5m --after job "
        successor += "'echo $LEORONIC_BORROWED; wc -c <copy1'"
        assert shell(home, "rm copy1; " + successor).split() == [
            "1",
            str(len(data) + 2),
        ]
        film = library(home.directory, ["film"], 2_000_000)["film"]
        in_place = "leoronic_map --no-copy --on borrowed 'md5sum <film; : {}' -- 1 2"
        assert shell(home, in_place) == sums(film, film) and film not in stored(home)
        pieces = "leoronic_map --on borrowed --pipepart film --block 1M cat | md5sum"
        assert shell(home, pieces) == sums(film)
        assert list(home.states().values()).count("waiting") == 2
        assert borrow.interrupt() == 130
    lab.await_clean()
    assert (home.directory / "copy2").read_bytes() == data + b"2\n"
    numbers = "".join("%d\n" % n for n in range(1, 50001)).encode()
    assert [home.output(task) for task in tasks] == [numbers, numbers]


def test_a_pilots_results_stay_inside_the_directory(lab, home):
    keys = home.top / "keys"
    keys.mkdir()
    (home.directory / "mine").symlink_to(keys)
    script = """
        run() { leoronic_run -n --no-send "$@" 2>&1; }
        run --on borrowed --name link 'ln -s ../keys d; ln -s x fine'
        run --on borrowed 'mkdir d mine; echo 1 | tee d/x >mine/x'
        run --on borrowed --after link 'test -L d'
        run --on "$HOME_NODE" --after link 'test -L fine && ! test -L d'
    """
    with Borrowing(home):
        printed = shell(home, f"set -e; HOME_NODE={home.address}\n{script}")
    lab.await_clean()
    assert not os.listdir(str(keys)) and "d stayed behind" in printed
    assert "may not write to mine; the result is in mine.1" in printed
    for name in ("d/x", "mine.1/x"):
        assert (home.directory / name).read_text() == "1\n"


def test_an_idle_pilot_ends_and_is_not_reported_as_lost(lab, home):
    with Borrowing(home, "--idle", "5s") as borrow:
        assert shell(home, "leoronic_run -n --on borrowed hostname") in ("n1\n", "n2\n")
        borrow.await_saying("ended: it was idle for 5")
        until("no pilot is listed", lambda: not pilots(home), PATIENCE_S)
        doctor = shell(home, "leoronic_doctor 2>&1; true")
        assert not any(name + "-" in doctor for name in ("n1", "n2")), doctor
        assert [lab.on(name, "ls -A /tmp") for name in ("n1", "n2")] == ["", ""]
    lab.await_clean()


def test_pilots_get_no_variables_and_none_starts_for_a_task_it_cannot_run(lab, home):
    tools = home.top / "tools"
    tools.mkdir()
    shutil.copy("/bin/echo", str(tools / "own"))
    begin = "export N=3 PATH=$HOME/tools:$PATH LEORONIC_PROGRAMS=any; leoronic_drain; "
    with Borrowing(home, "--idle", "5s") as borrow:
        shell(home, "leoronic_drain; leoronic_add true")
        borrow.await_saying("1 task needing your programs (add --programs any")
        shell(home, begin + "leoronic_add --name reads 'echo $N'")
        borrow.await_saying("1 task needing variables that --env does not name")
        shell(home, begin + "leoronic_add --name hides 'own 4 | cat'")
        borrow.await_saying("1 task held back: it lacks own")
        assert (
            shell(home, begin + "leoronic_run -n 'printenv | grep -c ^N= || :'")
            == "0\n"
        )
        line = "leoronic_undrain; leoronic_wait reads hides; leoronic_get_output "
        assert shell(home, line + "reads; leoronic_get_output hides") == "3\n4\n"
    lab.await_clean()


def test_a_wrong_partition_is_refused_at_once(lab, home):
    words = ["guest@login", "--", "--partition=nowhere"]
    code, _, err = home.ask("borrow", *words, timeout=PATIENCE_S)
    assert code == 1 and b"nothing was borrowed" in err and b"partition" in err
    lab.await_clean()


def test_a_host_without_slurm_is_refused_at_once(lab, home):
    setup = "PATH=/nowhere; hash -p /usr/bin/python3 python3"
    words = ["guest@login", "--setup", setup]
    code, _, err = home.ask("borrow", *words, timeout=PATIENCE_S)
    assert code == 1 and b"nothing was borrowed: guest@login has no sbatch" in err
    lab.await_clean()


def test_borrow_says_why_it_submits_no_pilot_and_ctrl_c_cancels_pending_ones(lab, home):
    with Borrowing(home, *NEVER_STARTING) as borrow:
        home.add("true", "worker:tag borrowed")
        borrow.await_saying("1 task needing a node's own working directory")
        assert lab.jobs() == {}
        add(home, "job", "echo", "--", "1")
        borrow.await_saying("waiting for 1 pilot to start")
        assert list(lab.jobs().values()) == ["PENDING"]
        assert borrow.interrupt() == 130
        assert lab.jobs() == {}
    lab.await_clean()


# --- what the credential allows -------------------------------------------------------


def test_the_credential_reads_its_inputs_but_cannot_add_call_or_read_more(lab, home):
    private = {"small": b"private\n", "large": os.urandom(400_000)}
    for name, data in {**private, "input": b"for the pilot"}.items():
        (home.directory / name).write_bytes(data)
    # Now the comrade stores both: as outputs, and the large one as an input too.
    shell(home, "leoronic_run cat small && leoronic_run cat large >/dev/null")
    add(home, "job", "-n", "cat", "--", "input")
    tasks = home.states().keys()
    with Borrowing(home, *NEVER_STARTING), lab.network_of("n1"):
        with FakePilots(lab, 1) as many:
            (pilot,), refused = many.all, (b"", NOT_ALLOWED)
            queue = pilot.core.queue
            many.until(lambda: queue.records, PATIENCE_S)
            (granted,) = queue.records.values()
            inputs = [file.digest for file in granted.needs.files]

            forged = NewTask("touch forged", Needs())
            queue.join(queue.new("1-" + pilot.writer, forged, "pilot", 1.0))
            many.go_on(0.2)
            # The comrade answers this after it has handled the forged task.
            assert b"for the pilot" in pilot.ask("", "small", digests=inputs)[0]

            adding = ["add_task", "1K", "1", "1K", "true", "", "", "touch called"]
            for words in (adding, ["get_queue"]):
                call = request(b"", words, str(home.directory), "80", "")[1:]
                assert pilot.ask("", "call", call) == refused
            assert pilot.ask("", "collect", b"{}") == refused
            for to in ("", RELAY):
                assert pilot.ask(to, "view", b"{}") == refused
                assert pilot.ask(to, "chunks", names=inputs) == refused
            for data in private.values():
                digest = sha256(data).hexdigest()
                for to in ("", RELAY):
                    assert pilot.ask(to, "small", digests=[*inputs, digest]) == refused
                    asked = {"digest": digest, "is_file": True}
                    assert pilot.ask(to, "content", **asked) == refused
    assert home.states().keys() == tasks
    lab.await_clean()


def test_the_credential_opens_nothing_but_the_borrow_that_made_it(lab, home):
    def await_refusal(many, end):
        many.until(lambda: end in many.all[0].refusals, PATIENCE_S)
        assert not many.all[0].core.clairvoyant

    with Borrowing(home) as borrow, lab.network_of("n1"), FakePilots(lab, 1) as old:
        old.await_attached()
        borrow.interrupt()
        await_refusal(old, LinkEnd.REFUSED)
    lab.await_clean()

    with Borrowing(home), lab.network_of("n1"):
        with FakePilots(lab, 1, old.cookie) as at_the_next:
            await_refusal(at_the_next, LinkEnd.WRONG_COOKIE)
        with lab.network_of("home"), FakePilots(lab, 1) as at_the_comrade:
            at_the_comrade.port = home.port
            at_the_comrade.all[0].core.choice.known = {home.address}
            await_refusal(at_the_comrade, LinkEnd.WRONG_COOKIE)
    lab.await_clean()
