"""Tests of real Snakemake workflows, on a node that cannot see their directory."""

import json
import os
import shutil
import signal
import sys

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.nodes import until
from tests.support.pools.workflows import (
    contents,
    installed_snakemake,
    run,
    start,
    tasks,
    write_files,
)

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.version_info < (3, 11), reason="Snakemake needs 3.11"),
    pytest.mark.timeout(400),  # The first run installs Snakemake.
]

WORKFLOW = r"""
import os
envvars: "GREETING"
os.environ["SET_HERE"] = "by the Snakefile"
shell.prefix("set -eu; PREFIXED=yes; ")
NAMES = glob_wildcards("data/{name}.txt").name

rule total:
    input: expand("parts/{name}", name=sorted(NAMES))
    output: "total.txt", temp("unused")
    shell:
        "test -d {resources.tmpdir}; touch unused; "
        'for part in {input:q}; do cat "$part"/x*; done >total.txt'

rule split:
    input: "sorted/{name}.txt"
    output: directory("parts/{name}"), touch("flags/{name}")
    shell:
        "mkdir {output[0]:q}; split -l 1 {input:q} {output[0]:q}/x; "
        "cp $(echo detros | rev)/{wildcards.name:q}.txt.idx {output[0]:q}"

rule sort:
    input: "data/{name}.txt"
    output: temp("sorted/{name}.txt")
    log: "logs/{name}.log"
    threads: 2
    shell:
        "sort {input:q} >{output:q}; "
        'echo {threads} $MKL_NUM_THREADS $PREFIXED "$GREETING" $SET_HERE '
        ">{output:q}.idx"
"""

OTHER_RULES = """
rule script:
    input: "second"
    output: protected("result")
    threads: 2
    script: "scripts/shout.py"
rule first:
    output: temp("first")
    group: "chain"
    shell: "echo one >{output}"
rule second:
    input: "first"
    output: temp("double")
    group: "chain"
    shell: "cat {input} {input} >{output}"
rule third:
    input: "double"
    output: "second"
    group: "chain"
    shell: "test ! -e first; cat {input} >{output}"
"""
SCRIPT = """
text = open(snakemake.input[0]).read().upper()
open(snakemake.output[0], "w").write(text + str(snakemake.threads))
"""

# Each rule needs files that it does not declare. Those named *.big are too large to be
# sent as small files nearby, and no other rule's are named.
UNDECLARED = {
    "config/config.yaml": "samples: config/samples.tsv\ntable: data/config.big\n",
    "config/samples.tsv": "a b\n",
    "workflow/Snakefile": """
configfile: "config/config.yaml"
from common import SUFFIX
SAMPLES = open(config["samples"]).read().split()
rule all:
    input: expand("out/{name}" + SUFFIX, name=["tool", "cached", "script", "node"])
rule tool:
    output: "out/tool.txt"
    params: table="data/tool.big"
    shell: "python3 {workflow.basedir}/scripts/tool.py {params.table} >{output}"
rule cached:
    input: workflow.source_path("cached.big")
    output: "out/cached.txt"
    params: note=workflow.source_path("note")
    shell: "wc -c <{input} | cat - {params.note} >{output}"
rule script:
    input: workflow.source_path("cached.big")
    output: "out/script.txt"
    params: tables=["data/params.big"], samples=SAMPLES
    script: "scripts/sizes.py"
rule node:
    output: "out/node.txt"
    shell: "test -d {resources.tmpdir}; wc -c data/shell.b* >{output}"
""",
    "workflow/common.py": "SUFFIX = '.txt'\n",
    "workflow/note": "a note\n",
    "workflow/scripts/helper.py": "from os.path import getsize as size\n",
    "workflow/scripts/tool.py": """
import sys
from helper import size
print(size(sys.argv[1]), open("config/config.yaml").read())
""",
    "workflow/scripts/sizes.py": """
from helper import size
paths = [*snakemake.input, *snakemake.params.tables, snakemake.config["table"]]
print(*map(size, paths), snakemake.params.samples, file=open(snakemake.output[0], "w"))
""",
    "workflow/cached.big": "x" * 2_000_000,
    "data/tool.big": "x" * 2_000_001,
    "data/params.big": "x" * 2_000_002,
    "data/config.big": "x" * 2_000_003,
    "data/shell.big": "x" * 2_000_004,
}

FAILING = """
rule all:
    input: "failed", "asked", "forgotten", "empty", "kept"
rule empty:
    output: ensure("empty", non_empty=True)
    shell: "touch {output}"
rule kept:
    output: update("kept")
    shell: "echo more >>{output}; false"
rule failed:
    output: "failed"
    log: "logs/failed.log"
    shell: "echo half >{output}; echo why >{log}; false | true"
rule asked:
    output: "asked"
    threads: 2
    resources: mem_mb=lambda wildcards, attempt: 64 * attempt
    shell: "echo $LEORONIC_CORES $LEORONIC_MEMORY >{output}"
rule forgotten:
    output: "forgotten"
    shell: "echo $LEORONIC_MEMORY >memory"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        links = tmp_path_factory.mktemp("bin")
        (links / "snakemake").symlink_to(installed_snakemake())
        patch.setenv("PATH", f"{links}:{os.environ['PATH']}")
        with distant_cluster(tmp_path_factory, first=181) as started:
            yield started


def project(cluster, name, snakefile):
    folder = cluster.top / name
    folder.mkdir()
    (folder / "Snakefile").write_text(snakefile)
    return folder


def test_a_workflow_produces_the_same_files_as_a_local_run(cluster):
    here, there = (project(cluster, name, WORKFLOW) for name in ("here", "there"))
    for folder in (here, there):
        (folder / "data").mkdir()
        (folder / "data/a.txt").write_text("pear\napple\n")
        (folder / "data/b c.txt").write_text("plum\n")
        (folder / "data/b c.txt").chmod(0o600)  # never sent as a small file nearby
        (folder / "parts/a").mkdir(parents=True)
        (folder / "parts/a/xstale").write_text("from an earlier run\n")
    earlier = len(tasks(cluster, "done"))
    local = start(cluster, here, "--cores=2", "--forceall")
    code, printed = run(cluster, there, "--executor=leoronic", "-j4", "--forceall")
    assert local.communicate() and local.returncode == 0
    assert code == 0, printed
    assert contents(there) == contents(here), printed
    assert (there / "total.txt").read_text() == "apple\npear\nplum\n"
    index = (there / "parts/a/a.txt.idx").read_text()
    assert index == "2 2 yes it's $here by the Snakefile\n"
    done = tasks(cluster, "done")[earlier:]
    assert len(done) == 5
    assert sum("--target-jobs" in json.dumps(task) for task in done) == 1
    assert len(list(there.glob(".snakemake/log/*"))) == 1
    assert not list(there.glob(".snakemake/**/*.~1~"))


def test_scripts_and_groups_are_run_by_the_snakemake_of_the_node(cluster, tmp_path):
    for name in ("snakemake", "bash", "cat", "dd"):  # Minimal machines have no git.
        (tmp_path / name).symlink_to(shutil.which(name, path=cluster.home.env["PATH"]))
    folder = project(cluster, "other", OTHER_RULES)
    (folder / "scripts").mkdir()
    (folder / "scripts/shout.py").write_text(SCRIPT)
    options = "--executor=leoronic", "-j4"
    code, printed = run(cluster, folder, *options, PATH=str(tmp_path))
    assert code == 0, printed
    assert set(contents(folder)) == {
        "Snakefile",
        "scripts/shout.py",
        "second",
        "result",
    }
    assert (folder / "result").read_text() == "ONE\nONE\n2"
    assert not (folder / "result").stat().st_mode & 0o222
    assert "Nothing to be done" in run(cluster, folder, "--dry-run")[1]


def test_an_active_venv_does_not_rule_out_a_node_with_its_own_snakemake(cluster):
    venv = cluster.top / "venv"  # The node cannot see it.
    write_files(venv, {"pyvenv.cfg": "", "bin/snakemake": ""})
    (venv / "bin/snakemake").chmod(0o755)
    snakefile = 'rule a:\n    output: "a"\n    run: shell("echo done >a")\n'
    folder = project(cluster, "active", snakefile)
    path = f"{venv}/bin:{cluster.home.env['PATH']}"
    code, printed = run(cluster, folder, "--executor=leoronic", "-j1", PATH=path)
    assert code == 0, printed
    assert (folder / "a").read_text() == "done\n"


def test_scripts_and_files_that_rules_do_not_declare_are_sent(cluster):
    folder = cluster.top / "undeclared"
    write_files(folder, UNDECLARED)
    code, printed = run(cluster, folder, "--executor=leoronic", "-j4", "--keep-going")
    assert code == 0, printed
    assert {path.stem: path.read_text() for path in folder.glob("out/*")} == {
        "tool": "2000001 %s\n" % UNDECLARED["config/config.yaml"],
        "cached": "2000000\na note\n",
        "script": "2000000 2000002 2000003 ['a', 'b']\n",
        "node": "2000004 data/shell.big\n",
    }


def test_a_file_that_vanishes_while_a_job_is_added_does_not_fail_the_job(cluster):
    # Each old output looks like an index of the other job's input, until it is removed.
    snakefile = """
rule all:
    input: "ref.a", "ref.b", "two"
rule index:
    input: "ref"
    output: "ref.{kind}"
    shell: "echo new >{output} # a comment"
rule two:
    output: "two"
    shell: "exit 2"
"""
    folder = project(cluster, "vanishing", snakefile)
    for name in ("ref", "ref.a", "ref.b"):
        (folder / name).write_text("old\n")
    earlier = len(tasks(cluster, "failed"))
    options = ["--executor=leoronic", "-j4", "--forceall", "--keep-going"]
    code, printed = run(cluster, folder, *options)
    assert [contents(folder).get("ref." + kind) for kind in "ab"] == [b"new\n"] * 2
    assert code == 1 and "leoronic run returned 2" in printed
    assert len(tasks(cluster, "failed")) == earlier + 1


def test_failures_leave_logs_and_no_outputs_and_resources_are_passed_on(cluster):
    folder = project(cluster, "failing", FAILING)
    (folder / "forgotten").write_text("from an earlier run\n")
    (folder / "kept").write_text("precious\n")
    options = ["--keep-going", "--forceall", "--default-resources"]
    code, printed = run(cluster, folder, "--executor=leoronic", "-j4", *options)
    assert code == 1
    left = {"Snakefile", "asked", "kept", "logs/failed.log", "memory"}
    assert set(contents(folder)) == left, printed
    assert (folder / "kept").read_text() == "precious\n"
    assert (folder / "logs/failed.log").read_text() == "why\n"
    assert "mem_mb=1000" in printed
    assert "Error in rule failed" in printed and "MissingOutputException" in printed
    assert (folder / "asked").read_text() == "2 64000000\n"
    assert int((folder / "memory").read_text()) < 500e6


@pytest.mark.parametrize("kill", [os.killpg, os.kill], ids=["terminal", "alone"])
def test_ctrl_c_stops_running_and_waiting_tasks(cluster, kill):
    snakefile = """
rule all:
    input: "runs", "waits"
rule runs:
    output: "runs"
    shell: "touch {output}; sleep 600"
rule waits:
    output: "waits"
    threads: 999
    shell: "touch {output}"
"""
    folder = project(cluster, kill.__name__, snakefile)

    def unfinished():
        return len(tasks(cluster, "running")), len(tasks(cluster, "waiting"))

    process = start(cluster, folder, "--executor=leoronic", "-j4")
    try:
        until("one task runs and one waits", lambda: unfinished() == (1, 1), 120)
        advice = next(line for line in process.stdout if "999 cores" in line)
        assert "add: --cores " in advice
        assert any("cores: no node has 999" in line for line in process.stdout)
        kill(process.pid, signal.SIGINT)
        process.communicate(timeout=60)
    finally:
        process.kill()
    assert process.returncode != 0
    until("no task is left", lambda: unfinished() == (0, 0))
    assert set(contents(folder)) == {"Snakefile"}
