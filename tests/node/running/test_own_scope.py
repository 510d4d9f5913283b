"""Leaving a terminal's cgroup, with stand-ins. test_systemd.py has the real one."""

import os

import pytest

from node.kernel import resources
from node.running import own_scope

USER = "/user.slice/user-1000.slice"
APPS = USER + "/user@1000.service/app.slice"
TERMINAL = APPS + "/app-org.gnome.Terminal.slice/vte-spawn-1.scope"
MOVES = 'echo "0::/moved" >"$D/self"'


@pytest.fixture
def leave(tmp_path, monkeypatch):
    """Return a function that tries to leave a cgroup, and returns busctl's calls."""
    leader = f"/proc/{os.getsid(0)}/cgroup"
    names = {"/proc/self/cgroup": "self", leader: "leader"}
    names.update({"/proc/self/stat": "stat", "/proc/1/comm": "init"})
    read = resources.read_kernel_file
    monkeypatch.setattr(
        own_scope, "read_kernel_file", lambda path: read(str(tmp_path / names[path]))
    )
    monkeypatch.setattr(resources, "CGROUPS", str(tmp_path))
    monkeypatch.setattr(own_scope, "WAIT_S", 60)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("D", str(tmp_path))

    def leave(group=TERMINAL, busctl=MOVES, shell="", tty=34816, init="systemd"):
        files = {"self": "0::" + group, "leader": "0::" + (shell or group)}
        files.update(stat=f"7 (a) b) S 1 7 7 {tty} 7", init=init)
        if busctl:
            files["busctl"] = '#!/bin/sh\necho "$*" >>"$D/calls"\n' + busctl
        for name, text in files.items():
            (tmp_path / name).write_text(text + "\n")
            (tmp_path / name).chmod(0o755)
        (tmp_path / "calls").touch()
        own_scope.leave_terminal()
        return (tmp_path / "calls").read_text().splitlines()

    return leave


@pytest.mark.parametrize(
    "group, slice_name",
    [
        (TERMINAL, "app-org.gnome.Terminal.slice"),
        (APPS + "/app-org.kde.konsole-5.scope/tab(6).scope", "app.slice"),
        (APPS + "/app-foot@1.service", "app.slice"),
    ],
)
def test_it_asks_for_a_scope_beside_the_terminals(leave, group, slice_name):
    (call,) = leave(group)
    assert f" PIDs au 1 {os.getpid()} Slice s {slice_name} " in call
    assert " OOMPolicy s continue " in call


@pytest.mark.parametrize(
    "case",
    [
        pytest.param({"group": USER + "/session-3.scope"}, id="ssh"),
        pytest.param({"group": "/system.slice/cron.service"}, id="cron"),
        pytest.param({"group": APPS + "/mine.service", "tty": 0}, id="service"),
        pytest.param({"group": APPS + "/run-1.scope", "shell": TERMINAL}, id="chosen"),
        pytest.param({"init": "bwrap"}, id="sandbox"),
        pytest.param({"busctl": ""}, id="no-busctl"),
    ],
)
def test_it_stays_in_any_other_place(leave, case):
    assert leave(**case) == []


@pytest.mark.parametrize("limit, calls", [("max", 1), ("1000000", 0)])
def test_it_does_not_escape_a_limit(leave, tmp_path, limit, calls):
    group = tmp_path / TERMINAL[1:]
    group.mkdir(parents=True)
    (group / "memory.high").write_text(limit)
    (group.parent / "memory.max").write_text("9000000")  # The slice stays the same.
    assert len(leave()) == calls


def test_it_waits_until_systemd_has_moved_it(leave, tmp_path):
    leave(busctl=f"(/bin/sleep 0.1; {MOVES}; ) &")
    assert TERMINAL not in (tmp_path / "self").read_text()


def test_an_older_systemd_is_asked_without_the_property_that_it_refuses(leave):
    calls = leave(busctl='case "$*" in *OOMPolicy*) exit 1; esac; ' + MOVES)
    assert ["OOMPolicy" in call for call in calls] == [True, False]


@pytest.mark.parametrize("busctl", ["exit 1", "exit 0", "exec /bin/sleep 999"])
def test_a_failing_or_hanging_systemd_does_not_stop_the_start(
    leave, tmp_path, monkeypatch, busctl
):
    pids, spawn = [], own_scope.processes.spawn
    monkeypatch.setattr(
        own_scope.processes, "spawn", lambda *a: pids.append(spawn(*a)) or pids[-1]
    )
    monkeypatch.setattr(own_scope, "WAIT_S", 0.2)
    leave(busctl=busctl)
    assert pids and not [pid for pid in pids if os.path.exists(f"/proc/{pid}")]
