"""One machine with every program, and two with a Debian 11 that has only Python.

All three run as ordinary users. The old ones have roots of their own, so they see none
of the first one's files.
"""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support import netlab, requires
from tests.support.debian_roots import base_system
from tests.support.unalike_cases import CASES, check_case

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
FIRST_USER, OLD_USER = 65534, 1000
PATH = "/usr/local/bin:/usr/bin:/bin"
ENTER = """
set -e
root=$1 top=$2; shift 2
mkdir -p "$root$top"
mount --bind "$top" "$root$top"
mount -t proc proc "$root/proc"
mount --rbind /dev "$root/dev"
exec chroot "$root" sh -c 'cd "$0" && exec "$@"' "$PWD" "$@"
"""


def become(machine, user):
    """Let an ordinary user own a machine's files and run its node."""
    machine.env.update(
        PATH=PATH, LEORONIC_PYTHON="/usr/bin/python3", LEORONIC_CORES="2"
    )
    machine.prefix = [
        shutil.which("env"),
        "PATH=" + os.environ["PATH"],
        *machine.prefix,
    ]
    machine.prefix += [
        "setpriv",
        f"--reuid={user}",
        f"--regid={user}",
        "--clear-groups",
    ]
    for path in [machine.top, *machine.top.rglob("*")]:
        os.chown(str(path), user, user)


@pytest.fixture(scope="module")
def lan(tmp_path_factory):
    if netlab.missing():
        pytest.skip("the laboratory " + netlab.missing())
    base, lan = base_system("bullseye", "amd64", "python3"), netlab.Lan(3)
    tools = Path(tempfile.mkdtemp(prefix="leoronic-tools-"))
    try:
        first, *old = lan.nodes
        tools.chmod(0o755)
        shutil.copy("/usr/bin/cat", str(tools / "figures"))
        become(first, FIRST_USER)
        first.prefix += ["env", f"PATH={tools}:{PATH}"]
        for machine in old:
            root = tmp_path_factory.mktemp("root") / "debian"
            subprocess.run(["cp", "-a", str(base), str(root)], check=True)
            add_user = ["useradd", "-u", str(OLD_USER), "bob"]
            subprocess.run(["chroot", str(root), *add_user], check=True)
            machine.prefix += ["unshare", "--mount", "sh", "-c", ENTER, "sh"]
            machine.prefix += [str(root), str(machine.top)]
            machine.env["LEORONIC_HOME"] = str(machine.home)
            become(machine, OLD_USER)
            machine.prefix += ["env", "PATH=" + PATH]
        lan.start()
        yield lan
    finally:
        lan.close()
        shutil.rmtree(str(tools))


@pytest.mark.parametrize("name", CASES)
def test_a_job_has_the_results_of_a_local_loop(lan, name):
    case, first = CASES[name], lan.nodes[0]
    requires.programs(*case.needs)
    top = first.top / f"case {list(CASES).index(name)}"
    rows = check_case(case, first, top, FIRST_USER)
    machines = {row["node"] for row in rows}
    assert machines == ({"old1"} if case.message else {"old1", "old2", "old3"})


def test_the_old_machines_are_what_they_claim_to_be(lan):
    probe = f"id -un; . /etc/os-release; echo $VERSION_ID; ls {lan.nodes[0].top!s:.13}*"
    code, out, _ = lan.nodes[0].ask("run", "--no-send", "--on", "old2", probe + " -d")
    assert (code, out.decode().splitlines()) == (
        0,
        ["bob", "11", str(lan.nodes[1].top)],
    )
