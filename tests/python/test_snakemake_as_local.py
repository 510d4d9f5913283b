"""Workflows leave the same files as with local Snakemake. No node has Snakemake."""

import shutil
import signal
import sys

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.pools.workflows import contents, run, start, write_files

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.version_info < (3, 11), reason="Snakemake needs 3.11"),
    pytest.mark.timeout(400),  # The first run installs Snakemake.
]

ALL = """
rule all:
    default_target: True
    input: [path for each in workflow.rules for path in each.output]
"""
COMMANDS = {
    "work/module.smk": """
WORD = "module"
rule say:
    output: "module"
    shell: "echo {config[word]} {WORD} {rule} >{output}"
""",
    "work/Snakefile": r"""
config["word"] = WORD = "main"
name = "a global"
module other:
    snakefile: "module.smk"
    config: {"word": "its own"}
use rule say from other as other_say
use rule say from other as changed with:
    output: "changed"
for number in range(2):
    rule:
        output: f"loop{number}"
        shell: f"echo {number} >{{output}}"
threads = "a global"
rule hidden:
    output: "hidden"
    threads: 99
    shell: f"echo {threads} {{name}} $OMP_NUM_THREADS >{{output}}"
COMMAND = "echo early"
rule rebound:
    output: "rebound"
    shell: COMMAND + " >{output}"
COMMAND = "echo late"
rule own_shell:
    output: "own_shell"
    shell:
        "shopt -s extglob\n"
        "echo @(Snakefile) $(($$ == BASHPID)) $LINENO >{output}\n"
        'test -d "$TMPDIR" -a -d "$TEMP"; cat >>{output} <<END\nwithout an end'
rule long:
    output: "out/long"
    params: text="é'\\" * 50000
    shell: "echo {params.text:q} | cksum >{output}; cat module.smk >>{output}"
"""
    + ALL,
}
PYTHON = {
    "work/script.py": """
import os, sys, yaml
path = os.environ["PATH"].split(":")[0]
values = snakemake.config, snakemake.resources.gpu
print(sys.prefix, yaml.__file__, path, values, file=open(snakemake.output[0], "w"))
""",
    "work/Snakefile": """
rule script:
    output: "script"
    resources: gpu=4
    script: "script.py"
rule code:
    output: "code"
    shadow: "minimal"
    run: shell("echo {threads} {workflow.cores} >{output}")
rule derived:
    output: "derived"
    params: first=lambda wildcards, resources: resources.tmpdir[0]
    shell: "echo {params.first:q} " + "x" * 200000 + " >{output}"
"""
    + ALL,
}
AROUND = {
    "data/in": "declared\n",
    "data/optional": "undeclared\n",
    "work/Snakefile": """
rule upward:
    input: "../data/in"
    output: "../results/copy"
    shell: "cp {input} {output}"
rule optional:
    output: "optional"
    shell: "cat ../data/optional >{output} || true"
rule absolute:
    input: os.path.abspath("../data/in")
    output: "absolute"
    shell: "cp {input:q} {output}"
rule named:
    output: "named"
    params: os.path.abspath("../data/optional")
    shell: "cat {params:q} >{output} || true"
rule many_paths:
    output: "many"
    params: [os.path.abspath("Snakefile")] * 1100
    shell: "cat {params[0]:q} | wc -l >{output}"
"""
    + ALL,
}
GATHER = """
rule gather:
    input: expand("in/{number}", number=range(4100))
    output: "sum"
    shell: "cat {input} | cksum >{output}"
"""
MOVED = {
    "work/config.yaml": "first: 1\n",
    "work/more.yaml": "second: 2\n",
    "work/script.py": 'print(snakemake.config, file=open(snakemake.output[0], "w"))\n',
    "work/Snakefile": """
configfile: "config.yaml"
workdir: "results"
rule script:
    output: "out"
    script: "script.py"
""",
}
WILDCARDS = {
    "work/k=1.out": "the user's\n",
    "work/script.py": """
print(snakemake.wildcards.name, file=open(snakemake.output[0], "w"))
""",
    "work/Snakefile": r"""
rule all:
    input: "k=1,j=2.out", "'a'.out", "it's $HOME \\n.out", 'b,"c".twice'
rule script:
    output: "{name}.out"
    script: "script.py"
rule first:
    output: temp("{name}.once")
    group: "both"
    script: "script.py"
rule second:
    input: "{name}.once"
    output: "{name}.twice"
    group: "both"
    script: "script.py"
""",
}


def check_as_local(cluster, files, *options):
    """Run a workflow both ways at one path; return its files, and what was printed."""
    top, results = cluster.top / "project", []
    for executor in ([], ["--executor=leoronic", "-j4"]):
        shutil.rmtree(str(top), ignore_errors=True)
        write_files(top, files)
        code, printed = run(cluster, top / "work", "--cores=2", *executor, *options)
        assert code == 0, printed
        results.append(contents(top))
    assert results[1] == results[0], printed
    assert results[0].keys() > files.keys()
    assert list(top.rglob(".snakemake/metadata/*")), "the bookkeeping is gone"
    return results[0], printed


@pytest.fixture(scope="class")
def cluster(request, tmp_path_factory):
    with distant_cluster(tmp_path_factory, 185, request.cls.HAS_VIEWS) as started:
        yield started


class TestInFullViews:
    HAS_VIEWS = True

    @pytest.mark.extra
    def test_python_rules_use_the_interpreter_and_packages_of_the_caller(self, cluster):
        options = "--resources=gpu=1", "--config", r"tab=\t", "text=it's $x"
        files, _ = check_as_local(cluster, PYTHON, *options)
        assert files["work/code"] == b"1 2\n"

    def test_paths_around_the_directory_are_the_callers(self, cluster):
        _, printed = check_as_local(cluster, AROUND)
        assert "./ " not in printed, "the whole directory was sent"

    @pytest.mark.extra
    def test_a_job_may_have_more_inputs_than_a_task_has_options(self, cluster):
        files = {f"work/in/{number}": str(number) for number in range(4100)}
        check_as_local(cluster, {**files, "work/Snakefile": GATHER})

    def test_a_wildcard_may_have_commas_and_quotes(self, cluster):
        files, _ = check_as_local(cluster, WILDCARDS)
        assert files["work/k=1,j=2.out"] == b"k=1,j=2\n"

    def test_the_snakefile_may_be_outside_the_working_directory(self, cluster):
        check_as_local(cluster, MOVED, "--configfile=more.yaml")


class TestWithoutViews:
    HAS_VIEWS = False

    def test_bash_runs_the_command_that_snakemake_would_run(self, cluster):
        files, printed = check_as_local(cluster, COMMANDS)
        assert files["work/module"] == b"its own module other_say\n"
        assert files["work/hidden"] == b"2 a global 2\n"
        assert "will not come back" not in printed

    @pytest.mark.parametrize(
        "files, options, reason",
        [
            (PYTHON, [], "lacks snakemake"),
            (COMMANDS, ["--leoronic-programs=mine"], "draining"),
        ],
        ids=["no snakemake", "my programs"],
    )
    def test_a_job_that_no_node_can_run_says_why(self, cluster, files, options, reason):
        write_files(cluster.top / reason, files)
        folder = cluster.top / reason / "work"
        process = start(cluster, folder, "--executor=leoronic", "-j1", "-c1", *options)
        try:
            waits = (line for line in process.stdout if "waits for another" in line)
            assert reason in next(waits)
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=60)
        assert contents(folder.parent).keys() == files.keys()

    def test_the_callers_machine_runs_what_the_node_cannot(self, cluster):
        write_files(cluster.top / "lacking", AROUND)
        folder = cluster.top / "lacking/work"
        process = start(cluster, folder, "named", "absolute", "-eleoronic", "-j2")
        try:
            lacks = (line for line in process.stdout if "does not have your" in line)
            assert next(lacks) != next(lacks)
            cluster.home.call("leoronic_undrain")
            process.communicate(timeout=180)
            assert (folder / "named").read_text() == "undeclared\n"
            assert (folder / "absolute").read_text() == "declared\n"
            check_as_local(cluster, AROUND)
            check_as_local(cluster, MOVED, "--configfile=more.yaml")
        finally:
            process.kill()
            cluster.home.call("leoronic_drain")
