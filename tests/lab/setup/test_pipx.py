"""Installing with pipx itself, which is fetched from the package index."""

import os

from tests.support.helpers import copy_program
from tests.support.versions.package_builds import first_session, install, run


def test_pipx_installs_the_command_and_a_node_that_finds_psutil(tmp_path):
    folder = copy_program(tmp_path / "leoronic")
    install(tmp_path / "tool", "pipx")
    places = {"PIPX_HOME": tmp_path / "pipx", "PIPX_BIN_DIR": tmp_path / "bin"}
    places["PIPX_MAN_DIR"] = tmp_path / "man"
    env = {**os.environ, **{name: str(path) for name, path in places.items()}}
    run(tmp_path / "tool/bin/pipx", "install", folder, env=env)
    python = tmp_path / "pipx/venvs/leoronic/bin/python"
    env = first_session(tmp_path, tmp_path / "bin", python)
    assert (tmp_path / "man/man1/leoronic.1").exists()
    script = "LEORONIC_YIELD=on leoronic --background >&2; trap 'leoronic stop' EXIT"
    script += "; p=$(sed -n 3p ~/.leoronic/*/control); for i in {1..200}; do "
    script += "grep -q psutil /proc/$p/maps && exit; sleep 0.1; done; false"
    run("bash", "-c", script, cwd=str(tmp_path / "work"), env=env)
