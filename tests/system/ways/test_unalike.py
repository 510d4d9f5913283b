"""Jobs on real nodes that differ: a short version of test_unalike_systems.py.

The old machines, a comrade and a ghost, see neither the user's directories nor the
folder with the program `figures`. They claim another release, and the ghost another
architecture too. The user's shell is on `laptop`. There are no views, and the shell
has LEORONIC_PROGRAMS=any unless a test unsets it.
"""

import json
import os
import re
import shlex
import shutil
import sys
import zlib
from itertools import count

import pytest

from tests.support import requires
from tests.support.clusters.distant_worker import unshare_command
from tests.support.clusters.nodes import Cluster, Member
from tests.support.helpers import until
from tests.support.samples.unalike_cases import CASES, check_case
from tests.support.tiers import slow_except

pytestmark = pytest.mark.medium
PATH = os.path.dirname(os.path.realpath(sys.executable)) + ":/usr/bin:/bin"
OLD = {"old1", "old2"}
NAMES = [name for name, case in CASES.items() if not case.is_for_lab]
QUICK_NAMES = "a pipeline", "a script in sh", "an active venv", "exported variables"
# It fails on the old machines, as a script for a newer Python does.
PICKY = (
    'if grep -q ID=old /etc/os-release; then echo "too old" >&2; exit 1; fi; echo {}'
)


class Ghost(Member):
    def command(self):
        return [*super().command(), "--ghost"]

    def is_ready(self):
        return " is ready" in self.printed()


class Unalike(Cluster):
    def __init__(self, top):
        requires.programs("setarch", "rev", "awk")
        env = {"LEORONIC_CORES": "2", "LEORONIC_VIEW": "off", "PATH": PATH}
        super().__init__(2, 141, env=env)
        self.env["LEORONIC_RELAY_CORE"] = "off"
        self.top, self._numbers = top, count()
        (top / "bin").mkdir()
        shutil.copy(shutil.which("cat"), str(top / "bin/figures"))
        self.laptop, self.old1 = self.nodes
        self.old2 = self.node("127.0.0.143", Ghost)
        self.laptop.env.update(PATH=f"{top}/bin:{PATH}", LEORONIC_RELAY_CORE="off")
        self._name(self.laptop, "laptop", "")
        for name, node in ("old1", self.old1), ("old2", self.old2):
            node.env["LEORONIC_TAGS"] = "old"
            release = node.top / "os-release"
            release.write_text("ID=old\nVERSION_ID=1\n")
            hide = f"mount -t tmpfs none {shlex.quote(str(top))} && "
            fake = f"mount --bind {shlex.quote(str(release))} /etc/os-release && "
            self._name(node, name, hide + fake)
        self.old2.prefix += ["setarch", "linux32"]

    def _name(self, node, name, setup):
        script = f'hostname {name} && {setup}exec "$@"'
        node.prefix = [*unshare_command(), "-u", "sh", "-c", script, "sh"]

    def start(self):
        super().start()
        self.old2.start()
        until("all three nodes are ready", lambda: len(self.laptop.ready()) == 3)

    def directory(self):
        path = self.top / f"case{next(self._numbers)}"
        path.mkdir()
        return path

    def sh(self, script, **more):
        """Run a script in a new directory; return its exit code, stdout and stderr."""
        self.laptop.call("leoronic_clean")
        self.ledger.path.write_text("")
        env = {"LEDGER": str(self.ledger.path), "LEORONIC_PROGRAMS": "any"}
        code, out, err = self.laptop.sh(script, cwd=self.directory(), env=env, **more)
        # This note only says that a busy machine took over 2 s to copy the task.
        lines = err.decode().splitlines(True)
        return (
            code,
            out.decode(),
            "".join(x for x in lines if "confirmed it in time" not in x),
        )

    def starts(self):
        """Return the nodes of the runs that began with STARTED."""
        return sorted(
            name.partition("@")[0] for name in self.ledger.path.read_text().splitlines()
        )


USUAL = "unset LEORONIC_PROGRAMS; "
STARTED = 'echo $LEORONIC_NODE >>"$LEDGER"; '


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Unalike(tmp_path_factory.mktemp("user")) as started:
        yield started


def messages(err):
    """Return the lines of stderr without ids, except those on files."""
    lines = re.sub(r" \(\d+-[0-9a-f]{8}\)", "", err).splitlines()
    others = " sends ", "leoronic test"
    return [line for line in lines if not any(text in line for text in others)]


@pytest.mark.parametrize("name", slow_except(NAMES, *QUICK_NAMES))
def test_a_job_has_the_results_of_a_local_loop(cluster, name):
    case = CASES[name]
    programs = "" if case.message is None else "any"
    is_shared = case.message == ""
    if is_shared:  # The laptop could finish so short a job before the others begin.
        cluster.laptop.call("leoronic_drain")
    try:
        rows = check_case(case, cluster.laptop, cluster.directory(), programs=programs)
    finally:
        cluster.laptop.call("leoronic_undrain")
    machines = {row["node"] for row in rows}
    assert machines <= OLD if is_shared else machines == {"laptop"}


# --- programs -------------------------------------------------------------------------


def test_one_line_names_the_machines_that_lack_a_program_and_no_run_is_wasted(cluster):
    code, out, err = cluster.sh(
        f"echo x >x; leoronic_map '{STARTED}figures x; : {{}}' -- {{1..9}}"
    )
    assert (code, out, cluster.starts()) == (0, "x\n" * 9, ["laptop"] * 9)
    assert messages(err) == ["leoronic: old1, old2 lack figures; laptop does the work"]


@pytest.mark.parametrize(
    "line, expected",
    [
        ("leoronic_run figurse x", 127),
        ("leoronic_map 'figurse {} | wc -w >{}' -- x y", 1),
        ("leoronic_map 'mkdir -p out && timeout 5 figurse {}' -- x y", 1),
        ("leoronic_add 'cat x | figurse'", 1),
    ],
)
def test_a_program_that_no_machine_has_is_one_error_and_no_task(
    cluster, line, expected
):
    code, out, err = cluster.sh(f"echo good >x; {line}; code=$?; cat x; exit $code")
    assert (code, out, cluster.laptop.rows()) == (expected, "good\n", [])
    assert err == (
        "leoronic: figurse: command not found on any machine. "
        "Check the spelling, or install it\n"
    )


@pytest.mark.parametrize(
    "line",
    [
        "command -v nosuch >/dev/null && nosuch; echo ok",
        "nosuch 2>/dev/null || echo ok",
        "nosuch 2>/dev/null; echo ok",
        "if [ -e nothing ]; then nosuch; fi; echo ok",
        "nosuch() { echo ok; }; nosuch",
        "echo 'nosuch() { echo ok; }' >lib; . ./lib; nosuch",
        "mkdir b; echo echo ok >b/nosuch; chmod +x b/nosuch; PATH=$PATH:b nosuch",
        "mkdir b; echo echo ok >b/figures; chmod +x b/*; PATH=$PATH:$PWD/b; figures",
    ],
)
def test_a_line_that_does_not_need_its_missing_program_runs(cluster, line):
    assert cluster.sh("leoronic_run --on old " + shlex.quote(line)) == (0, "ok\n", "")


@pytest.mark.slow
def test_a_program_that_only_another_machine_has_runs_there(tmp_path):
    (tmp_path / "special").write_text('#!/bin/sh\necho "special $1"\n')
    (tmp_path / "special").chmod(0o755)
    pair = Cluster(2, 145)
    here, there = pair.nodes
    there.env["PATH"] = f"{tmp_path}:{PATH}"
    with pair:
        code, out, err = here.ask("map", "special {} | cut -c9-", "--", *"123456")
        assert (code, out.split()) == (0, [b"%d" % n for n in range(1, 7)]), err
        assert b"145 lacks special; " in err
        code, _, err = here.ask("run", "--programs", "mine", "special 1")
        assert code == 127 and b"special: command not found on " in err


def test_a_sent_executable_runs_only_on_its_architecture(cluster):
    setup = 'cp "$(type -P echo)" say; '
    code, out, err = cluster.sh(setup + "leoronic_map './say {}' -- 1 1 1 1 1 1")
    assert (code, out) == (0, "1\n" * 6) and "old2 lacks the architecture" in err
    assert {row["node"] for row in cluster.laptop.rows()} == {"laptop", "old1"}
    code, _, err = cluster.sh(setup + "leoronic_run --on old2 cksum say")
    assert code == 0, err  # As data, it goes anywhere.


def test_nodes_report_their_architecture_and_have_it_as_a_tag(cluster):
    rows = json.loads(cluster.laptop.call("leoronic_nodes", "--json"))
    by_name = {row["name"]: row["architecture"] for row in rows}
    assert all(row["architecture"] in row["tags"] for row in rows)
    assert by_name["laptop"] == os.uname().machine != by_name["old2"]
    line = f"leoronic_run --on {by_name['old2']} hostname"
    assert cluster.sh(line) == (0, "old2\n", "")


@pytest.mark.parametrize("option", ["--on old1", "--if 'worker:is old1'"])
def test_a_named_machine_is_used_as_it_is(cluster, option):
    line = f"leoronic_run {option} 'type -p figures; figures </dev/null | wc -l'"
    assert cluster.sh(line)[:2] == (0, "0\n")


@pytest.mark.parametrize("option", ["--everywhere", "--no-send --on old"])
def test_everywhere_and_no_send_use_the_nodes_as_they_are(cluster, option):
    line = f"export N=1; leoronic_run {option} 'type -p figures; echo \"[$N]\"'"
    code, out, err = cluster.sh(line)
    assert code == 0 and "[]" in out and "[1]" not in out
    assert "$N is set here, but is not sent" in err


@pytest.mark.parametrize(
    "start", [USUAL + "leoronic_map", "leoronic_map --programs mine"]
)
def test_without_any_no_other_machine_is_used(cluster, start):
    assert cluster.sh(start + " 'hostname; : {}' -- {1..8}") == (0, "laptop\n" * 8, "")


def test_a_wrong_choice_of_programs_is_refused(cluster):
    for start in "leoronic_run --programs yours", "LEORONIC_PROGRAMS=all leoronic_run":
        code, _, err = cluster.sh(start + " true")
        assert code == 2 and re.search("Write any.*mine.*node", err)


@pytest.mark.slow
def test_a_job_that_would_gain_names_the_machines_that_it_leaves_out(cluster):
    code, _, err = cluster.sh(
        USUAL + "leoronic_map --name job 'sleep 1; : {}' -- {1..9}"
    )
    assert (code, messages(err)[0]) == (
        0,
        "leoronic: the job leaves out old1, old2, where your programs cannot run. "
        "To use those installed there, add --programs any, or type: "
        "leoronic_release job",
    )


def test_a_job_waits_for_its_drained_machine_until_it_is_released(cluster):
    code, out, err = cluster.sh(
        USUAL + "leoronic_drain; leoronic_add --name job 'hostname | cut -c-3' >&2; "
        "leoronic_why job | grep -c 'leoronic_release job'; leoronic_release job; "
        "leoronic_wait job; leoronic_undrain >&2; leoronic_get_output job"
    )
    assert (code, out.split()[-2:]) == (0, ["1", "old"]), err
    assert "the job leaves out old1, old2" in err


# --- checked failures -----------------------------------------------------------------


@pytest.mark.slow
def test_output_that_cannot_be_taken_back_fails_the_call(cluster):
    # The laptop drains until the caller has seen the output of the first run.
    script = (
        'hostname; until [ -e "$LEDGER.go" ]; do sleep 0.05; done; figures </dev/null'
    )
    code, out, err = cluster.sh(
        f"echo '{script}' >s.sh; leoronic_drain; "
        "leoronic_run --name job sh s.sh >../out & "
        "until [ -s ../out ]; do sleep 0.05; done; leoronic_undrain; "
        'touch "$LEDGER.go"; '
        "wait $!; code=$?; cat ../out; leoronic_get_output job; exit $code"
    )
    assert code == 1 and out.split()[1:] == ["laptop", "laptop"], err
    assert "the output is wrong" in err and "leoronic_get_output job" in err


def test_without_retries_nothing_runs_twice_and_the_message_says_so(cluster):
    line = shlex.quote(STARTED + PICKY)
    code, _, err = cluster.sh(f"leoronic_map --retries 0 {line} -- {{1..6}}")
    assert code == 1 and len(cluster.starts()) == 6
    assert "too old. It was not checked on laptop, since it has --retries 0" in err
    failed = [row for row in cluster.laptop.rows() if row["state"] == "failed"]
    assert {row["node"] for row in failed} <= OLD


def test_a_time_out_that_only_other_machines_reach_does_not_count(cluster):
    line = "grep -q ID=old /etc/os-release && sleep 60; echo {}"
    code, out, err = cluster.sh(f"leoronic_map --timeout 1 '{line}' -- {{1..6}}")
    assert (code, out.split()) == (0, list("123456")), err
    assert {row["node"] for row in cluster.laptop.rows()} == {"laptop"}


def test_a_failure_counts_at_once_if_the_callers_machine_is_drained(cluster):
    code, _, err = cluster.sh(
        f"leoronic_drain; leoronic_map {shlex.quote(PICKY)} -- 1; code=$?; "
        "leoronic_undrain; exit $code"
    )
    assert code == 1 and "not checked on laptop, since it could not go there" in err


def test_a_failure_that_the_system_causes_is_checked_and_costs_only_a_message(cluster):
    code, out, err = cluster.sh(f"leoronic_map {shlex.quote(PICKY)} -- {{1..12}}")
    assert (code, out.split()) == (0, [str(n) for n in range(1, 13)]), err
    moved = "succeeded on laptop, so it got no more of the job: too old"
    assert all(message.endswith(moved) for message in messages(err))
    assert cluster.sh("leoronic_map --on old true -- {1..6}")[0] == 0


def test_a_failure_of_the_task_itself_is_confirmed_and_reported_once(cluster):
    line = STARTED + "echo no such sensor >&2; : {}; exit 3"
    code, _, err = cluster.sh(f"leoronic_map --name job '{line}' -- {{1..10}}")
    assert code == 1 and 10 + 3 <= len(cluster.starts()) <= 10 + 4
    reports = [line for line in messages(err) if "no such sensor" in line]
    assert reports[0] == "no such sensor" and len(reports) == 2
    assert reports[1].startswith("leoronic: job[1] and 9 more failed on laptop, old")


@pytest.mark.slow
def test_each_cause_has_a_line_whatever_the_values_are(cluster):
    code, _, err = cluster.sh(
        "leoronic_map --name job --timeout 2 --on laptop "
        "'case {} in *.x) cat {};; slow) sleep 60;; *) exit 9;; esac' "
        "-- a.x 1 b.x 2 slow c.x"
    )
    *causes, last = [line for line in messages(err) if line.startswith("leoronic: ")]
    assert code == 1 and "6 of 6 tasks failed" in last
    assert causes == [
        "leoronic: job[a.x] and 2 more failed on laptop (exit 1): "
        "cat: a.x: No such file or directory",
        "leoronic: job[1] and 1 more failed on laptop (exit 9)",
        "leoronic: job[slow] failed on laptop (exit 143): time-out after 2s. "
        "Allow more with --timeout",
    ]


@pytest.mark.slow
def test_a_job_that_its_machines_cannot_run_fails_with_the_cause(cluster):
    code, _, err = cluster.sh("leoronic_map --on old 'figures {} | wc -l' -- {1..9}")
    assert code == 1 and "old1: it lacks figures; old2: it lacks figures" in err
    assert "9 of 9 tasks failed" in err


@pytest.mark.parametrize(
    "line", ["gzip -c {} >~/gz/{}", 'cp {} "$HOME"/gz', "cp {} ../x{}"]
)
def test_results_outside_the_directory_keep_a_job_from_such_machines(cluster, line):
    code, _, err = cluster.sh(
        f"mkdir -p ~/gz; touch {{1..6}}; leoronic_map '{line}' -- {{1..6}}"
    )
    assert code == 0, err
    assert {row["node"] for row in cluster.laptop.rows()} == {"laptop"}


def test_devices_and_installed_files_are_not_taken_for_results(cluster):
    line = "cat /etc/passwd /proc/version 2>/dev/null | sed /daemon/d >/dev/stdout"
    assert cluster.sh(f"leoronic_run '{line}' >/dev/null") == (0, "", "")


# --- variables ------------------------------------------------------------------------

SHOW = 'echo "$A|$B|$OMP_NUM_THREADS|$HOME|$DISPLAY|$MY_TOKEN|$URL|$LD_X"'
EXPORTS = (
    "export A=$'one\\n \"two\" \\xff' B=b OMP_NUM_THREADS=9 HOME=/home/ann DISPLAY=:9 "
    "MY_TOKEN=hush URL=db://ann:hush@host LD_X=x; "
)


@pytest.mark.parametrize("node", ["laptop", "old1", "old2"])
def test_exported_variables_are_sent_unless_they_are_secret_or_local(cluster, node):
    line = f"leoronic_run --on {node} --env B=given '{SHOW}' | tr '\\377' F"
    is_home = node == "laptop"
    if not is_home:
        assert "add: --env MY_TOKEN --env URL" in cluster.sh(EXPORTS + line)[2]
        line = line.replace("$MY_TOKEN|$URL", "|")
    code, out, _ = cluster.sh(EXPORTS + line)
    staying = ":9|hush|db://ann:hush@host|x" if is_home else "|||"
    home = "/home/ann" if is_home else getattr(cluster, node).top
    assert (code, out) == (0, f'one\n "two" F|given|9|{home}|{staying}\n')


SHELL_OPTIONS = [
    ":",
    "set -a",
    "set -euo posix",
    "trap 'echo pipe' PIPE",
    "trap '' PIPE",
    "IFS=0; set -C",
]


@pytest.mark.parametrize("begin", slow_except(SHELL_OPTIONS, "set -euo posix"))
def test_every_change_of_a_variable_is_seen_whatever_the_shells_options(cluster, begin):
    code, out, err = cluster.sh(
        f"{begin}; before=$(trap -p PIPE); "
        "show() { leoronic_run -n 'echo ${A-none}; f'; }; "
        "f() { :; }; export -f f; show; export A=1; show; show; A=2; show; A=3 show; "
        'f() { echo f; }; unset A; show; [[ $before == "$(trap -p PIPE)" ]]'
    )
    assert (code, out.split()) == (0, "none 1 1 2 3 none f".split()), err


@pytest.mark.slow
def test_a_line_that_recreates_its_venv_works_in_its_workspace(cluster):
    make = "python3 -m venv --without-pip .venv"
    code, out, err = cluster.sh(
        f"{make}; truncate -s 200M .venv/large; "
        f"leoronic_run --on laptop --no-results '{make} && "
        '.venv/bin/python -c "print(1)"\''
    )
    assert (code, out) == (0, "1\n"), err


def test_variables_are_stored_once_and_shown_nowhere(cluster):
    before = set(os.listdir(str(cluster.old1.home / "files")))
    code, out, _ = cluster.sh(
        "export COLOUR=mauve MY_TOKEN=hush; leoronic_map --name job : -- {1..20}; "
        "leoronic_get_queue --json; leoronic_jobs --json; leoronic_why job; "
        "leoronic_top"
    )
    assert code == 0 and "mauve" not in out
    added = set(os.listdir(str(cluster.old1.home / "files"))) - before
    texts = [
        zlib.decompress((cluster.old1.home / "files" / n).read_bytes()) for n in added
    ]
    assert sum(b"mauve" in text for text in texts) == 1
    assert not any(b"hush" in text for text in texts)


def test_resume_compares_only_the_variables_that_the_job_refers_to(cluster):
    line = "leoronic_map --resume 'sh s.sh {}; echo $A' -- 1; "
    _, out, err = cluster.sh(
        f"echo 'echo $B' >s.sh; export A=1 B=2 C=3; {line} C=4 PATH=$PATH:/x; {line}"
        f"A=5; {line} B=6; {line}"
    )
    assert out.split() == ["2", "1", "2", "5", "6", "5"], err


@pytest.mark.slow
def test_a_ghost_is_the_last_resort_for_its_own_tasks_also_after_a_restart(cluster):
    ghost, tools = cluster.old2, cluster.old2.top / "tools"
    tools.mkdir()
    shutil.copy(shutil.which("echo"), str(tools / "own"))
    cluster.laptop.call("leoronic_drain", "old2")
    until("the ghost drains", lambda: len(cluster.laptop.ready()) == 2)
    code, task, err = ghost.sh("PATH=$HOME/tools:$PATH; leoronic_add own hello")
    assert code == 0 and b"leaves out laptop, old1" in err
    ghost.restart()
    assert cluster.laptop.wait(task.decode().strip()) == 0
    assert cluster.laptop.output(task.decode().strip()) == b"hello\n"
