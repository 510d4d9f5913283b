"""Which programs a seven-field task prefers to find, and real nodes that lack them."""

import random
import shlex

import pytest

from commands.seven_fields.batch import LOOKED_UP_MAX
from commands.seven_fields.command_reading import read_command, read_fully
from tests.support.clusters.nodes import Cluster
from tests.support.clusters.real_ghosts import GhostCluster
from tests.support.fakes.offline_comrade import OfflineComrade, task
from tests.support.helpers import copy_program, until

LINES = {
    "jq . a.json": "jq",
    "cat a | jq . >b; sort b": "cat jq",
    "cd data && timeout 5 /opt/bin/tool": "timeout /opt/bin/tool",
    "~/bin/tool 1": "~/bin/tool",
    "./tool; bin/tool": "",
    "echo hello world": "",
    "if test -e a; then jq .; fi": "",
    "command -v jq || exit": "",
    "notify 2>/dev/null": "",
    "source env.sh; jq .": "",
    "PATH=bin:$PATH jq .": "",
}


def programs_of(record):
    return " ".join(text.partition(" ")[2] for text in record.needs.programs)


@pytest.mark.parametrize("line", LINES)
def test_only_programs_that_the_line_cannot_do_without_count(line):
    comrade = OfflineComrade()
    comrade.add(line)
    assert programs_of(comrade.records()[0]) == LINES[line]


def test_a_program_that_is_sent_along_does_not_count():
    comrade = OfflineComrade()
    tool = comrade.directory / "tool"
    tool.touch()
    comrade.add(f"{tool} | jq .", FILES=str(tool))
    assert programs_of(comrade.records()[0]) == "jq"


def test_the_quick_reading_of_plain_lines_agrees_with_the_parser():
    words = """jq a.1 ./x /opt/x 5 -l -c -v -exec x=1 PATH=/a >f <f >>f 2>f | && ;
        cat cd echo true timeout nice env xargs find bash sh time exec command which
        type eval source . export if then fi for in do done while trap sudo""".split()
    rng = random.Random(1)
    for _ in range(4000):
        line = " ".join(rng.choices(words, k=rng.randint(1, 6)))
        assert read_command(line) == read_fully(line), line


def test_the_same_task_has_the_same_id_whoever_adds_it():
    comrade = OfflineComrade()
    comrade.ask("add_task", *task(COMMANDS="jq .", ID="a"), tty="n")
    assert comrade.add("jq .", ID="a") == "a"
    (record,) = comrade.records()
    other = OfflineComrade()
    other.add("jq .", ID="a")
    assert record.needs.is_nested and other.records()[0].key == record.key


def test_the_nodes_look_up_a_limited_number_of_programs():
    comrade = OfflineComrade()
    comrade.ask("drain")
    lines = (f"1 1 1 true '' '' /jobs/{n}" for n in range(LOOKED_UP_MAX + 50))
    assert comrade.ask("add_tasks_from_str", "\n".join(lines)).code == 0
    comrade.add("/jobs/0")
    assert len(comrade.core.scheduler.requirements) == LOOKED_UP_MAX
    assert programs_of(comrade.records()[-1]) == "/jobs/0"


def give_tool(node):
    """Put a program on one node's PATH, before that starts."""
    tool = node.directory / "bin/only-here"
    tool.parent.mkdir()
    tool.write_text('#!/bin/sh\necho "$LEORONIC_ADDRESS"\n')
    tool.chmod(0o755)
    node.env["PATH"] += f":{tool.parent}"


@pytest.mark.medium
def test_tasks_go_to_the_one_machine_that_has_their_program():
    cluster = Cluster(3)
    lacking, _, having = cluster.nodes
    having.env["LEORONIC_CORES"] = "1"
    give_tool(having)
    with cluster:
        for node in cluster.nodes:
            node.call("leoronic_add_tag", "all")
        for conditions in "", "tag all":
            assert (
                lacking.run("only-here", conditions).decode().strip() == having.address
            )
        blocker = lacking.add("sleep 600", "worker:is " + having.address)
        until("it runs", lambda: lacking.state(blocker) == "running")
        tasks = lacking.add_all(["only-here | cat"] * 10)
        why = "it lacks only-here, which"
        until("why says it", lambda: why in lacking.call("leoronic_why", tasks[0]))
        lacking.call("leoronic_del_task", blocker)
        assert lacking.wait(*tasks) == 0
        having.call("leoronic_drain")
        until("it is known", lambda: having.address not in lacking.ready())
        last = lacking.add("only-here")
        assert lacking.wait(last) == 1 and lacking.row(last)["exit"] == 127


@pytest.mark.medium
def test_a_ghost_is_preferred_too():
    cluster = GhostCluster(1, 1)
    (comrade,), (ghost,) = cluster.nodes, cluster.ghosts
    give_tool(ghost)
    with cluster:
        assert comrade.wait(*comrade.add_all(["only-here"] * 10)) == 0


@pytest.mark.medium
def test_a_parent_on_the_only_such_core_does_not_wait_forever(tmp_path):
    cluster = Cluster(2, env={"LEORONIC_CORES": "1"})
    program = copy_program(tmp_path / "copy")
    with (program / "cluster/scheduling/rules/preferring.py").open("a") as file:
        file.write("NESTED_S = 1.0\n")
    for node in cluster.nodes:
        node.program = program
    lacking, having = cluster.nodes
    give_tool(having)
    child = (
        "leoronic_add_task 1 1 1 true '' '' 'only-here | cat; echo $LEORONIC_ADDRESS'"
    )
    source = "source " + shlex.quote(str(program / "leoronic_utilities"))
    parent = f"only-here; {source}; {child} >/dev/null; leoronic_logs --follow last"
    with cluster:
        assert lacking.run(parent).decode().split() == [having.address, lacking.address]
