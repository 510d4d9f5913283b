"""While the caller is off, frozen or slow, a task gives the local result or waits.

The workers have only Debian 11's Python. LEORONIC_SEED is added to all seeds.
"""

import json
import os
import random
import time
from contextlib import contextmanager

import pytest

from commands.following.progress import MAY_LEAVE
from tests.support.faults.lan_faults import frozen, on_a_terminal, switched_off
from tests.support.helpers import until
from tests.support.machines.bare_lan import FAST_ETHERNET, Setup, bare_lan
from tests.support.machines.netlab import long

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
PROJECT = """
mkdir -p p/{data,out,small,large} ~/notes; cd p
seq 7 >data/a; echo 9 >conf; echo dear >~/notes/n; touch large/{1..5100}.jpg
echo 'sleep 0.5; ls | grep -c jpg' >large/count.sh
echo 'sleep 0.5; cat ../conf 2>/dev/null | tee ../out/$1' >small/up.sh
echo 'sleep 0.5; cat "$HOME"/notes/* | wc -c' >small/own.sh
echo 'sleep 0.5; echo $(($1 * 2))' >small/double.sh
cat >small/late.py <<END
import sys, time
time.sleep(0.5)
if int(sys.argv[1]) > 3:
    import decimal
print(sys.version_info[:2])
END
"""
JOBS = {  # each with its folder and its line
    "count": ("large", "sh count.sh {}"),
    "glob": ("small", "cat ../data/* | wc -l; : {}"),
    "up": ("small", "sh up.sh {}"),
    "own": ("small", "sh own.sh {}"),
    "late": ("small", "python3 late.py {}"),
    "double": ("small", "sh double.sh {}"),
}


@contextmanager
def slow(lan):
    lan.slow_down(lan.first, "24kbit", burst="2kb")
    yield
    lan.slow_down(lan.first, FAST_ETHERNET)


FAULTS = {
    "off": lambda lan: switched_off(lan, lan.first),
    "frozen": lambda lan: frozen(lan.first.pids()),
    "slow": slow,
}


def project(laptop):
    laptop.check(PROJECT, laptop.user_home)
    return laptop.user_home / "p"


def start(laptop, top, name, values="{1..4}", options=""):
    folder, line = JOBS[name]
    laptop.check(
        f"leoronic_map --no-wait {options} --name {name} '{line}' -- {values}",
        top / folder,
    )


def locally(laptop, top, name, values="{1..4}"):
    folder, line = JOBS[name]
    return laptop.check(
        f"for n in {values}; do {line.replace('{}', '$n')}; done", top / folder
    )


def outcome(node, name):
    code, out, err = node.sh(f"leoronic_wait {name} && leoronic_get_output {name}", 300)
    assert code == 0, err.decode()
    return out.decode(), err.decode()


def await_reason(node, name, text):
    until(f"{name} says: {text}", lambda: text in node.call("leoronic_why", name), 90)


@pytest.mark.parametrize("seed", [0, *map(long, range(1, 5))])
@pytest.mark.parametrize("fault", ["off", "frozen", "slow"])
def test_a_fault_at_any_moment_changes_no_result(fault, seed):
    rng = random.Random(f"{fault} {seed + int(os.environ.get('LEORONIC_SEED', '0'))}")
    with bare_lan(Setup(), Setup(has_views=False)) as lan:
        laptop, top = lan.first, project(lan.first)
        drains = "".join(f"leoronic_drain {each.address}\n" for each in lan.workers)
        laptop.check(drains)
        for name in JOBS:
            start(laptop, top, name)
        laptop.check(drains.replace("drain", "undrain"))
        time.sleep(rng.uniform(0, 3) ** 2)
        with FAULTS[fault](lan):
            time.sleep(rng.uniform(22, 30))
        outcomes = {name: outcome(laptop, name) for name in JOBS}
        assert laptop.check("cat out/{1..4}", top) == "9\n" * 4
        for name, (out, err) in outcomes.items():
            assert out == locally(laptop, top, name), (name, out, err)


@pytest.mark.ci
def test_tasks_wait_for_the_files_and_the_programs_of_a_caller_that_is_off():
    with bare_lan(Setup()) as lan:
        (laptop, worker), top = lan.nodes, project(lan.first)
        start(laptop, top, "late", "1 2 2 2 2 3 4", "--at-most 1")
        until("it has a trace", lambda: "done" in worker.states().values(), 90)
        laptop.check(f"leoronic_drain {worker.address}")
        needing_files = {
            "count": "the whole directory",
            "glob": "../data/*",
            "up": "../conf",
            "own": "your home",
        }
        for name in (*needing_files, "double"):
            start(laptop, top, name, options="--programs any")

        def safe():
            jobs = json.loads(laptop.call("leoronic_jobs", "--json"))
            return {job["name"]: job["safe"] for job in jobs}

        expected = {**dict.fromkeys(needing_files, 0), "double": 4, "late": 7}
        until("SAFE leaves out what needs the caller", lambda: safe() == expected)
        with switched_off(lan, laptop):
            until(
                "the caller is lost",
                lambda: "not connected" in worker.call("leoronic_why", "up"),
                60,
            )
            worker.call("leoronic_undrain")
            assert outcome(worker, "double")[0] == "2\n4\n6\n8\n"
            for name, text in needing_files.items():
                worker.call("leoronic_release", name)  # That concerns only programs.
                await_reason(worker, name, "it needs " + text)
            await_reason(worker, "late", "with: leoronic_release late")
            worker.call("leoronic_release", "late")
            out, _ = outcome(worker, "late")
        assert out == locally(laptop, top, "late", "1") * 6 + "(3, 9)\n"
        outputs = {name: outcome(laptop, name)[0] for name in needing_files}
        assert outputs == {name: locally(laptop, top, name) for name in needing_files}


@pytest.mark.ci
def test_the_advice_to_switch_off_holds_for_every_type_of_file():
    with bare_lan(Setup(), Setup(), rate="") as lan:
        laptop, first, second = lan.nodes
        folder = laptop.folder("photos")
        laptop.check(
            "mkdir small; for f in {1..6}.jpg {1..16}.png; do convert rose: $f; done",
            folder,
        )
        later = "leoronic_add --at +1h convert 1.jpg x.png; leoronic_cancel last"
        assert b"keep this machine on" in laptop.sh(later, cwd=folder)[2]
        later = later.replace("convert", "--programs any cp")
        assert b"keep this machine on" not in laptop.sh(later, cwd=folder)[2]

        line = "leoronic_map --at-most 2 'convert {} small/{}; sleep 2' -- *.jpg *.png"
        with on_a_terminal(laptop, line, folder) as screen:
            shown = b""
            while MAY_LEAVE.encode() not in shown:
                shown += os.read(screen, 4096)
            lan.cut_power(laptop)
        assert "waiting" in first.states().values()
        until(
            "all are done",
            lambda: list(second.states().values()).count("done") == 22,
            180,
        )
