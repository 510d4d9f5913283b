"""A grant comes from the leader, and may overtake what other comrades have to say."""

from itertools import permutations

import pytest

from tests.support.clusters.nodes import Cluster
from tests.support.helpers import copy_program

pytestmark = pytest.mark.slow


def test_a_step_of_a_chain_waits_for_the_news_of_the_step_before():
    cluster = Cluster(3)
    program = copy_program(cluster.nodes[0].top / "program")
    with (program / "cluster/replication/replication.py").open("a") as file:
        file.write("SOON_S = 0.7\n")
    for name, node in zip("abc", cluster.nodes):
        node.program, node.env["LEORONIC_TAGS"] = program, name
    with cluster:
        home = cluster.nodes[0]
        folder = home.top / "project"
        folder.mkdir()
        for first, second in permutations("abc", 2):
            script = f"""
                leoronic_add --on {first} 'sleep 0.2; echo 1 >{first}' >/dev/null
                leoronic_run -n --on {second} --after "$LEORONIC_ID" 'cat * | wc -l'
                leoronic_wait; rm ./*
            """
            assert home.sh(script, cwd=folder)[:2] == (0, b"1\n"), (first, second)
