"""The node, the shell and the pool find the same state directory."""

import os
import pwd
import subprocess
from types import SimpleNamespace

import pytest

from leoronic.shared.control import _state_directories
from node.config.node_settings import _path
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import CHECKOUT
from tests.support.pools.pool_scripts import run

ACCOUNT = pwd.getpwuid(os.getuid())
USER = "~" + ACCOUNT.pw_name
EXPANDED = ["~", "~/", "~/x", "~/a b/*/$x", USER, USER + "/x"]
LITERAL = [
    "~no-such-user/x",
    "~+/x",
    "~-",
    "~0/x",
    "~-0",
    "~$(>ran)/x",
    "~a;>ran",
    " ~/x",
    "x/~",
    "$HOME/x",
]


@pytest.mark.parametrize("home", ["/a home", None])
@pytest.mark.parametrize("value", EXPANDED + LITERAL)
def test_all_readers_agree(value, home, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("LEORONIC_HOME", value)
    monkeypatch.delenv("HOME", raising=False)
    if home:
        monkeypatch.setenv("HOME", home)
    script = '. "$0"; cd .; leoronic__find_home; printf %s "$_home"'
    words = ["bash", "-euc", script, str(CHECKOUT / "leoronic_utilities")]
    found = [subprocess.check_output(words, text=True), *_state_directories()]
    assert [os.path.abspath(path) for path in found] == [_path(value)] * 2
    assert (found[0] == value) == (value in LITERAL) and not os.listdir(".")


def test_the_pool_takes_an_empty_home_variable_as_unset(tmp_path, monkeypatch):
    state = tmp_path / ".leoronic/machine"
    state.mkdir(parents=True)
    monkeypatch.delenv("LEORONIC_HOME", raising=False)
    monkeypatch.setenv("HOME", "")
    monkeypatch.setattr(
        pwd, "getpwuid", lambda _: SimpleNamespace(pw_dir=str(tmp_path))
    )
    assert _state_directories() == [str(state)]


@pytest.mark.medium
def test_a_node_with_a_quoted_tilde_serves_the_launcher_and_the_pool(tmp_path):
    cluster = Cluster(1, first=187)
    (node,) = cluster.nodes
    node.env.update(HOME=str(node.home.parent), LEORONIC_HOME="~/" + node.home.name)
    script = "import leoronic\nprint(leoronic.Cluster().submit(abs, -1).result())"
    with cluster:
        words = ["bash", str(CHECKOUT / "leoronic"), "run", "printenv LEORONIC_HOME"]
        out = subprocess.check_output(words, cwd=str(tmp_path), env=node.env, text=True)
        assert (out, run(node, tmp_path, script)) == (f"{node.home}\n", "1\n")
