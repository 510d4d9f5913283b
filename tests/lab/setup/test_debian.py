"""The .deb and the README's set-up commands on a bare Debian, in a container.

Needs root, debootstrap and a Debian mirror. Base systems are kept in the tests' cache.
Nodes run on loopback without discovery, or in a namespace that has no other network.
"""

import shutil
import subprocess
import sys

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.machines.debian_container import Debian
from tests.support.versions.installs import PRINTED, SESSION

pytestmark = pytest.mark.timeout(1800)


@pytest.mark.parametrize("architecture", ["amd64", "i386"])
def test_the_package_installs_runs_and_is_removed(architecture, tmp_path):
    debian = Debian(architecture, tmp_path / "root")
    build = [sys.executable, str(CHECKOUT / "packaging/build_deb.py")]
    subprocess.run([*build, str(debian.root / "opt")], check=True)
    install = "apt-get update && apt-get install -y --no-install-recommends /opt/*.deb"
    debian.run(install + " && useradd -m ann", online=True)
    assert list((debian.root / "usr/share/leoronic/node/__pycache__").iterdir())

    assert debian.run("mkdir work; cd work" + SESSION, user="ann") == PRINTED

    debian.run("dpkg --purge leoronic")
    assert not list((debian.root / "usr").rglob("*leoronic*"))


@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "arguments",
    [
        pytest.param("-q tests/node/test_text.py", id="one file"),
        pytest.param("", id="the quick tier", marks=pytest.mark.long),
    ],
)
def test_the_two_set_up_commands_work_without_python_installed(arguments, tmp_path):
    debian = Debian("amd64", tmp_path / "root")
    folder = debian.root / "root/leoronic"
    private = shutil.ignore_patterns(".git", ".leoronic_cookie", "__pycache__")
    shutil.copytree(str(CHECKOUT), str(folder), ignore=private)
    (folder / "a.txt").write_text("text\n")
    # Online, to install Python. The temporary node stays on loopback by itself.
    first = "cd leoronic; bash leoronic map 'gzip -k {}' -- *.txt && zcat a.txt.gz"
    assert (
        debian.run("export LEORONIC_DISCOVERY=off; " + first, online=True) == "text\n"
    )
    # pytest's exit code is 0 only if some tests ran and none failed.
    debian.run("cd leoronic; bash tests/run " + arguments, online=True, stdout=None)
