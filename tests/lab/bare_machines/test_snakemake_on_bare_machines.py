"""Snakemake's Python rules run on machines that have only Debian 11's Python.

The caller is drained. Its venv is private, and one of the workers has no views.
"""

import subprocess

import pytest

from tests.support.helpers import copy_program
from tests.support.machines.bare_lan import Setup, bare_lan
from tests.support.pools.workflows import REQUIREMENT, contents, write_files

pytestmark = pytest.mark.timeout(1200)  # with debootstrap and pip
PYTHON = "/usr/bin/python3"  # The machine's user may not be able to read any other.
FILES = {
    **{f"data/{n}.yaml": f"values: [{n}, 2.5, {n * n}]\n" for n in range(3)},
    "work/scripts/means.py": "from statistics import fmean as mean\n",
    "work/scripts/mean.py": """
import sys, yaml
from means import mean
values = yaml.safe_load(open(snakemake.input[0]))["values"]
print(mean(values), sys.version, yaml.__version__, file=open(snakemake.output[0], "w"))
""",
    "work/Snakefile": """
rule total:
    input: expand("out/{n}.mean", n=sorted(glob_wildcards("../data/{n}.yaml").n))
    output: "out/total"
    run:
        total = sum(float(open(path).read().split()[0]) for path in input)
        shell("echo {total} | figures >{output}")
rule mean:
    input: "../data/{n}.yaml"
    output: "out/{n}.mean"
    script: "scripts/mean.py"
""",
}


@pytest.fixture(scope="module")
def lan():
    if subprocess.call([PYTHON, "-c", "import ensurepip, tomllib"]):
        pytest.skip(f"Snakemake needs {PYTHON} to be 3.11 or newer, with venv")
    with bare_lan(Setup(), Setup(is_ghost=True), Setup(has_views=False)) as started:
        caller, home = started.first, started.first.user_home
        source = copy_program(home / "leoronic")
        # The lab has no route to a package index, so the wheels are fetched outside.
        subprocess.run([PYTHON, "-m", "venv", home / "builder"], check=True)
        fetch = [home / "builder/bin/python", "-m", "pip", "wheel", "--use-pep517"]
        fetch += ["-qw", home / "wheels"]
        subprocess.run([*fetch, REQUIREMENT, source], check=True)
        for name in ("leoronic", "wheels"):
            caller.own(home / name)
        caller.check("umask 077; python3 -m venv ~/venv")
        yield started


@pytest.mark.parametrize(
    "package, snakemake",
    [
        ("snakemake", "PYTHONPATH=~/leoronic/python ~/venv/bin/snakemake"),
        ("leoronic[snakemake]", "source ~/venv/bin/activate; snakemake"),
    ],
    ids=["PYTHONPATH, not activated", "pip, activated"],
)
def test_script_and_run_rules_return_the_local_values(lan, package, snakemake):
    caller, results = lan.first, []
    caller.call("leoronic_clean")
    caller.check(f"~/venv/bin/pip install -q --no-index -f ~/wheels '{package}'")
    for name, options in (("here", "-c2"), ("there", "--executor leoronic -j4")):
        folder = caller.folder(f"{name} {package}")
        write_files(folder, FILES)
        caller.own(folder)
        caller.check(f"{snakemake} {options}", folder / "work")
        results.append(contents(folder / "work/out"))
    assert results[1] == results[0] and len(results[0]) == 4
    rows = caller.rows()
    assert [row["state"] for row in rows] == ["done"] * 4
    with_views = {worker.name for worker in lan.workers if worker.setup.has_views}
    assert {row["node"] for row in rows} <= with_views
