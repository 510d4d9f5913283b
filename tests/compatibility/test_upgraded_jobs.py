"""A release's maps, chains, results and named pools continue after an upgrade."""

import signal
import subprocess

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, PATIENCE_S, until
from tests.support.pools import pool_scripts
from tests.support.versions.released_state import INPUT, upgrade
from tests.support.versions.releases import RELEASES, SINCE_1_2, checkout, ends_in_ci

pytestmark = pytest.mark.slow
since_the_short_way = pytest.mark.parametrize(
    "release", ends_in_ci(RELEASES[1:], 2), ids="{0[0]}".format
)
since_jobs = pytest.mark.parametrize(
    "release", ends_in_ci(SINCE_1_2), ids="{0[0]}".format
)


@pytest.fixture
def node(release):
    with Member(program=checkout(release.commit), env={"LEORONIC_CORES": "2"}) as node:
        node.here = node.top / "caller"
        node.here.mkdir()
        yield node


def ok(node, script):
    code, out, err = node.sh("set -e\n" + script, cwd=node.here)
    assert code == 0, err
    return out.decode()


def texts(folder):
    return {path.name: path.read_text() for path in folder.iterdir()}


@since_jobs
def test_waiting_maps_keep_their_inputs_options_and_order(node):
    (node.here / "large").write_bytes(INPUT)
    ok(
        node,
        """
        umask 077; mkdir in out; for n in 1 2 3; do echo $n >in/$n; done
        printf 'name;size\\nSan Juan;2\\nOslo;1\\n' >table.csv; touch gone
        map() { leoronic_map --no-wait --on go "$@"; }
        map --name files --env N=x 'cat {} >out/{/}; echo $N >>out/{/}' -- in/*
        map --name table --csv table.csv 'echo {name} {size}'
        echo piped | map --name rest -i --mirror 'cat; cp large {}; rm gone' -- copy
        rm -r in large table.csv
        """,
    )
    jobs = ok(node, "leoronic_jobs")
    upgrade(node, signal.SIGKILL)
    assert ok(node, "leoronic_jobs") == jobs
    waiting = "leoronic_add_tag go; leoronic_wait --timeout 40 files table rest"
    printed = ok(
        node, waiting + "; leoronic_get_output table; leoronic_get_output rest"
    )
    assert printed == "San Juan 2\nOslo 1\npiped\n"
    assert texts(node.here / "out") == {n: n + "\nx\n" for n in "123"}
    assert sorted(path.name for path in node.here.iterdir()) == ["copy", "out"]
    assert (node.here / "copy").read_bytes() == INPUT
    assert (node.here / "copy").stat().st_mode & 0o777 == 0o600


@since_jobs
def test_the_line_of_an_interrupted_map_attaches_to_it_and_repeats_nothing(node):
    ledger, gate = node.top / "ledger", node.top / "gate"
    command = f"test {{}} = a || until test -e '{gate}'; do sleep 0.05; done; "
    command += f"echo {{}} >>'{ledger}'; echo {{}} | tee {{}}.out"
    words = ["bash", str(node.program / "leoronic"), "map", command, "--", *"abcd"]
    with subprocess.Popen(words, cwd=str(node.here), env=node.env) as waiting:
        try:
            until("one result is here", (node.here / "a.out").exists)
            until("both cores are busy", lambda: len(running(node)) == 2)
        finally:
            waiting.kill()
    node.stop()
    node.program = CHECKOUT
    node.start()
    words[1] = str(CHECKOUT / "leoronic")
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(words, cwd=str(node.here), env=node.env, **pipes) as again:
        try:
            first = again.stdout.readline()
        finally:
            gate.touch()
        assert (first + again.stdout.read(), again.wait(PATIENCE_S)) == (
            b"a\nb\nc\nd\n",
            0,
        )
    assert sorted(ledger.read_text().split()) == [*"abcd"] and len(node.rows()) == 4
    assert texts(node.here) == {n + ".out": n + "\n" for n in "abcd"}


def running(node):
    return [task for task, state in node.states().items() if state == "running"]


@since_jobs
def test_a_chain_continues_with_the_results_from_before_the_upgrade(node):
    ok(
        node,
        """
        leoronic_map --name parts 'seq {} >{}.part' -- 2 3
        rm 2.part 3.part
        leoronic_add --name joined --after parts --on go 'cat *.part >all'
        leoronic_map --no-wait --name ends --after joined '{} -1 all >{}' -- head tail
        """,
    )
    upgrade(node)
    ok(node, "leoronic_add --name new --after ends 'cat head tail 3.part >last'")
    ok(node, "leoronic_add_tag go; leoronic_wait --timeout 40 joined ends new")
    assert texts(node.here) == {
        "all": "1\n2\n1\n2\n3\n",
        "head": "1\n",
        "tail": "3\n",
        "last": "1\n3\n1\n2\n3\n",
    }


@since_jobs
def test_results_that_could_not_be_delivered_are_kept_until_they_are_fetched(node):
    ok(
        node,
        "mkdir d; cd d; leoronic_add --name job --on go 'seq 50000 >f'; rmdir ../d",
    )
    assert node.sh("leoronic_add_tag go; leoronic_wait job")[0] == 1
    upgrade(node)
    assert node.ask("wait", "job")[0] == 1
    node.ask("clean")
    ok(node, "leoronic_get job; seq 50000 | cmp - f; leoronic_clean")
    assert node.rows() == []


@since_jobs
def test_an_earlier_result_is_still_distinguished_from_a_users_file(node):
    ok(node, "leoronic_run 'echo old >result'; echo old >mine")
    upgrade(node)
    ok(node, "leoronic_run --no-send 'echo new | tee result mine'")
    assert texts(node.here) == {"result": "new\n", "mine": "new\n", "mine.~1~": "old\n"}


# --- named pools ----------------------------------------------------------------------

SQUARES = """
import sys
from leoronic import Cluster

def square(x):
    with open(LEDGER, "a") as file:
        print(x, file=file)
    with open("factor") as file:
        return x * x * int(file.read())

if __name__ == "__main__":
    with Cluster("squares", send=["factor"]) as pool:
        print(list(pool.map(square, range(COUNT))))
"""


def finish(script):
    """Return a script's standard output and error; it must succeed."""
    try:
        out, err = script.communicate(timeout=60)
    finally:
        script.kill()
    assert script.returncode == 0, err
    return out, err


@pytest.fixture
def squares(node):
    """Return a function that starts the script, and one that lists the calls made."""
    ledger = node.top / "ledger"
    (node.here / "factor").write_text("1")

    def begin(program, count):
        names = {"LEDGER": str(ledger), "COUNT": count}
        return pool_scripts.begin(node, node.here, SQUARES, program=program, **names)

    return begin, lambda: sorted(map(int, ledger.read_text().split()))


@since_the_short_way
def test_a_named_pool_reuses_its_results_or_says_once_that_it_cannot(
    release, node, squares
):
    (begin, calls), old, printed = squares, node.program, "[0, 1, 4, 9]\n"
    assert finish(begin(old, 4)) == (printed, "")
    upgrade(node)
    assert finish(begin(old, 4)) == (printed, "")  # as if pip had installed it
    assert calls() == [0, 1, 2, 3]

    notice = "leoronic: stored results are computed again: they are from Leoronic 1.0\n"
    is_reused = release.format >= 3
    assert finish(begin(CHECKOUT, 4)) == (printed, "" if is_reused else notice)
    assert finish(begin(CHECKOUT, 5)) == ("[0, 1, 4, 9, 16]\n", "")
    assert calls() == sorted([0, 1, 2, 3] * (1 if is_reused else 2) + [4])


@since_jobs
def test_the_waiting_calls_of_a_named_pool_are_joined_and_run_once(node, squares):
    begin, calls = squares
    finish(begin(node.program, 2))
    known = len(node.rows())
    node.call("leoronic_drain")
    script = begin(node.program, 3)
    try:
        until("the new call is a task", lambda: len(node.rows()) > known)
    finally:
        script.kill()
        script.communicate()
    upgrade(node)
    assert finish(begin(CHECKOUT, 4)) == ("[0, 1, 4, 9]\n", "")
    assert calls() == [0, 1, 2, 3]


RECIPROCALS = """
import dataclasses, decimal, enum, typing, warnings
from leoronic import Cluster

class Parity(enum.Enum):
    EVEN, ODD = 0, 1

class Input(typing.NamedTuple):
    x: int
    parity: Parity

@dataclasses.dataclass
class Reciprocal:
    of: Input
    text: str

class Undefined(Exception):
    pass

def in_brackets(message, *details):
    return "[%s]" % message

def initialize(name):
    global unit
    unit = name

def reciprocal(x):
    with open(LEDGER, "a") as file:
        print(x, file=file)
    if x == 0:
        raise Undefined("zero")
    text = warnings.formatwarning(1 / decimal.Decimal(x)) + unit
    return Reciprocal(Input(x, Parity(x % 2)), text)

if __name__ == "__main__":
    decimal.getcontext().prec = 3
    warnings.formatwarning = in_brackets
    with Cluster("reciprocals", initializer=initialize, initargs=("Hz",)) as pool:
        for future in [pool.submit(reciprocal, x) for x in (3, 0, 6)]:
            try:
                result = future.result()
                print(type(result) is Reciprocal, result.of.parity.name, result.text)
            except Undefined as error:
                print(error)
"""


@since_jobs
def test_a_named_pool_with_settings_an_initializer_and_classes_reuses_its_results(node):
    """Keys and stored results contain the pool's module names, which must not move."""
    ledger = node.top / "ledger"
    printed = "True ODD [0.333]Hz\nzero\nTrue EVEN [0.167]Hz\n"

    def run(program):
        names = {"program": program, "LEDGER": str(ledger)}
        return finish(pool_scripts.begin(node, node.here, RECIPROCALS, **names))

    assert run(node.program)[0] == printed  # It may warn that the initializer repeats.
    assert sorted(ledger.read_text().split()) == ["0", "3", "6"]
    ledger.unlink()
    upgrade(node)
    assert run(CHECKOUT) == (printed, "")
    assert ledger.read_text() == "0\n"  # Only the call that raised runs again.


def test_results_that_no_longer_load_are_computed_again_with_one_message(tmp_path):
    text = """
import os, tempfile
from leoronic import Cluster

class Listing:
    def __reduce__(self):
        return os.listdir, (tempfile.mkdtemp(dir=FOLDERS),)

def listing(x):
    return Listing()

with Cluster("listings") as pool:
    print(list(pool.map(listing, range(3))))
"""
    with Member() as node:
        folders = node.top / "folders"
        folders.mkdir()

        def run():
            out, err = finish(
                pool_scripts.begin(node, tmp_path, text, FOLDERS=str(folders))
            )
            assert out == "[[], [], []]\n"
            return err

        assert run() == ""
        for folder in folders.iterdir():
            folder.rmdir()
        (notice,) = run().splitlines()
        assert "computed again: they no longer load (FileNotFoundError" in notice
        assert run() == "" and len(list(folders.iterdir())) == 3
