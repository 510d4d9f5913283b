"""--at, --at-most and --needs as users type them, and as `why` explains them."""

import json
import time
from datetime import datetime, timedelta, timezone
from types import SimpleNamespace

import pytest

from commands.inputs.caller_clock import seconds_until
from node.config.node_settings import read_settings
from node.errors import Misuse
from tests.support.clusters.nodes import Member
from tests.support.fakes.offline_comrade import OfflineComrade

NO_QUESTIONS = " shell 24"


def add(comrade, *options):
    return comrade.ask("add", "--no-send", *options, "true", caller=NO_QUESTIONS)


def why(comrade, answer):
    return comrade.ask("why", answer.lines[0]).out.decode()


@pytest.mark.parametrize(
    "option, words",
    [
        ("--at", ["", "soon", "22", "25:00", "8:61", "2027-02-30 8:00", "+", "+-1h"]),
        ("--at", ["9999-01-01", "1:00; true", "+" + "0" * 200]),
        ("--at-most", ["0", "-1", "1.5"]),
        ("--needs", ["", "gpu=", "gpu=-1", "gpu=0.5", "=1", "home", "gpu,gpu"]),
    ],
)
def test_a_wrong_value_is_refused_and_adds_nothing(option, words):
    comrade = OfflineComrade()
    for word in words:
        answer = add(comrade, option, word)
        assert answer.code == 2 and option in answer.err[0], word
    assert not comrade.records()


@pytest.mark.parametrize(
    "form, hours, expected",
    [("%H:%M:%S", 3, 3), ("%H:%M:%S", -3, 21), ("%F %T", -3, -3)],
)
def test_a_time_is_read_in_the_callers_zone(form, hours, expected):
    began = time.time()
    then = datetime.now(timezone(timedelta(hours=9))) + timedelta(hours=hours)
    site = SimpleNamespace(environ={"PATH": "/usr/bin:/bin", "TZ": "UTC"})
    seconds = seconds_until(site, {"text": then.strftime(form), "zone": "JST-9"})
    assert 0 <= 3600 * expected - seconds <= 1 + time.time() - began


def test_a_held_task_says_when_it_starts_and_its_retry_starts_at_once():
    comrade = OfflineComrade()
    held, other = add(comrade, "--at", "+2h"), add(comrade, "--at", "+9h")
    comrade.advance(7140)
    assert "it starts in 1m00s" in why(comrade, held) and not comrade.started
    comrade.advance(61)
    assert comrade.states() == ["running", "waiting"]
    comrade.ask("del_task", other.lines[0])
    comrade.ask("retry", "--same-files", other.lines[0])
    assert comrade.states() == ["running", "deleted", "running"]


def test_why_names_the_limit_that_holds_a_task():
    comrade = OfflineComrade()
    comrade.core.executor.offer["resources"] = {"gpu": 1}
    for options, text in [
        (("--at-most", "1"), "--at-most 1: its job has 1 running"),
        (("--needs", "gpu"), "gpu: needs 1, 0 free"),
    ]:
        add(comrade, *options)
        assert why(comrade, add(comrade, *options)).count(text) == 1
    assert "no node has gpu=2" in add(comrade, "--needs", "gpu=2").err[0]


def test_a_node_cannot_offer_more_gpus_than_it_may_see():
    environ = {"LEORONIC_RESOURCES": "gpu=2", "CUDA_VISIBLE_DEVICES": "0"}
    with pytest.raises(Misuse, match="CUDA_VISIBLE_DEVICES lists 1"):
        read_settings({**environ, "LEORONIC_HOME": "/none"}, "/program")


@pytest.mark.medium
def test_tasks_that_run_together_get_different_gpus(tmp_path):
    env = {"LEORONIC_RESOURCES": "gpu=2 scanner", "CUDA_VISIBLE_DEVICES": "5,7"}
    meet = f"cd '{tmp_path}'; touch {{}}; until [ -e a -a -e b ]; do sleep .05; done"
    show = "echo $LEORONIC_GPU $CUDA_VISIBLE_DEVICES $LEORONIC_SCANNER"
    with Member("127.0.0.62", env={**env, "LEORONIC_CORES": "4"}) as node:
        words = "--no-send", "--needs", "gpu", f"{meet}; {show}", "--", "a", "b"
        assert sorted(node.call("leoronic_map", *words).splitlines()) == ["0 5", "1 7"]
        answer = node.ask("run", "--needs", "gpu=2", "--needs", "scanner", show)
        assert answer == (0, b"0,1 5,7 0\n", b"")
        (row,) = json.loads(node.call("leoronic_nodes", "--json"))
        assert row["resources"] == {"gpu": 2, "scanner": 1}


POOL = """
import os
from leoronic import Cluster
os.environ["CUDA_VISIBLE_DEVICES"] = "9"
with Cluster(needs="gpu") as pool:
    print(pool.submit(lambda: os.environ["CUDA_VISIBLE_DEVICES"]).result())
    print(pool.shell("echo $CUDA_VISIBLE_DEVICES").result().stdout.decode())
"""


@pytest.mark.medium
def test_a_call_of_a_pool_sees_its_own_gpu_and_not_the_scripts(tmp_path):
    (tmp_path / "script.py").write_text(POOL)
    with Member("127.0.0.62", env={"LEORONIC_RESOURCES": "gpu"}) as node:
        env = {"PYTHONPATH": str(node.program / "python")}
        _, out, err = node.sh('"$LEORONIC_PYTHON" script.py', cwd=tmp_path, env=env)
        assert out.split() == [b"0", b"0"], err
