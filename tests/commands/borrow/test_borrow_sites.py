"""leoronic borrow on sites with unusual shells and settings of sshd and Slurm."""

import subprocess

import pytest

from tests.support.helpers import until
from tests.support.machines.slurmlab import PATIENCE_S, Borrowing, SlurmLab

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]
NEVER = "--begin=now+1hour"
MODULE = """module() {
    test -e /nowhere
    [ "$2" = tool ] && export TOOL=loaded || { echo "no module $2" >&2; return 1; }
}"""
INTERACTIVE_HOST = """RemoteCommand tmux attach
RequestTTY force
SessionType none
StdinNull yes
LocalForward 127.0.0.1:4000 127.0.0.1:22
RemoteForward 127.0.0.1:22 127.0.0.1:22
ExitOnForwardFailure yes
PermitLocalCommand yes
LocalCommand echo 9"""


@pytest.fixture(scope="module")
def lab():
    with SlurmLab() as started:
        yield started


@pytest.fixture(scope="module")
def comrade(lab):
    with lab.comrade() as started:
        yield started


@pytest.fixture
def home(lab, comrade):
    yield comrade
    comrade.ask("del_task", "--yes", "all")
    lab.await_clean()


def add(home, count, line="echo"):
    words = ["--no-wait", "--on", "borrowed", line, "--", *map(str, range(count))]
    home.call("leoronic_map", *words)


def on_a_pilot(home, line):
    code, out, err = home.ask("run", "-n", "--on", "borrowed", line, timeout=PATIENCE_S)
    assert code == 0, err
    return out.decode()


def refusal(lab, home, *words):
    """Check that borrow refuses after a single login, and return its message."""
    logins = lab.logins()
    code, _, err = home.ask("borrow", "guest@login", *words, timeout=PATIENCE_S)
    assert (code, lab.logins()) == (1, logins + 1)
    assert err.count(b"nothing was borrowed") == 1
    return err.decode()


def test_nothing_that_the_shell_prints_is_taken_for_an_answer(lab, home):
    noise = "printf 'job 7 RUNNING'; read answer; trap 'echo ~/thesis; exit 3' EXIT"
    files = {".bashrc": "export BASH_ENV=~/noise; . ~/noise", "noise": noise}
    with lab.customs(home={**files, "thesis/text": "mine"}):
        with Borrowing(home, "--", NEVER) as borrow:
            add(home, 1)
            borrow.await_saying("waiting for 1 pilot to start")
            (job,) = lab.jobs()
            assert "submitted job %s\n" % job in borrow.said()
        assert (lab.jobs(), lab.leftovers()) == ({}, [])
        assert [path.name for path in (lab.shared / "thesis").iterdir()] == ["text"]


def test_a_directory_that_has_taken_the_place_of_its_own_is_not_removed(lab, home):
    with Borrowing(home) as borrow:
        borrow.await_saying("borrowing from")
        (directory,) = lab.shared.glob(".leoronic-borrow-*")
        lab.on("login", "cd /home/guest; rm -r $D; mkdir -m 777 $D", D=directory.name)
        (directory / "text").write_text("mine")
    assert "this borrow did not make it" in borrow.said()
    (directory / "text").unlink()
    directory.rmdir()


def test_the_limit_holds_and_all_are_cancelled_despite_slurm_variables(lab, home):
    variables = (
        "export SQUEUE_STATES=all SQUEUE_PARTITION=closed SQUEUE_USERS=root "
        "SCANCEL_PARTITION=closed SCANCEL_STATE=SUSPENDED SCANCEL_INTERACTIVE=true "
        "SBATCH_WAIT=1 SBATCH_ARRAY_INX=1-3 SBATCH_PARTITION=secret"
    )
    with lab.customs(home={".bashrc": variables}):
        with Borrowing(home, "--", NEVER) as borrow:
            add(home, 4)
            borrow.await_saying("--at-most 1 is reached")
            (first,) = lab.jobs()
            assert lab.on("login", "squeue -h -o %P") == "secret\n"
            lab.on("login", "scancel " + first)
            borrow.await_saying("submitted job", times=2)
            assert len(lab.jobs()) == 1
        assert lab.jobs() == {} and "cancelled 1 pilot" in borrow.said()


def test_a_job_is_cancelled_although_sbatch_renames_it_or_reports_a_failure(lab, home):
    sbatch = """#!/bin/bash
        [[ $1 == --test-only ]] && exit
        mkdir ~/once 2>/dev/null && exec /usr/bin/sbatch "$@" --job-name=renamed
        /usr/bin/sbatch "$@" >/dev/null; rmdir ~/once; echo timed out >&2; exit 1"""
    with lab.customs(home={".bashrc": "PATH=~/bin:$PATH", "bin/sbatch": sbatch}):
        with Borrowing(home, "--at-most", "2", "--", NEVER) as borrow:
            add(home, 4)
            borrow.await_saying("Slurm says: timed out")
            assert len(lab.jobs()) == 2
        assert lab.jobs() == {}


def test_a_setup_of_two_lines_works_with_tcsh_and_one_session_in_one_login(lab, home):
    setup = "module load tool # it's here!\nsource ./more"
    files = {"more": "false; export MORE=\\\\é", ".cshrc": "echo -n hello"}
    files[".bash_profile"] = "exec tcsh"
    logins = lab.logins()
    with lab.customs("MaxSessions 1", INTERACTIVE_HOST, "/usr/bin/tcsh", MODULE, files):
        with Borrowing(home, "--setup", setup, "--", "--export=NONE") as borrow:
            borrow.await_saying("borrowing from")
            assert on_a_pilot(home, "printenv TOOL MORE") == "loaded\n\\é\n"
            for process in lab.processes("login"):
                if any(word.endswith("forwarder.py") for word in process.cmdline()):
                    process.parent().kill()
            borrow.await_saying("connected to guest@login again")
    assert lab.logins() == logins + 1


def test_a_setup_that_fails_on_the_login_node_is_shown(lab, home):
    with lab.customs(home={".bash_profile": MODULE + "; echo welcome"}):
        message = refusal(lab, home, "--setup", "module load other\nmodule load tool")
    assert message.endswith(": --setup failed on guest@login: no module other\n")


def test_a_setup_that_fails_in_the_job_stops_the_pilot_and_is_shown(lab, home):
    setup = '[ -z "$SLURM_JOB_ID" ] || module load other; true'
    with lab.customs(profile=MODULE), Borrowing(home, "--setup", setup) as borrow:
        add(home, 1)
        borrow.await_saying("without arriving: no module other (--setup failed)")
    assert "has arrived" not in borrow.said()


@pytest.mark.parametrize(
    ("sshd", "reason"),
    [
        ("ForceCommand echo only git here", "commands are not run (only git here)"),
        ("ForceCommand bash", "commands are not run"),
        ("MaxSessions 0", "allows no session"),
        ("AllowTcpForwarding no", "refuses a tunnel"),
    ],
)
def test_an_sshd_that_cannot_serve_is_refused_once(lab, home, sshd, reason):
    with lab.customs(sshd):
        assert reason in refusal(lab, home)


def test_the_site_does_not_get_the_users_ssh_agent(lab, home):
    path, setup = lab.top / "agent", 'echo "agent=$SSH_AUTH_SOCK."; false'
    words = ["ssh-agent", "-D", "-a", str(path)]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as agent:
        try:
            until("the agent listens", path.exists)
            with lab.customs(ssh="IdentityAgent %s\nForwardAgent yes" % path):
                assert "agent=." in refusal(lab, home, "--setup", setup)
        finally:
            agent.terminate()


def test_ctrl_c_cancels_pilots_although_the_connection_has_just_broken(lab, home):
    with Borrowing(home, "--", NEVER):
        add(home, 1)
        until("a job is submitted", lab.jobs, PATIENCE_S)
        lab.cut_ssh()
    assert lab.jobs() == {}
