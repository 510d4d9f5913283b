"""Jobs whose files are large for the disks of real machines (D23)."""

import os
import re
import subprocess

import pytest

from commands.following.progress import MAY_LEAVE
from tests.support.clusters.large_data import library, stored, sums
from tests.support.faults.lan_faults import on_a_terminal
from tests.support.helpers import until
from tests.support.machines.bare_lan import CALLER, HOST, Setup, bare_lan

MB = 10**6
NO_ROOM = "keep this machine on; others have no room"
WORKER = Setup(HOST)


def folder_with(laptop, names, size):
    folder = laptop.folder("work")
    files = library(folder, names, size)
    laptop.own(folder)
    return folder, files


def read_until(screen, text):
    shown = ""
    while text not in shown:
        shown += os.read(screen, 4096).decode(errors="replace")
        assert "exit " not in shown or text in shown, shown
    return shown


def refusal(machine, script, folder):
    code, _, err = machine.sh(script, 120, cwd=folder)
    assert code == 1, err
    return err.decode()


@pytest.mark.ci
def test_a_library_that_fits_no_disk_twice_is_converted():
    first, small = CALLER._replace(disk_mb=320), WORKER._replace(disk_mb=140)
    with bare_lan(small, first=first, rate="") as lan:
        laptop = lan.first
        folder, files = folder_with(laptop, "abcdefgh", 20 * MB)
        err = refusal(laptop, "leoronic_map --no-wait wc -- ?", folder)
        assert re.search(r"disk of /home/ann/\S+: it lacks \d.*add: --no-copy", err)
        assert not laptop.rows()

        used = laptop.used_bytes()
        line = "leoronic_map --at-most 1 'head -c 4MB {} >{}.out; sleep 0.3' -- ?"
        with on_a_terminal(laptop, line + "; echo exit $?.", folder) as screen:
            shown = read_until(screen, "exit 0.")
        assert NO_ROOM in shown.partition(MAY_LEAVE)[0], shown  # The last tasks fit.
        for name, data in files.items():
            assert (folder / f"{name}.out").read_bytes() == data[: 4 * MB]
        assert laptop.used_bytes() - used < (8 * 4 + 320 / 20 + 4) * MB

        sent = laptop.sent_bytes()
        laptop.check("truncate -s 2T a", folder)
        line = "dd if=a bs=1MB skip={} count=1 status=none | md5sum"
        out = laptop.check(f"leoronic_map '{line}' -- 7 2000000", folder)
        assert out == sums(files["a"][7 * MB : 8 * MB], bytes(MB))
        assert laptop.sent_bytes() - sent < 10 * MB

        err = laptop.sh("leoronic_add --no-copy wc a", cwd=folder)[2].decode()
        assert "the other machines have no room for its input files" in err
        err = laptop.sh("leoronic_wait --timeout 2")[2].decode()
        assert "the working directory of old2 lacks" in err, err


@pytest.mark.parametrize(
    "names", [pytest.param("{}", marks=pytest.mark.ci), "{} shared"]
)
def test_the_laptop_may_be_closed_if_the_rest_of_a_large_job_fits(names):
    first = CALLER._replace(copy_limit="1M")
    holder = subprocess.Popen(["cat"], stdin=subprocess.PIPE)  # Tasks await its end.
    with holder, bare_lan(WORKER, first=first, rate="") as lan:
        laptop, worker = lan.all
        folder, files = folder_with(laptop, [*"abcdefgh", "shared"], 2 * MB)
        gate = f"test {{}} = a || tail -s 0.1 --pid {holder.pid} -f /dev/null"
        task = f"sleep 0.3; {gate}; cat {names} >{{}}.out"
        line = f"leoronic_map --no-copy --name job '{task}' -- ?"
        with on_a_terminal(laptop, line + "; echo exit $?.", folder) as screen:
            read_until(screen, MAY_LEAVE)
            laptop.kill9()
        holder.kill()
        holder.wait()
        until("all are done", lambda: set(worker.states().values()) == {"done"}, 120)
        laptop.start()
        laptop.check("leoronic_wait job")
        for name in "abcdefgh":
            expected = b"".join(map(files.get, names.format(name).split()))
            assert (folder / f"{name}.out").read_bytes() == expected


@pytest.mark.parametrize("count", [pytest.param(1, marks=pytest.mark.ci), 3])
def test_a_shared_file_that_tasks_read_whole_leaves_once_and_is_stored(count):
    first = CALLER._replace(copy_limit="1M")
    with bare_lan(*[WORKER] * count, first=first) as lan:
        folder, files = folder_with(lan.first, "a", 20 * MB)
        sent, tasks = lan.first.sent_bytes(), 6 * count
        call = f"leoronic_map --no-copy 'md5sum <a; : {{}}' -- {{1..{tasks}}}"
        assert lan.first.check(call, folder) == sums(files["a"]) * tasks
        assert lan.first.sent_bytes() - sent < 30 * MB
        assert any(files["a"] in stored(worker) for worker in lan.workers)


@pytest.mark.ci
def test_results_that_do_not_fit_are_reported_on_either_side_and_nothing_is_lost():
    first = CALLER._replace(disk_mb=150, has_views=False)
    worker = WORKER._replace(disk_mb=220)
    with bare_lan(worker, first=first, rate="", programs="any") as lan:
        laptop = lan.first
        folder, files = folder_with(laptop, "abcd", 12 * MB)
        grow = "leoronic_run --no-copy --name {} 'head -c {}MB /dev/zero >>a'"
        assert "No space left" in refusal(
            laptop, grow.format("huge --no-results", 300), folder
        )
        err = refusal(laptop, grow.format("job", 80), folder)
        assert re.search(r"disk of /home/ann/work lacks \d", err) and "_get" in err
        assert (folder / "a").read_bytes() == files["a"]

        at_home = "leoronic_undrain; leoronic_map --on old1 'md5sum <{}' -- ?"
        assert laptop.check(at_home, folder) == sums(*files.values())
        laptop.check("rm ?; leoronic_get job", folder)
        assert (folder / "a").read_bytes() == files["a"] + bytes(80 * MB)
