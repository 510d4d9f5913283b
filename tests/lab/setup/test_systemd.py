"""Both units, and the scope of a node, under a real systemd without a network.

Needs root, debootstrap, a Debian mirror and systemd-nspawn.
"""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.helpers import CHECKOUT
from tests.support.machines.debian_container import Debian

pytestmark = pytest.mark.timeout(1800)
LOOPBACK = "LEORONIC_DISCOVERY=off LEORONIC_ADDRESS=127.0.0.1"
# Runs one script as the user at each boot, and then switches the container off.
TRIAL_UNIT = """
[Unit]
Requires=user@1000.service
After=user@1000.service
SuccessAction=poweroff
FailureAction=poweroff
[Service]
User=ann
WorkingDirectory=~
Environment=XDG_RUNTIME_DIR=/run/user/1000
ExecStart=/bin/bash -ec 'exec >printed 2>&1; . ./trial'
[Install]
WantedBy=multi-user.target
"""
PRELUDE = """
await() { for i in {1..600}; do "$@" &>/dev/null && return; sleep 0.1; done; "$@"; }
"""
# A task that is running at the shutdown; it ends only in its second run.
FIRST_BOOT = """
await leoronic nodes
leoronic run echo first
kill -KILL "$(systemctl --user show -P MainPID leoronic)"
await leoronic run true
systemctl --user show -p NRestarts leoronic
line='[ -e ~/began ] || { touch ~/began; sleep 999; }; echo ended'
leoronic add --name long "$line" &>/dev/null
await test -e began
"""
SECOND_BOOT = """
await leoronic nodes
leoronic wait long 2>/dev/null
leoronic get_output long
systemctl --user stop leoronic
systemctl --user show -p Result leoronic
"""
ENABLE = {
    "package": f"""
        mkdir -p .config; printf '%s\\n' {LOOPBACK} >.config/leoronic.env
        systemctl --user -q enable --now leoronic
    """,
    "install": f"""
        {LOOPBACK} leoronic --install --yes >/dev/null 2>&1
        systemctl --user start leoronic
    """,
}
# A terminal is an application's scope whose shell leads a session on a pty.
SCOPES = f"""
export {LOOPBACK} MINE='a  b'
start='leoronic --background >said 2>&1'
scope='systemd-run --user --scope -q --slice=app-terminal.slice'
report() {{
    pid=$(sed -n 's/.* pid \\([0-9]*\\),.*/\\1/p' said)
    group=$(sed -n 's/^0:://p' "/proc/$pid/cgroup")
    echo "${{group#*/app.slice/}}" | sed 's/leoronic-[0-9a-f]*/leoronic-N/'
}}
$scope -u one script -qec "$start; exec sleep 999" /dev/null </dev/null >/dev/null &
disown; await grep -q pid said; report
systemctl --user show -p OOMPolicy "${{group##*/}}"
systemctl --user kill -s KILL one.scope  # as systemd-oomd does
leoronic add_task 1M 1 0 1 '' '' 'echo "$MINE" >seen' >/dev/null
await test -s seen; cat seen
$scope -u two script -qec "$start" /dev/null >/dev/null || echo "again: $?"
leoronic stop &>/dev/null
await test ! -e "/sys/fs/cgroup$group"

script -qec "$scope -u chosen $start; :" /dev/null; report; leoronic stop &>/dev/null
$scope -u script bash -c "$start"; report; leoronic stop &>/dev/null
script -qec "$start" /dev/null; report; leoronic stop &>/dev/null

frozen="systemctl show -P MainPID user@1000 >manager; kill -STOP \\$(cat manager)"
$scope -u frozen script -qec "$frozen; $start; kill -CONT \\$(cat manager)" /dev/null
systemctl --user show-environment >/dev/null; report; leoronic stop &>/dev/null
"""


def boot(debian, script):
    """Start the container, run a script in it, and return what that printed."""
    home = debian.root / "home/ann"
    (home / "trial").write_text(PRELUDE + script)
    nspawn = ["systemd-nspawn", "-qb", "--private-network", "--register=no"]
    nspawn += ["--keep-unit", "--console=read-only", "-D", str(debian.root)]
    env = {**os.environ, "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"}  # as on a desktop
    subprocess.run(nspawn, stdin=subprocess.DEVNULL, env=env, timeout=400, check=True)
    return (home / "printed").read_text()


@pytest.fixture
def debian(tmp_path):
    if not shutil.which("systemd-nspawn"):
        pytest.skip("needs systemd-nspawn (on Debian: apt install systemd-container)")
    debian = Debian("amd64", tmp_path / "root")
    build = [sys.executable, str(CHECKOUT / "packaging/build_deb.py")]
    subprocess.run([*build, str(debian.root / "opt")], check=True)
    install = "apt-get update && apt-get install -y --no-install-recommends /opt/*.deb"
    debian.run(install + " systemd-sysv dbus-user-session", online=True)
    (debian.root / "etc/systemd/system/trial.service").write_text(TRIAL_UNIT)
    debian.run("useradd -m -u 1000 ann && systemctl enable trial")
    return debian


@pytest.mark.parametrize("way", ENABLE)
def test_a_node_is_restarted_after_a_crash_and_starts_at_boot(way, debian):
    assert boot(debian, ENABLE[way] + FIRST_BOOT) == "first\nNRestarts=1\n"
    assert boot(debian, SECOND_BOOT) == "ended\nResult=success\n"


def test_a_background_node_leaves_the_scope_of_a_terminal_and_no_other(debian):
    assert boot(debian, SCOPES).splitlines() == [
        "app-terminal.slice/leoronic-N.scope",
        "OOMPolicy=continue",
        "a  b",
        "again: 100",
        "app-terminal.slice/chosen.scope",
        "app-terminal.slice/script.scope",
        "/system.slice/trial.service",
        "app-terminal.slice/frozen.scope",
    ]
