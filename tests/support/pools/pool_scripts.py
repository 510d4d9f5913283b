"""Running scripts that use a pool on a real node."""

import subprocess
import sys
from functools import lru_cache
from pathlib import Path

import pytest

from tests.support.helpers import CHECKOUT


def _find_versions():
    """Return the oldest Python, the newest and one between, as far as installed."""
    pyenv = Path("~/.pyenv/versions").expanduser()
    found = {
        version: str(path)
        for version in ("3.7", "3.11", "3.13")
        for path in pyenv.glob(version + ".*/bin/python3")
    }
    if IS_NEWEST:
        found.pop("3.13", None)
        found["%d.%d" % sys.version_info[:2]] = sys.executable
    elif sys.version_info[:2] == (3, 11):
        found["3.11"] = str(Path(sys.executable).resolve())
    return found


IS_NEWEST = sys.version_info >= (
    3,
    14,
)  # Then the tests were started to check this one.
VERSIONS = _find_versions()
HERE = sys.executable if IS_NEWEST else VERSIONS.get("3.11", sys.executable)
NEWEST = HERE if IS_NEWEST else VERSIONS.get("3.13", HERE)
# A script that starts with this runs the calls of a named pool as tasks. Otherwise the
# pool chooses by how long its imports happen to take.
AS_TASKS = """
from leoronic.pool.router import Router

Router._prefers_workers = lambda *_: False
"""
LIBRARIES = (
    *("cloudpickle", "joblib", "scikit-learn", "scipy", "dask", "ipykernel"),
    *("pydantic", "matplotlib", "attrs"),
)


@lru_cache(maxsize=None)
def scientific_python():
    """Return an interpreter with the libraries that the pool's users have."""
    if sys.version_info < (3, 11):
        pytest.skip("current versions of the libraries need Python 3.11 or newer")
    script = 'source "$0"; environment "$@"'
    words = [str(CHECKOUT / "tests" / "environments.bash"), HERE, "pool", *LIBRARIES]
    return subprocess.check_output(["bash", "-c", script, *words], text=True).strip()


def python_of(version):
    """Return a Python of some version, which is installed if necessary."""
    script = 'source "$0"; find_version "$1" || install_version "$1"'
    words = ["bash", "-c", script, str(CHECKOUT / "tests/environments.bash"), version]
    found = subprocess.run(words, stdout=subprocess.PIPE, text=True).stdout.strip()
    return found or pytest.skip(f"this machine has no Python {version}")


@lru_cache(maxsize=None)
def _compile_package(python, program):
    """Scripts write no bytecode, so each would otherwise compile the whole package."""
    subprocess.run([python, "-m", "compileall", "-qq", str(program / "python")])


def begin(node, folder, text, python=HERE, program=CHECKOUT, **names):
    """Start a script on a node's machine. Each of `names` is replaced in its text."""
    for name, value in names.items():
        text = text.replace(name, repr(value))
    (folder / "script.py").write_text(text)
    _compile_package(python, program)
    env = dict(node.env, PYTHONPATH=str(program / "python"))
    env["PYTHONDONTWRITEBYTECODE"] = "1"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    words = [python, "script.py"]
    return subprocess.Popen(words, cwd=str(folder), env=env, text=True, **pipes)


def run(node, folder, text, seconds=50, **more):
    """Run a script, which must succeed, and return its standard output."""
    script = begin(node, folder, text, **more)
    try:
        out, err = script.communicate(timeout=seconds)
    finally:
        script.kill()
    assert script.returncode == 0, err
    return out
