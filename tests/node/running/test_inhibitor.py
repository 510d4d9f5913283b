"""Keeping a machine awake, with a stand-in for systemd-inhibit."""

import os

import pytest

from node.loop import Loop, clock
from node.running.inhibitor import POLKIT_FOLDERS, Inhibitor
from node.software.system import user_name
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import is_alive, until

SCRIPT = """#!/bin/sh
echo $$ >>"$0.calls"
fail() { echo "$1" >&2; exit 1; }
for word; do
    . "$0.policy"
    case $word in --what=*) what=${word#*=} ;; --*) ;; *) break ;; esac
    shift
done
echo $$ $what >>"$0.locks"
"$@"
"""
DENY = "fail 'Failed to inhibit: Access denied'\n"
REMOTE = '[ "$word" != --what=sleep:idle ] || ' + DENY
OLD = '[ "$word" != --no-ask-password ] || fail "unrecognized option $word"\n'
NO_BUS = "fail 'Failed to connect to bus: Permission denied'"


class StandIn:
    def __init__(self, folder):
        self.program = folder / "systemd-inhibit"
        self.program.write_text(SCRIPT)
        self.program.chmod(0o755)
        files = [self.program.with_suffix(s) for s in (".policy", ".calls", ".locks")]
        self.policy, self._calls, self._locks = files
        for file in files:
            file.touch()

    def pids(self):
        return self._calls.read_text().split()

    def is_reaped(self):
        return not any(os.path.exists("/proc/" + pid) for pid in self.pids())

    def held(self):
        locks = map(str.split, self._locks.read_text().splitlines())
        return [what for pid, what in locks if is_alive(int(pid))]


@pytest.fixture
def systemd(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    return StandIn(tmp_path)


@pytest.mark.parametrize(
    "policy, calls, held, is_refused",
    [
        ("", 1, ["sleep:idle"], False),
        (OLD, 2, ["sleep:idle"], False),
        (OLD + REMOTE, 3, ["idle"], True),
        (DENY, 2, [], True),
        (NO_BUS, 1, [], False),
        (None, 0, [], False),
    ],
    ids=["allowed", "old", "old and remote", "denied", "no bus", "not installed"],
)
def test_it_takes_the_best_lock_allowed_and_leaves_nothing_behind(
    systemd, monkeypatch, policy, calls, held, is_refused
):
    monkeypatch.setattr("node.running.inhibitor.CLOSE_S", 3600)
    monkeypatch.setattr("node.running.inhibitor.RETRY_S", 3600)
    systemd.policy.write_text(policy or "")
    if policy is None:
        systemd.program.unlink()
        monkeypatch.setenv("PATH", str(systemd.program.parent))
    loop = Loop(lambda: inhibitor.want(True), pytest.fail)
    inhibitor = Inhibitor(loop)

    def has_settled():
        loop.turn(clock())
        is_done = systemd.held() == held if held else systemd.is_reaped()
        return len(systemd.pids()) == calls and is_done

    until("it has an answer", has_settled)
    for _ in range(20):
        loop.turn(clock())
    inhibitor.close()
    assert (len(systemd.pids()), inhibitor.is_refused) == (calls, is_refused)
    assert systemd.is_reaped()
    folder = str(systemd.program.parent)
    monkeypatch.setattr("node.running.inhibitor.POLKIT_FOLDERS", ["/none", folder])
    assert inhibitor.refusing_polkit() == folder * is_refused


@pytest.mark.slow
def test_real_nodes_hold_the_lock_for_tasks_and_doctor_notes_a_refusal(systemd):
    with GhostCluster(1, 1) as cluster:
        (node,), (ghost,) = cluster.nodes, cluster.ghosts
        assert not systemd.pids()
        here = "worker:is " + node.address
        node.add(cluster.ledger.task("long", gated=True), here)
        until("it is held", lambda: systemd.held() == ["sleep:idle"])
        node.run("true", here)
        cluster.ledger.open_gate()
        until("it is released after the last task", systemd.is_reaped)
        assert len(systemd.pids()) == 1

        systemd.policy.write_text(REMOTE)
        node.add("sleep 1000", "worker:tag spooky")
        until("it falls back", lambda: systemd.held() == ["idle"])
        has_polkit = any(map(os.path.isdir, POLKIT_FOLDERS))  # or no advice would work
        for asked in (node, ghost):
            code, out, _ = node.ask("doctor", env={"LEORONIC_HOME": str(asked.home)})
            assert code == 0 and out.count(b" may sleep ") == has_polkit
            assert (f"{ghost.address} may sleep ".encode() in out) == has_polkit

        assert node.ask("pause", ghost.address)[0] == 0
        until("a pause releases it", systemd.is_reaped)
        systemd.policy.write_text("")
        assert node.ask("resume", ghost.address)[0] == 0
        until("the note is gone", lambda: b"may sleep" not in node.ask("doctor")[1])
        assert systemd.held() == ["sleep:idle"]

        ghost.kill9()
        until("it ends with its node", lambda: not systemd.held())
        advice = f"join --ghost {user_name()}@{ghost.address}  # with --install"
        until("doctor advises", lambda: advice in node.ask("doctor")[1].decode())
