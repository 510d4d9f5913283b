"""Before Linux 6.16, the view's server reads large files in place, and checks them."""

import os
from glob import glob
from pathlib import Path

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate, library, sums
from tests.support.faults.removable_disks import removable_disk
from tests.support.helpers import children_of, copy_program
from tests.support.machines.bare_lan import AS_ON_OLD_KERNEL
from tests.system.inputs.test_inputs_in_place import (
    CHANGES,
    DIRECT_BYTES,
    LATER,
    change_while_it_is_read,
)

pytestmark = in_ways(Way.LOCAL)


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    program = copy_program(tmp_path_factory.mktemp("kernel") / "program")
    module, code = AS_ON_OLD_KERNEL
    with (program / f"{module}.py").open("a") as file:
        file.write(code + "\n")
    return program


def test_the_node_does_not_read_a_file_a_second_time(caller):
    def read_bytes():
        return int(Path(f"/proc/{caller.node.pid}/io").read_text().split()[1])

    data = library(caller.folder, "a", 8 * DIRECT_BYTES)["a"]
    before = read_bytes()
    assert caller.check("leoronic_map --no-copy 'md5sum <{}' -- a") == sums(data)
    assert read_bytes() - before < len(data) / 2


@pytest.mark.parametrize("reader", ["md5sum", "head -c 400000"])
def test_resume_tells_a_chmod_from_an_edit(caller, reader):
    library(caller.folder, "a", DIRECT_BYTES)
    call = f"leoronic_map --no-copy --resume '{reader} <{{}} | cksum' -- a"
    first = caller.check(call)
    assert caller.check(f"chmod g+w a; {call}") == ""
    again = caller.check(f"{CHANGES['edited in secret']}; {call}")
    assert again == caller.check(f"{reader} <a | cksum") != first


@pytest.mark.parametrize("name", CHANGES)
def test_no_task_succeeds_on_a_mixture_of_two_versions(caller, name):
    change = CHANGES[name].replace("seek=300000", "seek=3")
    _, code, err = change_while_it_is_read(caller, change, DIRECT_BYTES)
    assert code == 1 and "a has changed" in err, err
    assert not (caller.folder / "sum").exists()


def test_an_edit_after_the_last_read_is_not_lost(caller):
    library(caller.folder, "a", DIRECT_BYTES)
    gate = Gate(caller)
    caller.check(f"{LATER} 'md5sum <{{}} >new; {gate.line}; mv new {{}}' -- a")
    gate.await_start()
    mine = caller.check(CHANGES["edited in secret"] + "; md5sum <a")
    gate.open()
    assert "changed" in caller.sh("leoronic_wait job")[2]
    assert caller.check("md5sum <a") == mine


@pytest.mark.parametrize("first", ["head -c 9", "cat"])
def test_a_chmod_neither_repeats_a_task_nor_leaves_a_backup(caller, first):
    files, gate = library(caller.folder, "a", DIRECT_BYTES), Gate(caller)
    line = f"{{ {first}; {gate.line}; cat; }} <{{}} | md5sum >new; mv new {{}}"
    caller.check(f"{LATER} '{line}' -- a")
    gate.await_start()
    caller.check("chmod g+w a")
    gate.open()
    assert caller.check("leoronic_wait job; cat *") == sums(files["a"])
    assert gate.starts == 1


def test_no_file_stays_open_after_a_task_has_read_a_part(caller):
    with removable_disk(caller.top / "usb", caller.uid) as disk:
        library(disk.point, "a", DIRECT_BYTES)
        disk.give_to_user()
        caller.check("leoronic_map --no-copy 'head -c 9 {}' -- a", disk.point)
        servers = children_of(caller.node.pid, b"node.view.server.view_server")
        fds = [fd for pid in servers for fd in glob(f"/proc/{pid}/fd/*")]
        assert fds and str(disk.point / "a") not in map(os.path.realpath, fds)
