"""Running Snakemake as a user of a DistantCluster. Its venv is not activated."""

import json
import signal
import subprocess
import sys
from functools import lru_cache
from pathlib import Path

from tests.support.helpers import CHECKOUT

REQUIREMENT = "snakemake==9.27.2"


@lru_cache(maxsize=1)
def installed_snakemake():
    script = 'source "$0"; environment "$@"'
    words = [CHECKOUT / "tests/environments.bash", sys.executable, "snakemake"]
    command = ["bash", "-c", script, *words, REQUIREMENT]
    python = subprocess.check_output(command, text=True).strip()
    return Path(python).with_name("snakemake")


def write_files(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def start(cluster, folder, *options, **more):
    env = dict(cluster.home.env, PYTHONPATH=str(CHECKOUT / "python"), **more)
    return subprocess.Popen(
        [installed_snakemake(), "--scheduler=greedy", "--latency-wait=0", *options],
        cwd=folder,
        env=dict(env, GREETING="it's $here"),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


def run(cluster, folder, *options, **env):
    process = start(cluster, folder, *options, **env)
    try:
        printed, _ = process.communicate(timeout=180)
    finally:
        process.kill()
    return process.returncode, printed


def contents(folder):
    paths = [path.relative_to(folder) for path in folder.rglob("*") if path.is_file()]
    return {
        str(path): (folder / path).read_bytes()
        for path in paths
        if ".snakemake" not in path.parts
    }


def tasks(cluster, state):
    return json.loads(cluster.home.call("leoronic_get_queue", "--json", state))
