"""Made-up secrets stay on the caller's machine, and lines still have the local result.

A line that reads a secret prints only its checksum, so the output does not have it.
"""

import os
import shlex

import pytest

from tests.support import requires
from tests.support.helpers import until
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.machines.slurmlab import PATIENCE_S, Borrowing, SlurmLab
from tests.support.samples import secrets
from tests.support.samples.secrets import made_up

pytestmark = pytest.mark.timeout(1200)  # with debootstrap

WORKERS = {
    "view": Setup(),
    "plain": Setup(has_views=False),
    "ghost": Setup(is_ghost=True),
}
PLANT = """
umask 022
put() { mkdir -p "$(dirname "$2")"; echo "$SECRET $2" >"$2"; chmod "$1" "$2"; }
for name in work/.env work/sub/diary .ssh/key .fly/config.yml tools/settings; do
    put 600 $name
done
for name in work/.npmrc dotfiles/netrc dotfiles/kube/config .my.cnf \\
    .config/pip/pip.conf .cache/huggingface/stored_tokens; do
    put 644 $name
done
mkdir .fly/bin
ln -s dotfiles/netrc .netrc; ln -s dotfiles/kube .kube; ln -s ../.ssh/key work/key
echo open >work/sub/open
git -C work init -q
"""
INSIDE = ".env .npmrc key sub/diary".split()
IN_HOME = """.netrc .kube/config dotfiles/netrc .fly/config.yml tools/settings .my.cnf
    .config/pip/pip.conf .cache/huggingface/stored_tokens .ssh/key""".split()
LISTING = "LC_ALL=C ls -A . sub"
SHELL = "umask 022; export LC_ALL=C LEORONIC_PROGRAMS=any PATH=$PATH:~/.fly/bin\n"


def reading(path):
    """Return a line that is sent the directory, and reads a file without naming it."""
    spelled = "".join(f"\\{byte:03o}" for byte in path.encode())
    return f"""ls >/dev/null; name=$(printf '{spelled}'); cksum <"$name" """


def files_with(text, lan, machines):
    """Return the files with a text in it, wherever these machines' users can write."""
    tops = [machine.top for machine in machines]
    tops += [
        lan.scratch / m.name / name for m in machines for name in ("tmp", "var/tmp")
    ]
    return secrets.files_with(text, tops)


def assert_kept(lan, caller):
    others = [machine for machine in lan.all if machine is not caller]
    assert files_with(caller.secret, lan, others) == []
    own = files_with(caller.secret, lan, [caller])
    assert caller.user_home / "work/.env" in own
    stored = {path.parent for path in own if caller.home in path.parents}
    assert stored <= {caller.home / "variables"}


def let_work(lan, only):
    """Drain all machines but one."""
    for machine in lan.all:
        if machine is not only and machine.address in lan.first.ready():
            machine.call("leoronic_drain")
    if only.address not in lan.first.ready():
        only.call("leoronic_undrain")
    until(
        "only it is ready",
        lambda: all(node.ready() == [only.address] for node in lan.nodes),
    )


def in_project(caller, script):
    return caller.check(SHELL + script, caller.user_home / "work")


@pytest.fixture(scope="class")
def lan():
    requires.programs("git")
    others = *WORKERS.values(), CALLER._replace(has_views=False)
    with bare_lan(*others, rate="") as started:
        for caller in started.callers:
            caller.secret = made_up()
            caller.check(
                f"SECRET={caller.secret}; chmod 700 .{PLANT}", caller.user_home
            )
        yield started


@pytest.fixture(params=WORKERS)
def worker(lan, request):
    """The only machine that takes tasks."""
    (machine,) = (each for each in lan.workers if each.setup == WORKERS[request.param])
    let_work(lan, machine)
    return machine


def check_reading(lan, caller, paths):
    """Have the worker try to read some files, and then let the caller do it."""
    lines = list(map(reading, paths))
    tasks = [
        in_project(caller, f"leoronic_add {shlex.quote(line)}").strip()
        for line in lines
    ]
    for path, task in zip(paths, tasks):
        until(
            f"{path} is refused",
            lambda task=task: "which is private" in caller.call("leoronic_why", task),
            120,
        )
    let_work(lan, caller)
    for line, task in zip(lines, tasks):
        caller.call("leoronic_wait", task)
        assert caller.output(task).decode() == in_project(caller, line)
    assert_kept(lan, caller)


@pytest.mark.ci
class TestOwnMachines:
    def test_a_listing_is_whole_and_removes_nothing(self, lan, worker):
        lines = [LISTING, *["git status --short"] * worker.setup.has_views, LISTING]
        local = [in_project(lan.first, line) for line in lines]
        for line, expected in zip(lines, local):
            assert ".env" in expected
            assert in_project(lan.first, f"leoronic_run --mirror '{line}'") == expected
        assert_kept(lan, lan.first)

    def test_a_task_that_reads_a_secret_runs_at_home(self, lan, worker):
        outside = [f"/home/ann/{name}" for name in IN_HOME if worker.setup.has_views]
        check_reading(lan, lan.first, INSIDE + outside)

    def test_a_caller_without_views_runs_it_too(self, lan):
        caller = lan.callers[1]
        let_work(lan, lan.workers[0])
        check_reading(lan, caller, INSIDE)
        once = f"leoronic_run --retries 0 {shlex.quote(reading('.env'))}"
        assert in_project(caller, once) == in_project(caller, "cksum <.env")

    def test_secret_variables_stay_and_others_go(self, lan, worker):
        secret, commit = lan.first.secret, os.urandom(20).hex()
        script = f"""export BW_SESSION={secret} DBPASS={secret} COMMIT={commit}
            export AUTHORIZATION='Bearer {secret}' HEADER='Basic {secret}'
            export URL=https://{secret}@host.invalid
            export PEM='-----BEGIN PRIVATE KEY----- {secret}'
            leoronic_run env"""
        printed = in_project(lan.first, script)
        assert commit in printed and secret not in printed
        assert_kept(lan, lan.first)

    def test_a_sent_credential_is_served_and_the_search_finds_it(self, lan):
        worker, text = lan.workers[0], made_up()
        let_work(lan, worker)
        make = f"yes {text} | head -99 >~/.ssh/named; chmod 600 ~/.ssh/named"
        run = "leoronic_run --send ~/.ssh/named 'wc -l <~/.ssh/named'"
        assert in_project(lan.first, f"{make}; {run}") == "99\n"
        assert files_with(text, lan, [worker])
        assert_kept(lan, lan.first)


def test_a_pilot_lists_a_secret_and_never_has_it():
    requires.programs("git")
    with SlurmLab() as slurm, slurm.comrade() as home:
        secret, work = made_up(), home.directory / "work"
        assert home.sh(f"set -e; SECRET={secret}{PLANT}")[0] == 0
        home.call("leoronic_drain")  # Only a pilot can start the tasks.
        lines = [LISTING, *map(reading, INSIDE)]
        adds = (f"{SHELL} leoronic_add {shlex.quote(line)}" for line in lines)
        tasks = [home.sh(add, cwd=work)[1].decode().strip() for add in adds]
        with Borrowing(home, "-c", "2"):
            home.call("leoronic_wait", tasks[0], timeout=PATIENCE_S)
            until(
                "the other runs are void",
                lambda: all(
                    "was void" in home.call("leoronic_why", t) for t in tasks[1:]
                ),
                PATIENCE_S,
            )
            home.call("leoronic_undrain")
            home.call("leoronic_wait", *tasks, timeout=PATIENCE_S)
            search = f"grep -rsl {secret} /home /tmp /var/tmp || :"
            assert [slurm.on(node, search) for node in ("n1", "n2")] == ["", ""]
        for line, task in zip(lines, tasks):
            assert home.output(task) == home.sh(line, cwd=work)[1] != b""
        slurm.await_clean()
