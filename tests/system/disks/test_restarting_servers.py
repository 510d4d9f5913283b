"""A task that writes to an SMB share outlasts a restart of its server (D25)."""

import signal
import time
from pathlib import Path

import pytest

from node.runs.callers_disks import ANSWER_S, RECONNECTIONS_MAX
from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate
from tests.support.faults.disk_kinds import disk_of_kind
from tests.support.faults.hanging_mounts import as_root_on
from tests.support.faults.removable_disks import files_in
from tests.support.faults.smb_stand_in import smb_share
from tests.support.helpers import until

pytestmark = in_ways(Way.LOCAL)
# With its machine's programs and paths, it writes there itself.
ADD = "leoronic_add --programs node --name job 'bash s.sh >../nas/out'"


@pytest.fixture
def share(caller):
    as_root_on(caller.node, "mount -t tmpfs none /proc/fs; mkdir /proc/fs/cifs")
    table = Path(f"/proc/{caller.node.pid}/root/proc/fs/cifs/DebugData")
    try:
        with smb_share(caller.top / "nas", table, caller.uid) as share:
            yield share
    finally:
        as_root_on(caller.node, "umount --lazy /proc/fs")


def write_script(caller, text):
    (caller.folder / "s.sh").write_text(text.replace("/", '/""'))  # It has no input.


@pytest.mark.parametrize("code", [0, 1])
def test_a_run_that_may_have_lost_a_write_is_repeated(caller, share, code):
    gate = Gate(caller)
    is_first = f"[ $(wc -l <{caller.shared}/began) = 1 ]"
    write_script(caller, f"{gate.line}; ! {is_first} || exit {code}; echo whole")
    caller.check(ADD)
    gate.await_start()
    share.reconnect()
    gate.open()
    caller.check("leoronic_wait job")
    assert (files_in(share.point), gate.starts) == ({"out": b"whole\n"}, 2)


def test_a_server_that_drops_each_connection_does_not_stall_a_task(caller, share):
    gate = Gate(caller)
    write_script(caller, f"{gate.line}; rm {caller.shared}/go; echo whole")
    caller.check(ADD)
    for count in range(RECONNECTIONS_MAX + 1):
        gate.await_start(count + 1)
        share.reconnect()
        gate.open()
    caller.check("leoronic_wait --timeout 40 job")
    assert files_in(share.point) == {"out": b"whole\n"}


def test_a_failure_does_not_count_while_its_disk_has_yet_to_answer(caller):
    """An SMB client waits ten seconds for its server before it gives an error."""
    gate = Gate(caller)
    with disk_of_kind("sshfs", caller.top / "nas", caller.uid) as disk:
        write_script(caller, f"{gate.line}; [ $(wc -l <{caller.shared}/began) = 2 ]")
        caller.check(ADD.replace(">", "&& echo >"))
        gate.await_start()
        disk.signal_server(signal.SIGSTOP)
        gate.open()
        time.sleep(ANSWER_S + 2)
        disk.kill_server()
        until("it has ended", lambda: caller.node.rows()[0]["state"] != "running")
        disk.mount_again()
        caller.check("leoronic_wait job")
        assert files_in(disk.folder) == {"out": b"\n"}
