"""One machine with every program, and two with a Debian 11 that has only Python.

All three run as ordinary users. The old ones have roots of their own and mount no
views, so they see none of the first one's files.
"""

import pytest

from tests.support import requires
from tests.support.machines.bare_lan import Setup, bare_lan
from tests.support.samples.unalike_cases import CASES, check_case

pytestmark = pytest.mark.timeout(1200)  # with debootstrap


@pytest.fixture(scope="module")
def lan():
    old = Setup(has_views=False)
    with bare_lan(old, old, rate="", is_drained=False) as started:
        yield started


@pytest.mark.parametrize(
    "name, programs",
    [
        *((name, "") for name in CASES),
        *((name, "any") for name in CASES if CASES[name].message is not None),
    ],
)
def test_a_job_has_the_results_of_a_local_loop(lan, name, programs):
    case, first = CASES[name], lan.first
    requires.programs(*case.needs)
    top = first.folder(f"case {list(CASES).index(name)}{programs}")
    rows = check_case(case, first, top, first.uid, programs)
    machines = {row["node"] for row in rows}
    is_shared = programs and not case.message
    assert machines == ({"old1", "old2", "old3"} if is_shared else {"old1"})


def test_the_old_machines_are_what_they_claim_to_be(lan):
    probe = "id -un; . /etc/os-release; echo $VERSION_ID; ls /home; "
    probe += f"ls -d {lan.first.top!s:.13}*"
    out = lan.first.call("leoronic_run", "--no-send", "--on", "old2", probe)
    assert out.splitlines() == ["bob", "11", "bob", str(lan.nodes[1].top)]


def test_an_ordinary_user_of_each_machine_could_mount_a_view(lan):
    for machine in lan.all:
        machine.check("unshare --map-root-user --mount sh -c ': <>/dev/fuse'")
