"""Output that a command has yet to print is kept, and lost output is reported."""

import json
import os
import shlex
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from records.needs import Needs
from records.record import NewTask, Phase
from tests.support.clusters.distant_worker import unshare_command
from tests.support.clusters.nodes import Cluster, Member
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.offline_comrade import OfflineComrade
from tests.support.helpers import PATIENCE_S, nodes_folder, until
from tests.support.tiers import extra

CORES = {"LEORONIC_CORES": "4"}


class SmallDisk(Member):
    """A comrade whose state is on a disk of its own, which only it can see."""

    size = "80M"

    def command(self):
        self.home.mkdir(0o700, exist_ok=True)
        mount = f'mount -t tmpfs -o size={self.size},mode=700 none "$0" && exec "$@"'
        inside = [*unshare_command(), "sh", "-c", mount, str(self.home)]
        return [*inside, *super().command()]

    def start(self):
        super().start()
        shutil.copy(f"/proc/{self.pid}/root{self.home}/control", str(self.home))


def printed(values, size):
    """Return the output of these tasks of `mapping`."""
    return b"".join(b"%*d\n" % (size - 1, value) for value in values)


@contextmanager
def mapping(*words, **more):
    """Start a map whose first task waits for a gate. Nothing reads its stdout yet."""
    with nodes_folder() as folder:
        yield from _mapping(folder / "gate", *words, **more)


def _mapping(gate, node, count, size, *options, is_first_slow=True):
    hold = f"[ {{}} != 1 ] || until [ -e {shlex.quote(str(gate))} ]; do sleep .1; done"
    line = f"{hold if is_first_slow else ':'}; printf '%{size - 1}d\\n' {{}}"
    words = ["map", "--name", "job", *options, line, "--", *range(1, count + 1)]
    process = subprocess.Popen(
        ["bash", str(node.program / "leoronic"), *map(str, words)],
        cwd=str(node.directory),
        env=node.env,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )

    def finish():
        gate.touch()
        out, err = process.communicate(timeout=6 * PATIENCE_S)
        return process.returncode, out, err.decode()

    with process:
        try:
            yield finish
        finally:
            process.kill()


def await_done(node, count):
    def is_done():
        jobs = json.loads(node.call("leoronic_jobs", "--json"))
        return sum(job["done"] for job in jobs) >= count

    until(f"{count} tasks are done", is_done, 6 * PATIENCE_S)


def assert_prints(answer, expected):
    code, out, err = answer
    is_equal = out == expected  # pytest would try to show the difference.
    assert (code, len(out), is_equal) == (0, len(expected), True), err


@pytest.mark.extra
def test_a_map_whose_first_task_is_slow_prints_everything():
    expected = printed(range(1, 1201), 60_000)
    with Member(env=CORES) as node:
        with mapping(node, 1200, 60_000) as finish:
            await_done(node, 1199)
            assert_prints(finish(), expected)
        node.restart()
        assert_prints(node.ask("get_output", "job"), expected)
        node.call("leoronic_clean")
        archive = node.home / "outputs.db"
        until("the space is free", lambda: archive.stat().st_size < 1 << 20)


@pytest.mark.slow
@pytest.mark.parametrize("size", [100, 300_000])
def test_a_map_prints_the_output_of_a_ghost_that_has_left_and_of_cleaned_tasks(size):
    with GhostCluster(2, 1) as cluster:
        (first, second), (ghost,) = cluster.nodes, cluster.ghosts
        with mapping(second, 20, size, "--on", "spooky") as finish:
            await_done(first, 19)
            code, _, err = first.ask("clean")
            assert code == 0 and b"kept 19 tasks, because a running command" in err
            files = second.home / "files"

            def has_copies():
                return (
                    sum(path.stat().st_size == size for path in files.iterdir()) == 19
                )

            until("they are copied", lambda: size == 100 or has_copies())
            await_done(second, 19)
            first.call("leoronic_clean", "--force")
            assert ghost.stop() == 0
            shutil.rmtree(str(ghost.home))
            ghost.start()
            assert_prints(finish(), printed(range(1, 21), size))


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(80, 1_000_000), extra(700, 65_000)])
def test_on_a_small_disk_tasks_wait_until_the_output_has_been_read(count, size):
    with SmallDisk(env=CORES) as node:
        with mapping(node, count, size, is_first_slow=False) as finish:
            waiting = b"until a command has printed"
            until("it pauses", lambda: waiting in node.ask("doctor")[1], 6 * PATIENCE_S)
            assert_prints(finish(), printed(range(1, count + 1), size))
        code, out, err = node.ask("get_output", "job")
        gone = count - len(out) // size
        assert code == 1 and f"the output of {gone} tasks is gone" in err.decode()
        kept = [int(line) for line in out.splitlines()]
        named = set(err.decode().split()) & node.states().keys()
        values = {int(row["value"]) for row in node.rows() if row["id"] in named}
        assert kept == sorted(set(range(1, count + 1)) - values)


@pytest.mark.slow
def test_an_output_that_is_larger_than_the_readers_disk_is_printed():
    class TinyDisk(SmallDisk):
        size = "40M"

    cluster = Cluster(2, env={"LEORONIC_TAGS": "large"})
    small = {"LEORONIC_TAGS": "small"}
    cluster.nodes[1] = cluster.node(cluster.addresses[1], TinyDisk, small)
    with cluster:
        task = cluster.nodes[1].add("head -c 50M /dev/zero", "worker:tag large")
        assert cluster.nodes[1].wait(task) == 0
        assert_prints(cluster.nodes[1].ask("get_output", task), bytes(50 << 20))


@pytest.mark.slow
def test_pieces_run_again_if_their_helpers_disk_fills_up(gates):
    """The caller has no room to copy such outputs before it prints them."""
    cluster = Cluster(2, env=CORES)
    cluster.nodes[:] = [cluster.node(at, SmallDisk, CORES) for at in cluster.addresses]
    home, helper = cluster.nodes
    lines = b"".join(b"line %d\n" % n for n in range(1_600_000))
    hold = f'read n; [ "$n" != "line 0" ] || until [ -e {gates}/go ]; do sleep .1; done'
    line = f'{hold}; {{ echo "$n"; cat; }} | tr a-z A-Z'
    words = "map", "--pipepart", "big", "--block", "7M", line
    with cluster, ThreadPoolExecutor() as pool:
        (home.directory / "big").write_bytes(lines)
        home.call("leoronic_drain", home.address)
        disk = Path(f"/proc/{helper.pid}/root{helper.home}")
        call = pool.submit(home.ask, *words)
        try:
            await_done(home, 2)
            size = shutil.disk_usage(str(disk)).free - (30 << 20)
            (disk / "filler").write_bytes(bytes(size))
            for path in (disk / "files").iterdir():  # Young outputs would stay.
                os.utime(str(path), (0, 0))

            def has_dropped():
                home.wait(home.add("true"))
                return b"it has dropped" in helper.ask("doctor")[1]

            until("the helper has dropped outputs", has_dropped, 6 * PATIENCE_S)
        finally:
            (gates / "go").touch()
        assert_prints(call.result(), lines.upper())
        assert b"so those tasks run again" in call.result()[2]


@pytest.mark.medium
def test_a_map_repeats_a_task_whose_output_is_gone():
    with Member(env=CORES) as node:
        with mapping(node, 4, 100_000) as finish:
            await_done(node, 3)
            for path in Path(node.home, "files").iterdir():
                if path.read_bytes() == printed([3], 100_000):
                    path.unlink()
            code, out, err = finish()
        assert (code, out == printed([1, 2, 3, 4], 100_000)) == (0, True), err
        assert "so those tasks run again" in err


# --- without processes ----------------------------------------------------------------


def test_get_output_prints_the_rest_and_names_each_task_with_a_gap():
    comrade = OfflineComrade(cores=9)
    tasks = [NewTask("x", Needs(), f"t{n}", "job") for n in range(1, 10)]
    comrade.core.add(bool, tasks, 0.0)
    comrade.settle()
    for number in range(1, 10):
        comrade.end(f"t{number}", out=(1, str(number)))
    comrade.outputs = {"5": b"5", "8": b"8"}
    for flags in ([], ["--follow"]):
        answer = comrade.ask("get_output", *flags, "job")
        assert (answer.code, answer.out) == (1, b"58")
        assert [line[len("leoronic: ") :] for line in answer.err] == [
            "the output of 7 tasks is gone: it was dropped to free disk space",
            "  all from job (t1) to job (t4)",
            "  job (t6)",
            "  job (t7)",
            "  job (t9)",
            "run them again with: leoronic_retry t1 t2 t3 t4 t6 t7 t9",
        ]


def test_get_output_waits_for_an_end_that_another_comrade_knows_of():
    comrade = OfflineComrade()
    task = comrade.add()
    key, ask_node = comrade.records()[0].key, comrade.streams.ask

    async def ask(to, verb, patience, **args):
        is_asked = (to, verb) == ("other", "ended")
        return {"keys": [key]} if is_asked else await ask_node(to, verb, **args)

    comrade.streams.ask = ask
    comrade.core.members.component.add("other")
    client = comrade.client("get_output", task)
    comrade.settle()
    assert client.answer.code is None
    comrade.outputs["a"] = b"all of it"
    comrade.end(task, out=(9, "a"))
    assert client.answer[:3] == (0, b"all of it", [])


def test_a_task_that_is_removed_before_its_end_arrives_is_not_taken_for_silent():
    comrade = OfflineComrade()
    task = comrade.add(CONDITIONS="worker:tag nobody")
    client = comrade.client("get_output", "--follow", task)
    comrade.settle()
    comrade.core.queue.purge([comrade.records()[0].key])
    comrade.settle()
    assert client.answer.code == 1 and "removed from the queue" in client.answer.err[0]


def test_the_output_of_the_run_that_wins_is_printed_while_another_still_runs():
    comrade = OfflineComrade()
    task = comrade.add()
    comrade.begin(task)
    client = comrade.client("get_output", "--follow", task)
    comrade.settle()
    key, queue = comrade.records()[0].key, comrade.core.queue
    rival = "2" + comrade.run_of(task)[1:]
    comrade.outputs["a"] = b"won"
    queue.grant(key, rival, "b" * 16, "old2")
    queue.advance(key, rival, Phase.ENDED, exit=0, out=[3, "a" * 64])
    comrade.settle()
    assert client.answer[:2] == (0, b"won")
