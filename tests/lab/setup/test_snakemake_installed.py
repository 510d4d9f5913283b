"""Both recipes of docs/reference/snakemake.md, from a new virtual environment on."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, copy_program

SNAKEFILE = """
rule all:
    input: "result"
rule work:
    output: "result"
    threads: 2
    shell: "echo $LEORONIC_CORES >{output}"
"""


@pytest.mark.skipif(sys.version_info < (3, 11), reason="Snakemake needs 3.11")
@pytest.mark.timeout(900)
def test_the_documented_lines_install_and_run_a_workflow(tmp_path):
    source, venv = copy_program(tmp_path / "leoronic"), tmp_path / "venv"
    subprocess.run([sys.executable, "-m", "venv", str(venv)], check=True)
    path = {"PATH": "%s/bin:%s" % (venv, os.environ["PATH"])}
    page = (CHECKOUT / "docs/reference/snakemake.md").read_text()
    recipes = re.findall(r"```sh\n(pip install .*)\n(snakemake .*)\n```", page)
    assert len(recipes) == 2
    for number, (install, run) in enumerate(recipes):
        env = {**os.environ, **path}
        subprocess.run(["bash", "-c", install], cwd=str(source), env=env, check=True)
        folder = tmp_path / ("workflow%d" % number)
        folder.mkdir()
        (folder / "Snakefile").write_text(SNAKEFILE)
        with Member(env={"LEORONIC_CORES": "2"}) as node:
            code, _, err = node.sh(run, timeout=180, cwd=folder, env=path)
            assert code == 0, err.decode()
            assert list(node.states().values()) == ["done"]
        assert (folder / "result").read_text() == "2\n"
