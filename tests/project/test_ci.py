"""The stages of .ci/run, with stand-ins for the linters and the tests."""

import os
import shutil
import subprocess

import pytest

from tests.support.helpers import CHECKOUT

pytestmark = pytest.mark.medium
ENVIRONMENTS = """
keep_mounts_private() { :; }; use_ram_disk() { :; }; debian_root() { :; }
has_system_python() { :; }; cache_folder() { :; }; find_python() { :; }
find_version() { echo "$PWD/bin/python$1"; }
environment() { echo "$PWD/bin/python"; }
"""
STAND_IN = """#!/bin/bash
line="ran ${0##*/} $*"
echo "$line"
[[ $line != *"${HELD:-?}"* ]] || until [[ -e go ]]; do sleep 0.05; done
[[ $line != *"${FAILING:-?}"* ]]
"""
TOOLS = "apt-get python python3.7 ruff shellcheck shfmt vermin".split()
LINTERS = "ran ruff check", "-m mypy", "ran python3.7 -c", "ran shfmt"
TIMED, FUZZER, SLOW = "-m timed", "--fuzz", "--durations"


@pytest.fixture
def start(tmp_path):
    for name in (".ci/as_newcomer", "tests/run", *("bin/" + tool for tool in TOOLS)):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(STAND_IN)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "tests/environments.bash").write_text(ENVIRONMENTS)
    script = shutil.copy(str(CHECKOUT / ".ci/run"), str(tmp_path / ".ci"))
    return lambda *words, **env: subprocess.Popen(
        ["bash", script, *words],
        env=dict(os.environ, PATH=f"{tmp_path}/bin:{os.environ['PATH']}", **env),
        stdout=subprocess.PIPE,
        text=True,
    )


@pytest.mark.parametrize(
    "words, failing, code, steps",
    [
        ([], "", 0, [*LINTERS, TIMED, FUZZER, SLOW]),
        ([], "-m mypy", 1, [*LINTERS[:2]]),
        ([], TIMED, 1, [*LINTERS, TIMED, FUZZER]),
        ([], "--no-psutil", 1, [*LINTERS, TIMED]),
        ([], SLOW, 1, [*LINTERS, TIMED, FUZZER, SLOW]),
        (["--short"], "", 0, [*LINTERS]),
        (["--short"], "--quick --medium", 1, [*LINTERS]),
        (["--shrot"], "", 2, []),
    ],
)
def test_it_stops_after_the_first_stage_that_fails(start, words, failing, code, steps):
    run = start(*words, FAILING=failing)
    out = run.communicate()[0]
    found = [step for step in (*LINTERS, TIMED, FUZZER, SLOW) if step in out]
    assert (run.returncode, found) == (code, steps), out


@pytest.mark.parametrize("step", [TIMED, FUZZER])
def test_it_prints_a_line_while_its_step_is_still_running(start, step, tmp_path):
    run = start(HELD=step)
    try:
        assert any(step in line for line in run.stdout)
    finally:
        (tmp_path / "go").touch()
        run.communicate()
