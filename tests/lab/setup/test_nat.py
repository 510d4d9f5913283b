"""A laptop behind NAT, as in WSL2 or a virtual machine: nobody can dial it."""

import hashlib
import json
import os
import shutil

import pytest

from tests.support.helpers import until
from tests.support.machines import bare_lan, netlab
from tests.support.machines.new_lan import equip_laptop, install, new_lan
from tests.support.versions.releases import V1_6, checkout

pytestmark = pytest.mark.timeout(1800)  # with debootstrap
only_old2 = pytest.mark.parametrize("lan", [1], ids=["old2"], indirect=True)
COUNTER = """table ip dials { chain out {
    type filter hook output priority 0; tcp dport 7117 tcp flags syn counter; }; }"""
FIREWALL = """table ip wall { chain in {
    type filter hook input priority 0; tcp dport 7117 drop; }; }"""


@pytest.fixture
def lan(tmp_path, request):
    """The laptop old1 is behind NAT, and has typed the README's first two lines."""
    with new_lan(tmp_path, getattr(request, "param", 2)) as lan:
        lan.hide(lan.first)
        type_(lan.first, "leoronic --background")
        yield lan


def attempt(machine, line):
    """Type a line in a machine's home; return the exit code and all that is printed."""
    script = f"exec 2>&1; source ~/leoronic/leoronic_utilities; {line}"
    code, out, _ = machine.sh(script, 600, cwd=machine.user_home)
    return code, out.decode()


def type_(machine, line):
    code, said = attempt(machine, line)
    assert code == 0, f"{line}\n{said}"
    return said


def nft(machine, rules):
    return netlab.run("ip", "netns", "exec", machine.space, "nft", rules)


def await_nodes(machine, count):
    def states():
        rows = json.loads(type_(machine, "leoronic nodes --json 2>/dev/null"))
        return [row["state"] for row in rows]

    until(f"{count} nodes are ready", lambda: states().count("ready") == count, 200)


def assert_well(*machines):
    for machine in machines:
        until("all is well", lambda m=machine: attempt(m, "leoronic doctor")[0] == 0)


def stop(machine):
    type_(machine, "leoronic stop")
    locks = "for lock in ~/.leoronic/*/lock; do flock $lock true; done"
    type_(machine, locks)


def boot(machine, *words):
    """Start a joined machine's node, with nothing that names the laptop."""
    type_(machine, " ".join(["cd leoronic-work;", *words, "leoronic --background"]))


def assert_works(laptop, worker, megabytes=3):
    """The worker gets an input and the laptop's own program, and returns a file."""
    data, name = os.urandom(megabytes << 20), os.urandom(4).hex()
    folder = laptop.folder(name)
    (folder / "in").write_bytes(data)
    laptop.own(folder)
    line = "figures in >out; sha256sum <in; hostname"
    said = type_(laptop, f"cd {name}; leoronic run --on {worker.name} '{line}'")
    assert f"{hashlib.sha256(data).hexdigest()}  -\n{worker.name}\n" in said
    assert (folder / "out").read_bytes() == data


@pytest.mark.ci
@only_old2
def test_a_laptop_joins_a_machine_and_finds_it_again_after_restarts(lan):
    laptop, old2 = lan.all[:2]
    code, said = attempt(laptop, "leoronic join --ghost ann@old2")
    assert code == 1 and "as a comrade first" in said
    assert not [*old2.user_home.glob("*leoronic*")]

    type_(laptop, "leoronic join ann@old2")
    laptop.power_off()
    lan.hide(laptop, "172.20.5.7")
    type_(laptop, "LEORONIC_COPY_LIMIT=1M leoronic --background")
    await_nodes(laptop, 2)
    stop(old2)
    boot(old2, "LEORONIC_PEERS=10.0.2.15")
    await_nodes(laptop, 2)
    assert_works(laptop, old2)
    assert_well(laptop, old2)

    type_(laptop, "leoronic leave ann@old2")
    assert not [*old2.user_home.glob("*leoronic*")]
    assert_well(laptop)


def test_two_machines_work_move_are_updated_and_leave(lan):
    laptop, old2, old3 = lan.all[:3]
    type_(laptop, "leoronic join ann@old2 ann@old3")
    assert_works(laptop, old3, megabytes=200)
    assert type_(laptop, "leoronic update").count(": updated") == 3
    assert_well(laptop, old2, old3)

    stop(laptop)
    assert "behind NAT" in attempt(old2, "leoronic doctor")[1]
    stop(old2)
    former = old2.address
    lan.move(old2, 102)
    boot(old2)
    type_(laptop, "leoronic --background")
    await_nodes(laptop, 3)
    assert_works(laptop, old2)
    assert_well(laptop, old2, old3)

    type_(laptop, f"sed -i s/{former}/{old2.address}/ .ssh/config")
    type_(laptop, "leoronic stop old2")
    await_nodes(laptop, 2)
    type_(laptop, "leoronic join ann@old2")
    type_(laptop, "leoronic leave ann@old2 ann@old3")
    nft(laptop, COUNTER)
    stop(laptop)
    type_(laptop, "leoronic --background")
    assert_well(laptop)
    assert "packets 0 " in nft(laptop, "list table ip dials")


def test_a_ghost_works_through_a_comrade_on_its_network(lan):
    laptop, old2, old3 = lan.all[:3]
    type_(laptop, "leoronic join ann@old2 && leoronic join --ghost ann@old3")
    assert_works(laptop, old3, megabytes=20)
    assert type_(laptop, "leoronic update").count(": updated") == 3
    assert_well(laptop, old2, old3)
    type_(laptop, "leoronic leave ann@old3 ann@old2")


def test_a_machine_is_found_after_it_has_ceased_to_be_a_member(lan):
    laptop, old2, old3 = lan.all[:3]
    stop(laptop)
    type_(laptop, "echo MISSING_S = 2.0 >>leoronic/cluster/replication/membership.py")
    type_(laptop, "leoronic --background; leoronic join ann@old2 ann@old3")
    stop(old2)

    def has_expired():
        type_(laptop, "leoronic pause; leoronic resume")  # Any news makes it look.
        return "old2" not in type_(laptop, "leoronic nodes")

    until("it is no longer listed", has_expired)
    stop(old3)
    stop(laptop)
    type_(laptop, "leoronic --background")
    boot(old2)
    await_nodes(laptop, 2)


@only_old2
def test_a_firewall_is_named_and_a_tunnel_for_ssh_does_no_harm(lan):
    laptop, old2 = lan.all[:2]
    nft(old2, FIREWALL)
    for _ in "installs", "finds it running":
        code, said = attempt(laptop, "leoronic join ann@old2")
        assert code == 1 and f"this one cannot reach {old2.address}. Open port" in said
    nft(old2, "delete table ip wall")
    # sshd then sees 127.0.0.1 at both ends, and the host's name is no address.
    tunnel = "-o 'ProxyCommand ssh -W 127.0.0.1:22 old2' -o HostName=localhost"
    assert "joined already" in type_(laptop, f"leoronic join ann@tunnel -- {tunnel}")
    assert_well(laptop, old2)


@only_old2
def test_a_running_release_is_updated_first(lan):
    laptop, old2 = lan.all[:2]
    stop(laptop)
    shutil.copytree(str(checkout(V1_6.commit)), str(laptop.user_home / "old"))
    laptop.own(laptop.user_home)
    type_(laptop, "rm -r .leoronic; cp -p leoronic/.leoronic_cookie old")
    type_(laptop, "bash old/leoronic --background")
    code, said = attempt(laptop, "leoronic join ann@old2")
    assert code == 1 and "the cluster runs 1.6" in said and "firewall" not in said
    type_(laptop, "leoronic update && leoronic join ann@old2")
    assert_works(laptop, old2)


@pytest.mark.parametrize("address", ["10.0.2.15", "172.20.5.7"])
@only_old2
def test_two_laptops_share_a_machine(lan, tmp_path, address):
    laptop, old2 = lan.all[:2]
    second = lan.machine()
    install(lan, second, bare_lan.HOST)
    shutil.copy(
        str(laptop.user_home / "leoronic/.leoronic_cookie"), str(second.program)
    )
    equip_laptop(second, [old2], tmp_path)
    lan.hide(second, address)
    type_(laptop, "leoronic join ann@old2")
    type_(second, "leoronic --background; leoronic join ann@old2")
    await_nodes(laptop, 3)
    assert_works(second, laptop)
    assert_well(laptop, second, old2)
