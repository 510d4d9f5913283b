"""leoronic_run --everywhere, on real nodes."""

import socket

import pytest

from tests.support.nodes import Cluster, until


@pytest.fixture(scope="module")
def two():
    with Cluster(2, first=181) as cluster:
        yield cluster


def names(cluster):
    return ["%s@%s" % (socket.gethostname(), a) for a in cluster.addresses]


def test_it_runs_once_on_each_node_with_its_input_and_labels_each_line(two, tmp_path):
    (tmp_path / "note").write_text("hello\nno newline")
    line = "echo $LEORONIC_NODE; cat note; echo oops >&2"
    code, out, err = two.nodes[0].ask("run", "--everywhere", line, cwd=tmp_path)
    lines = [(n, text) for n in names(two) for text in (n, "hello", "no newline")]
    assert (code, out.decode()) == (0, "".join("%s: %s\n" % one for one in lines))
    assert all("%s: oops\n" % name in err.decode() for name in names(two))


def test_a_failure_on_one_node_or_a_node_left_out_gives_exit_1(two):
    node, (first, second) = two.nodes[0], names(two)
    code, _, err = node.ask("run", "--everywhere", "test $LEORONIC_NODE = " + first)
    assert code == 1 and "failed on " + second in err.decode()
    assert node.ask("run", "--everywhere", "--on", first, "true")[0] == 2
    node.call("leoronic_drain", second)
    until("draining", lambda: len(node.ready()) == 1)
    code, out, err = node.ask("run", "--everywhere", "echo here")
    assert (code, out.decode()) == (1, first + ": here\n")
    assert "did not run on %s, which is draining" % second in err.decode()
