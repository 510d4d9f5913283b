"""Host names in LEORONIC_PEERS, on real nodes.

They run in namespaces with an /etc/hosts of their own and no network, so no DNS query
is ever sent.
"""

import os
import subprocess
import sys

import pytest

from node.config.node_settings import read_settings
from node.errors import Misuse
from tests.support import requires
from tests.support.helpers import CHECKOUT, COOKIE

SCRIPT = r"""
set -e
trap 'kill $(jobs -p); wait' EXIT
ip link set lo up
echo 'hosts: files' >nsswitch.conf
echo '127.0.0.2 old2 old2.lan' >hosts
mount --bind nsswitch.conf /etc/nsswitch.conf
mount --bind hosts /etc/hosts
source "$0/leoronic_utilities"
start() { # NUMBER PEERS COMMAND...
	mkdir "work$1"
	cd "work$1"
	LEORONIC_HOME=../home$1 LEORONIC_ADDRESS=127.0.0.$1 LEORONIC_PEERS=$2 "${@:3}" >&2 &
	cd ..
}
start 1 'old2.lan,nowhere' bash "$0/leoronic"
start 2 '' bash "$0/leoronic"
start 3 old2 "$LEORONIC_PYTHON" "$0/ghost.py"
export LEORONIC_HOME=$PWD/home1
until [[ $(leoronic_nodes 2>/dev/null | grep -c ' ready ') == 3 ]]; do
	((SECONDS < 60))
	sleep 0.2
done
leoronic_nodes 2>&1
"""


@pytest.mark.slow
def test_a_comrade_and_a_ghost_find_a_peer_by_its_name(tmp_path):
    requires.programs("ip")
    isolated = ["unshare", "--map-root-user", "--mount", "--net"]
    if subprocess.run([*isolated, "true"], stderr=subprocess.DEVNULL).returncode:
        pytest.skip("namespaces are not allowed here")
    (tmp_path / "cookie").write_text(COOKIE)
    environ = {
        "PATH": os.environ["PATH"],
        "HOME": str(tmp_path),
        "LEORONIC_PYTHON": sys.executable,
        "LEORONIC_DISCOVERY": "off",
        "LEORONIC_COOKIE_FILE": str(tmp_path / "cookie"),
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    argv = [*isolated, "bash", "-c", SCRIPT, str(CHECKOUT)]
    out = subprocess.check_output(argv, cwd=str(tmp_path), env=environ).decode()
    assert "nowhere is not a node of this cluster: this name can't be resolved" in out


def test_names_are_accepted_and_mistyped_addresses_are_not(tmp_path):
    def peers(text):
        environ = {"LEORONIC_PEERS": text, "LEORONIC_HOME": str(tmp_path)}
        return read_settings(environ, str(CHECKOUT)).peers

    names = ("old2", "10.0.0.2", "Old-PC_1.local.", "3com", "2.lan")
    assert peers(", ".join(names)) == names
    wrong = "10.0.0.256 10.0.2 1 old2:7117 me@old2 a..b -x ::1 é 0x7f000001 " + "a" * 64
    for text in wrong.split():
        with pytest.raises(Misuse, match="LEORONIC_PEERS"):
            peers(text)
