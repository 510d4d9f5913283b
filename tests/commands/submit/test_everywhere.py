"""leoronic_run --everywhere, on real nodes."""

import socket

import pytest

from tests.support.clusters.nodes import Cluster, until


@pytest.fixture
def cluster():
    with Cluster(2, first=181) as cluster:
        yield cluster


def names(cluster):
    return ["%s@%s" % (socket.gethostname(), a) for a in cluster.addresses]


@pytest.mark.medium
def test_a_command_runs_once_on_each_node_with_its_input_and_labelled_lines(
    cluster, tmp_path
):
    (tmp_path / "note").write_text("hello\nno newline")
    line = "echo $LEORONIC_NODE; cat note; echo oops >&2"
    code, out, err = cluster.nodes[0].ask("run", "--everywhere", line, cwd=tmp_path)
    lines = [(n, text) for n in names(cluster) for text in (n, "hello", "no newline")]
    assert (code, out.decode()) == (0, "".join("%s: %s\n" % one for one in lines))
    assert all("%s: oops\n" % name in err.decode() for name in names(cluster))


@pytest.mark.medium
def test_the_exit_code_is_1_if_a_node_fails_or_is_left_out(cluster):
    node, (first, second) = cluster.nodes[0], names(cluster)
    code, _, err = node.ask("run", "--everywhere", "test $LEORONIC_NODE = " + first)
    assert code == 1 and "failed on " + second in err.decode()
    assert node.ask("run", "--everywhere", "--on", first, "true")[0] == 2
    node.call("leoronic_drain", second)
    until("draining", lambda: len(node.ready()) == 1)
    code, out, err = node.ask("run", "--everywhere", "echo here")
    assert (code, out.decode()) == (1, first + ": here\n")
    assert "did not run on %s, which is draining" % second in err.decode()
