"""Sharing a machine: pause and resume on real nodes, the hours, and the sensors."""

import importlib.util
import os
import subprocess
import sys
import time

import pytest

from cluster.working.pausing import IN_USE
from node import OPTIONS
from node.kernel.processes import read_process
from tests.support.clusters.nodes import Member
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.helpers import CHECKOUT, free_port, is_alive, until

HAS_PSUTIL = importlib.util.find_spec("psutil") is not None
ADDRESS = "127.0.0.131"


def start_task(node, folder, tag):
    path = folder / ("pid of " + tag)
    command = "echo $$ >'%s'; until [ -e '%s/go' ]; do sleep 0.1; done" % (path, folder)
    task = node.add(command, "worker:tag " + tag)
    return task, int(until("it runs", lambda: path.exists() and path.read_text()))


@pytest.mark.medium
def test_pause_freezes_tasks_on_a_comrade_and_a_ghost(tmp_path):
    with GhostCluster(1, 2) as cluster:
        (node,), (ghost, doomed) = cluster.nodes, cluster.ghosts
        node.call("leoronic_add_tag", "own")
        started = [start_task(node, tmp_path, t) for t in ("own", "ghost1", "ghost2")]
        tasks, pids = zip(*started)
        for wrong in (["soon"], ["0"], ["1", "2"], ["--bogus"]):
            assert node.ask("pause", *wrong)[0] == 2
        assert node.ask("pause", "--node", "nobody")[0] == 1

        code, _, err = node.ask("pause")
        assert code == 0 and b"until leoronic_resume; 1 task frozen" in err
        assert node.sh("LEORONIC_HOME='%s' leoronic_pause 1h" % ghost.home)[0] == 0
        assert node.ask("pause", "--node", doomed.address)[0] == 0
        until(
            "all are frozen", lambda: all(read_process(pid).is_stopped for pid in pids)
        )
        until(
            "all show as paused", lambda: node.ask("nodes")[1].count(b" paused ") == 3
        )
        doomed.kill9()
        until("its frozen task is gone", lambda: not is_alive(pids[2]))

        (tmp_path / "go").touch()
        assert node.ask("resume")[0] == 0
        assert node.wait(tasks[0]) == 0 and read_process(pids[1]).is_stopped
        assert node.ask("pause", "--node", ghost.address, "0.1")[0] == 0
        assert node.wait(tasks[1]) == 0


@pytest.mark.slow
def test_pause_resume_and_config_reach_a_named_node_from_either_role():
    with GhostCluster(1, 1) as cluster:
        (node,), (ghost,) = cluster.nodes, cluster.ghosts
        for here, there in ((node, ghost), (ghost, node)):
            env, name = {"LEORONIC_HOME": str(here.home)}, there.address
            for words in ([name, "1h"], ["1h", name], [name]):
                code, _, err = node.ask("pause", *words, env=env)
                length = "for 1h00m" if words[1:] else "until leoronic_resume " + name
                assert code == 0 and f"paused {length};" in err.decode()
                until("it pauses", lambda here=here: node.ready() == [here.address])
                node.call("leoronic_resume", name, env=env)
                until("it resumes", lambda: len(node.ready()) == 2)
            for wrong in ("nobody", "1 2", "-- -1", f"{name} 0", f"--node {name} x"):
                for verb in ("pause", "resume"):
                    assert node.ask(verb, *wrong.split(), env=env)[0] == 2, wrong
            for form in ([], ["--json"]):
                own = node.ask("config", *form, env={"LEORONIC_HOME": str(there.home)})
                assert node.ask("config", "--node", name, *form, env=env) == own
                assert bytes(there.home) in own[1]
            assert node.ask("config", "--node", "nobody", env=env)[:2] == (1, b"")


@pytest.mark.medium
def test_a_node_outside_its_hours_is_paused_and_loads_no_psutil():
    node = Member(ADDRESS, free_port([ADDRESS]), [])
    hour = time.localtime().tm_hour
    node.env["LEORONIC_HOURS"] = "%d-%d" % ((hour + 3) % 24, (hour + 4) % 24)
    with node:
        task = node.add("true")
        code, _, err = node.ask("resume")
        assert code == 1 and b"still paused: outside LEORONIC_HOURS" in err
        until(
            "it is explained",
            lambda: b"LEORONIC_HOURS" in b"".join(node.ask("why", task)[1:]),
        )
        with open("/proc/%d/maps" % node.pid) as file:
            assert "psutil" not in file.read()


@pytest.mark.slow
@pytest.mark.skipif(not HAS_PSUTIL, reason="needs psutil")
def test_a_node_that_yields_is_paused_by_another_program():
    """lab/load/test_yielding.py shows that it resumes, which needs an idle machine."""
    with Member(env={"LEORONIC_YIELD": "on"}) as node:
        with subprocess.Popen(["nice", "yes"], stdout=subprocess.DEVNULL) as other:
            try:
                until("it pauses", lambda: IN_USE in node.printed())
            finally:
                other.kill()
        assert node.members()[node.address]["paused"] == IN_USE


SENSE = """
import sys
from types import SimpleNamespace
sys.path.append(%r)
from roles.machine_sharing import MachineSharing
sharing = MachineSharing.__new__(MachineSharing)
sharing._config = SimpleNamespace(yields=False, max_temp=80)
sharing._sensed = ["LEORONIC_MAX_TEMP"]
reading, problem = sharing._sense()
print(reading.excess_c, problem and problem[0])
""" % str(CHECKOUT)


def test_a_setting_that_needs_psutil_is_reported_if_it_is_missing():
    script = "import sys; sys.modules['psutil'] = None" + SENSE
    out = subprocess.check_output([sys.executable, *OPTIONS, "-c", script])
    assert out == b"None without psutil, LEORONIC_MAX_TEMP can't work\n"


@pytest.mark.parametrize("python", [sys.executable, "/usr/bin/python3"])
def test_psutil_is_found_in_a_virtual_environment_like_that_of_pipx(python, tmp_path):
    if not os.path.exists(python):
        pytest.skip("this system has no Python of its own")
    subprocess.run([python, "-m", "venv", "--without-pip", str(tmp_path)], check=True)
    (packages,) = tmp_path.glob("lib/*/site-packages")
    (packages / "psutil.py").write_text("print('found')")
    script = f"import sys; sys.path.append({str(CHECKOUT)!r})\n"
    script += "import node.running.sensors"
    argv = [str(tmp_path / "bin/python3"), *OPTIONS, "-c", script]
    assert subprocess.check_output(argv) == b"found\n"


@pytest.mark.skipif(not HAS_PSUTIL, reason="needs psutil")
def test_the_temperature_is_read_from_the_kernels_files(tmp_path):
    isolated = ["unshare", "--map-root-user", "--mount"]
    if subprocess.run([*isolated, "true"], stderr=subprocess.DEVNULL).returncode:
        pytest.skip("namespaces are not allowed here")

    def sense(**files):
        for name, text in files.items():
            path = tmp_path / name.replace("__", "/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text + "\n")
        mounted = ["sh", "-c", 'mount --bind "$0" /sys/class && exec "$@"', tmp_path]
        argv = [*isolated, *mounted, sys.executable, *OPTIONS, "-c", SENSE]
        return subprocess.check_output(argv).decode().strip()

    assert sense().endswith("no temperature sensor was found")
    hot = dict(hwmon__hwmon0__name="coretemp", hwmon__hwmon0__temp1_input="91000")
    assert sense(**hot) == "11.0 None"


@pytest.mark.medium
def test_a_node_pauses_on_its_battery_and_needs_no_psutil_for_that(tmp_path):
    isolated = ["unshare", "--map-root-user", "--mount"]
    if subprocess.run([*isolated, "true"], stderr=subprocess.DEVNULL).returncode:
        pytest.skip("namespaces are not allowed here")
    (tmp_path / "power_supply/BAT0").mkdir(parents=True)
    (tmp_path / "power_supply/BAT0/status").write_text("Discharging\n")
    mounted = ["sh", "-c", 'mount --bind "$0" /sys/class && exec "$@"', str(tmp_path)]
    prefix, env = [*isolated, *mounted], {"LEORONIC_BATTERY": "off"}
    with Member(ADDRESS, env=env, prefix=prefix) as node:
        until("it pauses", lambda: "this node is paused" in node.printed())
        with open("/proc/%d/maps" % node.pid) as file:
            assert "battery" in node.printed() and "psutil" not in file.read()


@pytest.mark.medium
@pytest.mark.skipif(not HAS_PSUTIL, reason="needs psutil")
def test_the_load_of_our_own_tasks_is_not_other_programs_load(monkeypatch):
    from node.running import sensors

    times = sensors.psutil.cpu_times()  # fixed, because other programs run here too
    monkeypatch.setattr(sensors.psutil, "cpu_times", lambda: times)
    load = sensors.OtherLoad()
    burn = "import time\nwhile time.process_time() < 0.5: pass"
    os.spawnv(os.P_WAIT, sys.executable, [sys.executable, "-c", burn])
    times = times._replace(user=times.user + 0.5)
    assert load.cores() < 0.1
    times = times._replace(user=times.user + 1000)
    assert load.cores() > 1
