"""Names of FILES, collecting and sending files, and calls on a ghost's machine."""

import os
import shutil
import subprocess
import time

import pytest

from node.links import streams
from node.transfer.fetching import COMING_MAX, STALL_S
from node.workspace.copy_names import renames, unique_name
from tests.support.clusters.ghost_member import Ghost
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import PATIENCE_S, until
from tests.support.samples.sample_trees import fill, tree

MIB = 1 << 20


# --- names of necessary files ---------------------------------------------------------


def rename(command, *names):
    return renames(command, names, lambda i: "U%d" % i)


def test_names_are_replaced_literally_longest_first_and_in_one_pass():
    assert rename("cat a.txt b", "a.txt", "b") == ("cat U0 U1", [])
    assert rename("x d/in.c in.c", "d/in.c") == ("x ./U0 U0", [])
    assert rename("in.csv in.c", "in.c", "in.csv") == ("U1 U0", [])
    assert rename("U1 a", "a", "U1") == ("U1 U0", [])
    assert rename("a.c abc", "a.c") == ("U0 abc", [])
    assert rename("x/a.c y/a.c a.c", "x/a.c", "y/a.c") == ("./U0 ./U1 a.c", [])
    assert rename("x/a.c a.c", "x/a.c", "a.c") == ("./U0 U1", [])
    assert rename("d/x ./d/x $PWD/d/x", "./d/x") == ("./U0 ./U0 $PWD/U0", [])
    assert rename("~/bin/x", "/home/ann/bin/x")[1] == [
        "x is also replaced inside ~/bin/x"
    ]
    command, warnings = rename("echo main.c in.c2 -in.c xin.c", "in.c")
    assert command == "echo maU0 U02 -U0 xU0"
    assert [w.split()[-1] for w in warnings] == ["main.c", "in.c2", "xin.c"]


def test_unique_names_end_like_the_own_name_and_need_no_quotes():
    names = {"a.tar.gz": "a.tar.gz", "d.d/a": "a", "x/é.c++": "é.c++"}
    names.update({"a b.c": "a_b.c", "a.$(id)": "a.__id_", "\udcff'.x": "__.x"})
    names["long" * 60 + ".txt"] = ("long" * 60 + ".txt")[-50:]
    for name, ending in names.items():
        assert unique_name("run", 3, name) == "run-3-" + ending
    assert unique_name("a", 0, "x") != unique_name("b", 0, "x")


# --- utilities, among two comrades and a ghost ----------------------------------------


def started_nodes():
    with Cluster(2, first=71) as cluster:
        cluster.node("127.0.0.73", Ghost, {"LEORONIC_TAGS": "spooky"}).start()
        until("the ghost is listed", lambda: len(cluster.nodes[1].members()) == 3)
        yield cluster.all


@pytest.fixture(scope="module")
def nodes():
    yield from started_nodes()


@pytest.fixture
def own_nodes():
    yield from started_nodes()


@pytest.fixture
def all_three(nodes):
    """Return the nodes, with empty working directories."""
    for node in nodes:
        shutil.rmtree(str(node.directory), ignore_errors=True)
        node.directory.mkdir()
    return nodes


@pytest.mark.medium
def test_files_are_collected_from_any_node_and_none_twice(all_three):
    for node in all_three:
        fill(node.directory)
    for asked in all_three:
        dest = asked.directory / "all of them"
        for count in (9, 0):
            out = asked.call("leoronic_get_all_files", str(dest))
            assert out.count(": 9 files, %d new, " % count) == 3
        for node in all_three:
            (part,) = dest.glob("*@" + node.address)
            # Leave out the files that were collected there.
            found, wanted = (
                {p: f for p, f in tree(top).items() if not p.startswith("all of them")}
                for top in (part, node.directory)
            )
            assert found == wanted


@pytest.mark.medium
def test_a_sent_file_reaches_every_node_and_a_task_waits_for_it(all_three):
    first, second, ghost = all_three
    task = first.add("cat 'data set'", "worker:tag spooky; worker:has_file data set")
    for text in ("one", "another"):  # A file may be sent again.
        (ghost.directory / "data set").write_text(text)
        out = ghost.call("leoronic_send_file", "data set")
        assert out.count(" has data set, %d bytes" % len(text)) == 3
        for node in all_three:
            assert (node.directory / "data set").read_text() == text
    assert first.wait(task) == 0 and first.output(task) in (b"one", b"another")
    (second.directory / "data set").write_text("its own")
    (first.directory / "data set").write_text("newer")
    code, out, err = first.sh("leoronic_send_file 'data set'")
    assert (code, out.count(b" has ")) == (0, 3)
    assert err.count(b"is kept as data set.~1~") == 2  # The ghost's was its own, too.
    for node in all_three:
        assert (node.directory / "data set").read_text() == "newer"
    assert (second.directory / "data set.~1~").read_text() == "its own"


@pytest.mark.slow
def test_files_from_a_ghosts_machine_reach_the_node_that_runs_the_task(all_three):
    first, second, ghost = all_three
    large = os.urandom(20 * MIB)
    (ghost.directory / "large").write_bytes(large)
    (ghost.directory / "a b").write_text("small\n")
    (ghost.directory / "run").write_text("#!/bin/sh\necho ran\n")
    (ghost.directory / "run").chmod(0o755)
    task = ghost.add("cat 'a b'; ./run; cat large", "", "a b;large;run")
    assert ghost.wait(task) == 0
    for node in all_three:
        assert node.output(task) == b"small\nran\n" + large


def start_utility(node, script):
    """Start a utility and don't wait for it."""
    utilities = str(node.program / "leoronic_utilities")
    words = ["bash", "--norc", "-c", 'source "$0"\n' + script, utilities]
    pipe = subprocess.PIPE
    return subprocess.Popen(words, env=node.env, stdout=pipe, stderr=pipe)


@pytest.mark.medium
def test_an_output_is_followed_from_any_node_wherever_it_runs(all_three):
    text = "echo one; until test -e gate; do sleep 0.05; done; echo two; exit 3"
    for runner in all_three:
        task = all_three[2].add(text, "worker:is " + runner.address)
        follow = "leoronic_get_output --follow " + task
        calls = [start_utility(node, follow) for node in all_three]
        assert {call.stdout.readline() for call in calls} == {b"one\n"}
        (runner.directory / "gate").write_text("")
        for call in calls:
            assert call.communicate(timeout=PATIENCE_S) == (b"two\n", b"")


REFUSED = [
    ("add_task 1K 1 1K true '' gone true", 2, "gone"),
    ("add_task 1K 1 1K true '' / true", 2, "directory"),
    ("add_tasks_from_file gone", 2, "gone"),
    ("add_tasks_from_file 'bad list'", 2, "line 2: CONCURRENCY"),
    ("get_output zzz", 1, "there is no task zzz"),
    ("wait --timeout 0.1 zzz", 1, "there is no task zzz"),
    ("drain nobody", 1, "there is no node nobody"),
    ("send_file", 2, "an argument is missing"),
    ("send_file nowhere", 2, "can't read nowhere: No such file"),
    ("send_file .", 2, "can't read .: it is not a regular file"),
    ("send_file a b c", 2, "unexpected argument c"),
    ("send_file /etc/hostname unknown", 1, "no node has the tag unknown"),
    ("get_all_files a b", 2, "unexpected argument b"),
    ("get_all_files /etc/hostname", 1, "can't write to /etc/hostname: "),
    ("get_all_files /proc/x", 1, "can't write to /proc/x: No such file"),
]


@pytest.mark.medium
def test_mistakes_are_refused_in_the_same_words_on_every_node(all_three):
    for node in all_three:
        (node.directory / "bad list").write_text("# one\n1K 1 1K maybe '' '' true\n")
        for words, code, text in REFUSED:
            found, _, err = node.sh("leoronic_" + words)
            assert found == code and text in err.decode(), (words, err)


@pytest.mark.slow
def test_a_ghost_forwards_large_or_abandoned_calls_and_answers_local_ones(all_three):
    first, _, ghost = all_three
    task = ghost.add("true", "worker:tag never")
    waiting = start_utility(ghost, "leoronic_wait " + task)
    time.sleep(0.3)
    waiting.kill()
    waiting.communicate()
    ids = ghost.add_all(["echo %d" % i for i in range(2000)], "worker:tag never")
    assert len(set(ids)) == 2000
    ghost.call("leoronic_del_task", task, *ids)
    assert ghost.call("leoronic_get_tags") == "spooky\n"
    for words in (["task_format"], ["run", "--help"], ["add_tag", "--help"]):
        assert ghost.ask(*words) == first.ask(*words)
    assert "Traceback" not in first.told() + ghost.told()


@pytest.mark.slow
def test_a_killed_clairvoyant_ends_a_call_with_3_and_the_next_one_takes_over(own_nodes):
    first, second, ghost = own_nodes
    task = ghost.add("echo begun; sleep 600", "worker:is " + second.address)
    waiting = start_utility(ghost, "leoronic_get_output --follow " + task)
    assert waiting.stdout.readline() == b"begun\n"
    first.kill9()
    _, err = waiting.communicate(timeout=PATIENCE_S)
    assert waiting.returncode == 3 and b"the link to the comrade broke" in err
    until("another comrade serves it", lambda: ghost.ask("get_queue")[0] == 0)
    until("it is lost", lambda: second.members()[first.address]["state"] == "lost")
    code, out, err = second.ask("get_all_files", "all")
    assert code == 1 and out.count(b" new, ") == 2
    assert b"%s: it can't be reached" % first.address.encode() in err
    second.kill9()
    until("it has no comrade", lambda: ghost.ask("get_all_files")[0] == 3)


def test_parallel_downloads_on_a_64_kbit_link_do_not_look_like_a_stall():
    round_s = 2 * COMING_MAX * streams.PIECE_BYTES / 8000
    assert round_s < STALL_S
