"""Both systemd units under a real systemd, in a container that has no network.

Needs root, debootstrap, a Debian mirror and systemd-nspawn.
"""

import shutil
import subprocess
import sys

import pytest

from tests.support.debian_container import Debian
from tests.support.helpers import CHECKOUT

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


def boot(debian, script):
    """Start the container, run a script in it, and return what that printed."""
    home = debian.root / "home/ann"
    (home / "trial").write_text(PRELUDE + script)
    nspawn = ["systemd-nspawn", "-qb", "--private-network", "--register=no"]
    nspawn += ["--keep-unit", "--console=read-only", "-D", str(debian.root)]
    subprocess.run(nspawn, stdin=subprocess.DEVNULL, timeout=400, check=True)
    return (home / "printed").read_text()


@pytest.mark.parametrize("way", ENABLE)
def test_a_node_is_restarted_after_a_crash_and_starts_at_boot(way, tmp_path):
    if not shutil.which("systemd-nspawn"):
        pytest.skip("needs systemd-nspawn (on Debian: apt install systemd-container)")
    debian = Debian("amd64", tmp_path / "root")
    build = [sys.executable, str(CHECKOUT / "packaging/build_deb.py")]
    subprocess.run([*build, str(debian.root / "opt")], check=True)
    install = "apt-get update && apt-get install -y --no-install-recommends /opt/*.deb"
    debian.run(install + " systemd-sysv dbus-user-session", online=True)
    (debian.root / "etc/systemd/system/trial.service").write_text(TRIAL_UNIT)
    debian.run("useradd -m -u 1000 ann && systemctl enable trial")

    assert boot(debian, ENABLE[way] + FIRST_BOOT) == "first\nNRestarts=1\n"
    assert boot(debian, SECOND_BOOT) == "ended\nResult=success\n"
