"""`leoronic join` against a real sshd, on a LAN of network namespaces.

Each sshd gives its sessions a HOME of their own, and a PATH with stand-ins for crontab
and systemctl, so nothing of this machine's is read or changed.
"""

import json
import re
import shutil
import subprocess

import pytest

from tests.support.helpers import COOKIE, until
from tests.support.machines.netlab import lab  # noqa: F401
from tests.support.tiers import extra

SSHD = shutil.which("sshd", path="/usr/sbin:/sbin")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not SSHD, reason="needs openssh-server"),
]
STAND_INS = {
    "systemctl": "exit 1",
    "loginctl": "exit 1",
    "crontab": '[ "$1" = - ] && exec cat >~/crontab\n'
    "cat ~/crontab && exit; echo no crontab for >&2; exit 1",
}
SERVER = """
HostKey {keys}/key
AuthorizedKeysFile {keys}/key.pub
PidFile none
StrictModes no
UsePAM no
PermitUserRC no
SetEnv "HOME={home}" "PATH={keys}/bin:/usr/bin:/bin" "LEORONIC_PYTHON={python}"
"""
CLIENT = """
IdentityFile {keys}/key
UserKnownHostsFile /dev/null
StrictHostKeyChecking no
BatchMode yes
LogLevel ERROR
"""
KILL_ONCE = """
import os
def {function}(*arguments, real={function}):
    if os.path.exists({flag!r}):
        os.unlink({flag!r})
        os.kill(os.getpid(), 9)
    return real(*arguments)
"""
INTERACTIVE_HOST = """
RemoteCommand tmux attach
RequestTTY force
StdinNull yes
RemoteForward 22 127.0.0.1:22
ExitOnForwardFailure yes
"""


@pytest.fixture
def network(lab, tmp_path, request):  # noqa: F811
    """Yield a function that joins, a running node, and two machines with only sshd.

    A parameter is a further line for the configuration of each sshd.
    """
    keygen = ["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f"]
    subprocess.run([*keygen, str(tmp_path / "key")], check=True)
    (tmp_path / "bin").mkdir()
    for name, line in STAND_INS.items():
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{line}\n")
        (tmp_path / "bin" / name).chmod(0o755)
    (tmp_path / "client").write_text(CLIENT.format(keys=tmp_path))
    lan = lab(3, is_up=False)
    first, *bare = lan.nodes
    first.start()
    for machine, more in zip(bare, getattr(request, "param", ["", ""])):
        config, python = tmp_path / machine.name, machine.env["LEORONIC_PYTHON"]
        text = SERVER.format(keys=tmp_path, home=machine.top, python=python)
        config.write_text(text + more)
        script = 'mount -t tmpfs none /run && mkdir /run/sshd && exec "$0" -f "$1"'
        unshare = [*machine.prefix, "unshare", "--mount"]
        subprocess.run([*unshare, "sh", "-c", script, SSHD, str(config)], check=True)
        is_open = f": </dev/tcp/{machine.address}/22"
        until("sshd listens", lambda is_open=is_open: first.sh(is_open)[0] == 0)

    def join(*words, verb="join"):
        ssh_options = ["--", "-F", str(tmp_path / "client")]
        code, out, err = first.ask(verb, *words, *ssh_options, timeout=200)
        lines = err.decode().splitlines(keepends=True)
        join.abilities = [line for line in lines if "use your programs" in line]
        return code, out.decode(), "".join(x for x in lines if x not in join.abilities)

    yield join, first, bare
    for machine in bare:
        machine.power_off()


def test_a_comrade_and_a_ghost_join_and_run_tasks(network):
    join, first, (second, third) = network
    host = "root@" + second.address
    assert join(host)[:2] == (0, f"{host}: joined as a comrade\n")
    code, out, err = join("--ghost", "--install", third.address)
    assert (code, err) == (0, "") and "joined as a ghost, and starts at boot" in out
    roles = [row["role"] for row in first.members().values()]
    assert roles == ["comrade", "comrade", "ghost"]
    for machine in (second, third):
        printed = first.run("pwd", "worker:is " + machine.address)
        assert printed == bytes(machine.top / "leoronic-work") + b"\n"
        cookie = machine.top / "leoronic/.leoronic_cookie"
        assert (cookie.read_text(), cookie.stat().st_mode & 0o777) == (COOKIE, 0o600)
    line = (third.top / "crontab").read_text()
    assert "--ghost" in line and first.address in line
    assert not (second.top / "crontab").exists()
    ability = r"leoronic: old3: \d+ cores? at [\d.]+% of this machine's speed; can use"
    assert re.match(ability, *join.abilities)

    assert join(host)[:2] == (0, f"{host}: has joined already\n")
    first.call("leoronic_stop", second.address)
    until("it has stopped", lambda: not (second.home / "control").exists())
    until("it is lost", lambda: second.address not in first.ready())
    assert join(host)[:2] == (0, f"{host}: joined as a comrade\n")


def test_leave_takes_over_and_removes_all_but_the_users_files(network):
    join, first, (second, third) = network
    assert (
        join("--install", second.address)[0] == join("--ghost", third.address)[0] == 0
    )
    line = "echo mine >kept; seq 100000"
    task = first.add(line, "worker:is " + second.address)
    first.call("leoronic_wait", task)
    (second.top / "leoronic/notes.txt").write_text("mine")

    code, _, err = join(first.address, verb="leave")
    assert code == 1 and "has not left" in err
    assert first.ask("leave", "--forget", second.address)[0] == 1  # It is running.
    there = 'HOME=$1; cd ~/leoronic-work; bash ~/leoronic/leoronic "${@:2}"'
    at_second = [*second.prefix, "bash", "-c", there, "bash", str(second.top)]
    later = ["add", "--name", "own", "--at", "23:59", "--if", "worker:tag no", "true"]
    subprocess.run([*at_second, *later], check=True, env=second.env)
    code, _, err = join(second.address, verb="leave")
    assert code == 1 and "of its own user" in err
    first.call("leoronic_cancel", "own")

    first.call("leoronic_stop", second.address)
    until("it is lost", lambda: second.address not in first.ready())
    code, out, err = join(second.address, third.address, verb="leave")
    assert (code, out.count("has left")) == (0, 2), err
    assert f"your files stay in {second.top}/leoronic-work" in err
    assert first.ask("get_output", task)[1].endswith(b"99999\n100000\n")
    assert (second.top / "leoronic-work/kept").read_text() == "mine\n"
    assert [path.name for path in (second.top / "leoronic").iterdir()] == ["notes.txt"]
    assert not (
        (second.top / ".leoronic").exists() or (third.top / "leoronic").exists()
    )
    assert (second.top / "crontab").read_text() == ""
    assert list(first.members()) == [first.address]
    first.stop()
    first.start()
    assert first.ask("doctor")[0] == 0


def kill_at(first, module, function):
    """Have the next process that calls a function of join or leave die there."""
    flag = first.top / f"kill at {function}"
    flag.touch()
    code = KILL_ONCE.format(function=function, flag=str(flag))
    first.change_program("commands/setup/" + module, code)
    return flag


@pytest.mark.parametrize(
    "module, function",
    [
        ("leave", "_forget"),
        extra("leave_remote", "_remove_starters"),
        extra("leave_remote", "_remove_tree"),
        extra("leave_remote", "_what_stays"),
    ],
)
def test_an_interrupted_leave_loses_nothing_and_leaves_no_twin(
    network, module, function
):
    join, first, (second, _) = network
    flag = kill_at(first, module, function)
    assert join(second.address)[0] == 0
    task = first.add("seq 100000", "worker:is " + second.address)
    first.call("leoronic_wait", task)
    assert join(second.address, verb="leave")[0] != 0 and not flag.exists()
    if second.home.joinpath("control").exists():
        assert "undrain " + second.address in join(second.address)[2]
    else:
        second.lan.move(second, 102)
        assert join(second.address)[0] == 0
    assert list(first.members()) == [first.address, second.address]
    assert first.ask("doctor")[0] == 0
    assert first.output(task).endswith(b"99999\n100000\n")


@pytest.mark.extra
@pytest.mark.parametrize("role", [[], ["--ghost"]], ids=["comrade", "ghost"])
def test_leave_can_be_repeated_until_nothing_is_left(network, role):
    join, first, (second, third) = network
    kill_at(first, "leave", "_forget")
    kill_at(first, "leave_remote", "_remove_tree")
    kill_at(first, "program_removal", "_is_ours")
    assert join(*role, second.address)[0] == 0
    codes = [join(second.address, verb="leave")[0] for _ in range(4)]
    assert all(codes[:3]) and codes[3] == 0
    assert not any((second.top / name).exists() for name in ("leoronic", ".leoronic"))
    assert join(third.address)[0] == 0
    assert list(first.members()) == [first.address, third.address]
    assert first.ask("doctor")[0] == 0


@pytest.mark.extra
def test_doctor_does_not_miss_the_address_that_a_machine_had_at_the_join(network):
    join, first, (second, _) = network
    assert join(second.address)[0] == 0
    first.kill9()
    until("it is missed", lambda: b"not running there" in second.ask("doctor")[1])
    first.lan.move(first, 101)
    first.start()
    until("it is back", lambda: first.address in second.ready())
    assert b"all is well" in second.ask("doctor")[1]


@pytest.mark.parametrize("at_ghost", [False, extra(True)])
def test_fix_without_a_host_finds_the_machines_that_need_it(network, at_ghost):
    join, first, (second, third) = network
    first.change_program("node/view/abilities", "first_obstacle = lambda _: NO_DEVICE")
    assert join(second.address)[0] == 0
    code, _, err = join("--fix")
    assert code == 1 and err.count("[y/N]") == 1
    assert "modprobe fuse" in err and f"Run that on root@{second.address}?" in err
    if at_ghost:
        assert join("--ghost", third.address)[0] == 0
        found = third.sh("leoronic__ask identity --viewless")[1]
        assert json.loads(found) == ["root@" + second.address]
        assert third.call("leoronic_doctor").count("join --fix") == 1


@pytest.mark.extra
def test_a_machine_works_on_if_leave_ends_after_it_has_taken_over(network):
    join, first, (second, _) = network
    assert join(second.address)[0] == 0
    first.change_program("commands/setup/leave", "del GO")
    assert "GO" in join(second.address, verb="leave")[2]
    until("it takes tasks", lambda: second.address in first.ready())


def test_leave_removes_nothing_through_a_linked_folder(network, tmp_path):
    join, _, (second, _) = network
    assert join(second.address)[0] == 0
    shared = tmp_path / "server"
    shutil.copytree(str(second.top / "leoronic"), str(shared))
    (second.top / "leoronic").rename(second.top / "former")
    (second.top / "leoronic").symlink_to(shared)
    code, _, err = join(second.address, verb="leave")
    assert code == 0 and "links to a folder" in err, err
    assert (shared / "comrade.py").exists() and (shared / ".leoronic_cookie").exists()
    assert not (second.top / ".leoronic").exists()


def test_leave_keeps_a_chosen_state_directory_that_has_other_files(network):
    join, _, (second, third) = network
    for machine in second, third:
        (machine.top / ".bashrc").write_text("export LEORONIC_HOME=~/data")
    assert join(second.address, third.address)[0] == 0
    (second.top / "data/thesis.txt").write_text("mine")
    code, _, err = join(second.address, third.address, verb="leave")
    assert code == 0 and "thesis.txt may be yours" in err, err
    assert (second.top / "data/thesis.txt").read_text() == "mine"
    assert not (third.top / "data").exists(), err


def test_cron_stands_in_for_linger_until_the_user_agrees_to_the_fix(network, tmp_path):
    join, first, (second, _) = network
    loginctl = """case $1 in
        enable-linger) touch ~/linger ;;
        show-user) [ -e ~/linger ] && echo Linger=yes ;;
        *) exit 1 ;;
    esac"""
    for name, text in ("systemctl", "exit 0"), ("loginctl", loginctl):
        (tmp_path / "bin" / name).write_text(f"#!/bin/sh\n{text}\n")
    code, out, err = join("--fix", "--install", second.address)
    assert (
        code == 1 and "loginctl enable-linger root" in err and "starts at boot" in out
    )
    assert not (second.top / "linger").exists()
    assert "@reboot" in (second.top / "crontab").read_text()
    words = f"--fix --install {second.address} -- -F '{tmp_path}/client'"
    code, _, err = first.sh(f"echo y | leoronic_join {words}", timeout=200)
    assert code == 0 and (second.top / "linger").exists(), err
    assert (second.top / ".config/systemd/user/leoronic.service").exists()
    assert (second.top / "crontab").read_text() == ""


def settings_at(first, machine):
    """Return a node's CORES and RESOURCES."""
    code, out, err = first.ask("config", "--json", "--node", machine.address)
    assert code == 0, err
    values = {row["name"]: row["value"] for row in json.loads(out)}
    return values["LEORONIC_CORES"], values["LEORONIC_RESOURCES"]


def follow(first, advice):
    """Run the command at the end of a one-line message."""
    assert advice.count("\n") == 1
    code, _, err = first.sh(advice.rpartition(": ")[2], timeout=200)
    assert code == 0 and b"reboots" not in err, err


@pytest.mark.parametrize("role", [[], extra(["--ghost"])], ids=["comrade", "ghost"])
def test_settings_last_and_the_advice_brings_a_machine_back(network, role):
    join, first, (second, _) = network
    host, resources = second.address, "gpu=2 scanner=1"
    code, _, err = join("--set", "ADDRESS=" + first.address, host)
    assert code == 1 and "lacks the address" in err
    assert not (second.top / "leoronic").exists()
    settings = ["--set", "LEORONIC_CORES=3", "--set", "RESOURCES=" + resources]
    code, _, advice = join(*role, *settings, host)
    assert code == 0 and " ".join(["join --install", *role, host]) in advice
    assert settings_at(first, second) == ("3", resources)
    assert join(*settings, host) == (0, f"{host}: has joined already\n", advice)
    follow(first, advice)
    installed = (second.top / "crontab").read_text()

    code, out, err = join(*role, "--set", "CORES=5", host)
    assert (code, out) == (1, "") and "was not changed" in err
    assert (second.top / "crontab").read_text() == installed
    follow(first, err)
    code, _, err = join(*role, "--set", "CORES=5", host)
    assert (code, err) == (0, "")
    assert settings_at(first, second) == ("5", resources)
    assert "CORES='5'" in (second.top / "crontab").read_text()

    first.call("leoronic_stop", host)
    second.power_off()
    until("it is lost", lambda: host not in first.ready())
    cron = [*second.prefix, "env", "-i", f"HOME={second.top}", "setsid", "--fork"]
    subprocess.run([*cron, "sh", "-c", installed.partition(" ")[2]], check=True)
    until("it is back", lambda: host in first.ready())
    assert settings_at(first, second) == ("3", resources)
    assert first.members()[host]["role"] == ("ghost" if role else "comrade")


@pytest.mark.parametrize(
    "network", [["MaxSessions 1", "ForceCommand timeout 1 cat >~/got"]], indirect=True
)
def test_unusual_login_settings_do_not_matter_or_are_reported(network, tmp_path):
    join, first, (second, third) = network
    with (tmp_path / "client").open("a") as client:
        client.write(INTERACTIVE_HOST)
    (second.top / ".bashrc").write_text("read x; export BASH_ENV=~/noise; . ~/noise")
    (second.top / "noise").write_text("printf hello; trap 'echo ~; exit 3' EXIT")
    code, out, err = join(second.address, third.address)
    assert (code, out) == (1, f"{second.address}: joined as a comrade\n")
    assert f"{third.address} has not joined: the login works, but commands" in err
    assert (third.top / "got").read_bytes().replace(b"exit", b"").strip() == b""


def test_obstacles_are_named_and_do_not_hold_up_other_machines(network):
    join, first, (second, third) = network
    assert join()[0] == join("--now", second.address)[0] == 2
    code, out, err = join("--fix")
    assert (code, out) == (0, "") and "needs a fix" in err
    folder = second.top / "leoronic"
    folder.mkdir()
    (folder / "thesis.txt").write_text("mine")
    code, _, err = join(second.address)
    assert code == 1 and "is not Leoronic" in err
    (folder / ".leoronic_cookie").write_text("the cookie of another cluster")

    code, out, err = join(first.address, second.address, third.address)
    assert (code, out) == (1, f"{third.address}: joined as a comrade\n")
    assert f"{first.address} has not joined: ssh failed" in err
    assert "another cluster's cookie" in err
    assert len(list(folder.iterdir())) == 2
