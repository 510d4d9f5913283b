"""Running scripts that use a pool on a real node."""

import os
import subprocess
import sys

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.nodes import Cluster

VERSIONS = {}  # the oldest Python, the newest and one between, if they are here
HERE = VERSIONS.get("3.11", sys.executable)
NEWEST = VERSIONS.get("3.13", HERE)


def start(cluster):
    """Start nodes, each with a python3 of another version."""
    pythons = list(VERSIONS.values()) or [sys.executable]
    for i, node in enumerate(cluster.nodes):
        folder = os.path.dirname(pythons[i % len(pythons)])
        node.env["PATH"] = folder + ":" + os.environ["PATH"]
    cluster.start()
    return cluster


@pytest.fixture(scope="module")
def three():
    cluster = Cluster(3, first=81, env={"LEORONIC_CORES": "2"})
    try:
        yield start(cluster)
    finally:
        cluster.close()


def begin(node, folder, text, python=HERE, program=CHECKOUT, **names):
    """Start a script of a user of that node."""
    for name, value in names.items():
        text = text.replace(name, repr(value))
    (folder / "script.py").write_text(text)
    env = dict(node.env, PYTHONPATH=str(program / "python"))
    env["PYTHONDONTWRITEBYTECODE"] = "1"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    words = [python, "script.py"]
    return subprocess.Popen(words, cwd=str(folder), env=env, text=True, **pipes)


def run(node, folder, text, seconds=50, **more):
    """Run a script, and give what it prints; it must succeed."""
    script = begin(node, folder, text, **more)
    try:
        out, err = script.communicate(timeout=seconds)
    finally:
        script.kill()
    assert script.returncode == 0, err
    return out


@pytest.fixture
def script(three, tmp_path):
    return lambda text, **more: run(three.nodes[0], tmp_path, text, **more)
