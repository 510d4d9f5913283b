"""Real projects are built and tested in views, with the result of a local bash.

    TESTS_PROJECTS=FOLDER bash tests/run --lab
    tests/lab/bare_machines/test_real_projects.py

FOLDER has unpacked projects that build offline with the programs in /usr/bin.
"""

import os
import shutil
from pathlib import Path

import pytest

from tests.support.machines.bare_lan import Setup, bare_lan

pytestmark = pytest.mark.timeout(1800)
FOLDER = os.environ.get("TESTS_PROJECTS")
PROJECTS = sorted(Path(FOLDER).iterdir()) if FOLDER else []
LINES = {  # by a file that the project has
    "configure": ["./configure", "make", "make check"],
    "CMakeLists.txt": ["cmake -B b", "cmake --build b", "cd b && ctest"],
    "Cargo.toml": ["cargo build --offline", "cargo test --offline"],
    "pom.xml": ["mvn -B -q compile", "mvn -B -q package"],
    "package.json": ["npm test", "npm pack"],
}


@pytest.fixture(scope="module", params=["a bare machine", "the laptop alone"])
def lan(request):
    is_alone = request.param == "the laptop alone"
    with bare_lan(*[Setup()] * (not is_alone), is_drained=not is_alone) as started:
        yield started


def names_after(caller, project, how):
    """Run a project's lines in a new copy, and return the names of all its files."""
    top = caller.user_home / project.name
    shutil.rmtree(str(top), ignore_errors=True)
    shutil.copytree(str(project), str(top), symlinks=True)
    caller.own(top)
    for line in next(LINES[name] for name in LINES if (top / name).exists()):
        code, out, err = caller.sh(f"{how} '{line}'", 900, cwd=top)
        print(how, line, *(e for e in err.splitlines() if e.startswith(b"leoronic")))
        assert code == 0, (out + err).decode(errors="replace")[-4000:]
        assert b"was moved" not in err and b"plain workspace" not in err
    return {str(path.relative_to(top)) for path in top.rglob("*")}


@pytest.mark.parametrize("project", PROJECTS, ids=lambda path: path.name)
def test_a_project_is_built_and_tested(lan, project):
    remote = names_after(lan.first, project, "leoronic_run --mirror")
    local = names_after(lan.first, project, "bash -c")
    varying = "/incremental/", "/surefire/"  # Their names are random, or times.
    assert not [name for name in remote ^ local if not any(v in name for v in varying)]
