"""A disk that is away or full delays a job, and does not spoil it (D25)."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import SMALL_LIMIT, Gate, library
from tests.support.faults.disk_kinds import disk_of_kind
from tests.support.faults.hanging_mounts import as_root_on
from tests.support.faults.lan_faults import at_a_prompt
from tests.support.faults.removable_disks import files_in, filled, removable_disk
from tests.support.helpers import children_of, until
from tests.support.machines.netlab import run
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
SETTINGS_OF_NODES = SMALL_LIMIT
LATER = "leoronic_map --no-wait --name job"
WAIT = "leoronic_wait --timeout 40 job"
AWAY = "is not mounted"


@pytest.fixture
def disk(caller):
    """A disk at ../usb."""
    with removable_disk(caller.top / "usb", caller.uid) as usb:
        yield usb


def rows_of(caller):
    return json.loads(caller.node.call("leoronic_get_queue", "--json"))


def await_reason(caller, text):
    """Wait until no task runs, and some wait for a reason."""

    def is_stalled():
        rows = rows_of(caller)
        assert "failed" not in [row["state"] for row in rows], rows
        is_still = all(row["state"] != "running" for row in rows)
        return is_still and any(text in (row["reason"] or "") for row in rows)

    until(text, is_stalled)


def await_delivery(caller):
    """Wait without any call that could repair the job."""

    def is_home(row):
        return row["state"] == "done" and row["delivered"] is not False

    until("all is home", lambda: all(map(is_home, rows_of(caller))), 40)


def advised(message):
    """Return the last line that a message tells the user to type."""
    return re.findall(r": (leoronic_\w+ [\w.-]*\w)", " ".join(message.split()))[-1]


def doubled(files):
    return {name: data + data for name, data in files.items()}


@pytest.mark.parametrize(
    "folder, values, fault",
    [
        ("usb/lib", "?", "unmount"),
        extra("usb/lib", "?", "pull"),
        extra("usb", "lib/?", "unmount"),
        extra(".", "usb/lib/?", "unmount"),
        extra("work", "link/?", "unmount"),
    ],
)
def test_a_library_in_place_outlasts_the_absence_of_its_disk(
    caller, disk, folder, values, fault
):
    files, gate = library(disk.point / "lib", "abcdefghijklmn"), Gate(caller)
    disk.give_to_user()
    (caller.folder / "link").symlink_to("../usb/lib")
    line = f"{gate.line}; cat {{}} {{}} >{{}}.new; mv {{}}.new {{}}"
    caller.check(f"{LATER} --no-copy '{line}' -- {values}", caller.top / folder)
    gate.await_start()
    getattr(disk, fault)()
    gate.open()
    await_reason(caller, "the disk at")
    if disk.is_mounted:
        disk.unmount()
    disk.mount()
    await_delivery(caller)
    assert files_in(disk.point / "lib") == doubled(files)


def test_a_task_does_not_take_an_absent_disk_for_a_missing_file(caller, disk):
    gate = Gate(caller)
    (disk.point / ".setting").write_text("on")
    (disk.point / "s.sh").write_text(f'{gate.line}; cat .set$(echo ting) >"$1"; true')
    caller.check(f"{LATER} bash s.sh -- out", disk.point)
    gate.await_start()
    disk.unmount()
    gate.open()
    await_reason(caller, AWAY)
    disk.mount()
    await_delivery(caller)
    assert (disk.point / "out").read_text() == "on"


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize("from_ghost", [False, extra(True)])
def test_results_reach_a_disk_that_is_mounted_after_the_nodes_start(
    caller, disk, from_ghost
):
    files, gate = library(caller.folder, "abcdef"), Gate(caller)
    line = f"{gate.line}; mkdir -p ../usb/o; cp {{}} ../usb/o/{{}}"
    caller.check(f"{LATER} '{line}' -- ?", from_ghost=from_ghost)
    gate.await_start()
    node = caller.ghost if from_ghost else caller.node
    node.stop()
    disk.unmount()
    node.start()
    if node is not caller.worker:
        until(
            "it is drained",
            lambda: not caller.sh("leoronic_drain", from_ghost=from_ghost)[0],
        )
    gate.open()
    await_reason(caller, AWAY)
    disk.mount()
    await_delivery(caller)
    assert files_in(disk.point / "o") == files_in(caller.folder) == files


@in_ways(Way.FULL)
@pytest.mark.parametrize("fault", ["unmount", extra("pull")])
def test_a_delivery_that_loses_its_disk_leaves_no_temporary_file(caller, disk, fault):
    line = "mkdir -p ../usb/{}/b; seq 1500 | split -l1 -a4 -d - ../usb/{}/b/"
    caller.check(f"{LATER} '{line}' -- a")
    while not any(disk.point.glob("a/b/*")):
        time.sleep(0.002)
    getattr(disk, fault)()
    if disk.is_mounted:
        disk.unmount()
    disk.mount()
    await_delivery(caller)
    assert files_in(disk.point) == {
        f"a/b/{n:04}": b"%d\n" % (n + 1) for n in range(1500)
    }


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize(
    "ending", ["2>/dev/null; true", extra(""), extra("|| rm ../usb/{}")]
)
def test_results_wait_for_room_on_a_second_disk(caller, disk, ending):
    files, gate = library(caller.folder, "abcdef"), Gate(caller)
    (caller.folder / "s.sh").write_text(gate.line)
    caller.check(f"{LATER} 'bash s.sh; cp -n {{}} ../usb/{{}} {ending}' -- ?")
    gate.await_start()
    with filled(disk.point, leaving=0 if "rm" in ending else 500_000):
        gate.open()
        await_reason(caller, "No space left")
    await_delivery(caller)
    assert files_in(disk.point) == files


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize(
    "copy, leaving",
    [
        ("LANGUAGE=de LC_ALL=C.UTF-8 cp {} ../usb/", 2_500_000),
        ("tar c {} | tar x -C ../usb", 2_500_000),
        extra("tar c {} | tar x -C ../usb 2>&-", 0),
        extra("dd if={} of=../usb/{} status=none 2>/dev/null", 2_500_000),
        extra("cp -t ../usb {} 2>&- || { rm ../usb/{}; echo voll >&2; }", 2_500_000),
    ],
)
def test_an_original_stays_while_its_copy_does_not_fit(caller, disk, copy, leaving):
    data = os.urandom(3_000_000)
    (caller.folder / "a").write_bytes(data)
    with filled(disk.point, leaving):
        caller.check(f"{LATER} --mirror '{copy}; rm {{}}' -- a")
        await_reason(caller, "No space left")
        assert files_in(caller.folder) == {"a": data}
    await_delivery(caller)
    assert (files_in(disk.point), files_in(caller.folder)) == ({"a": data}, {})


@in_ways(Way.LOCAL)
def test_a_full_disk_may_be_read_by_a_task_that_prints_errors(caller, disk):
    (disk.point / "a").write_text("kept")
    with filled(disk.point):
        assert caller.check("leoronic_run 'cat ../usb/a; echo note >&2'") == "kept"


@in_ways(Way.LOCAL)
@pytest.mark.parametrize("fault", ["kill", extra("pull")])
def test_a_partial_result_does_not_pass_for_a_finished_one(caller, disk, fault):
    gate, names = Gate(caller), ["a", "é" * 127 + "1", "é" * 127 + "2"]
    (caller.folder / "s.sh").write_text(
        f"echo begun; sync -f ../usb; {gate.line}; echo ended; :"
    )
    line = "test -e ../usb/{} || bash s.sh >../usb/{}"
    caller.check(f"{LATER} '{line}' -- {' '.join(names)}")
    gate.await_start(len(names))
    if fault == "kill":
        caller.node.kill9()
        caller.start_worker()
        gate.open()
    else:
        disk.pull()
        gate.open()
        await_reason(caller, "does not answer")
        disk.unmount()
        disk.mount()
    caller.check(WAIT)
    assert files_in(disk.point) == dict.fromkeys(names, b"begun\nended\n")


@in_ways(Way.LOCAL)
def test_resuming_waits_only_for_a_disk_that_the_line_still_leads_to(caller, disk):
    library(disk.point / "in", "a", 10)
    files = library(caller.folder, "b", 10)
    (caller.top / "out").symlink_to("usb")
    resume = f'bash "{caller.node.program}/leoronic" map --resume'
    beside, onto = f"{resume} 'cp {{}} {{/}}.2' --", f"{resume} 'cp {{}} ../out' --"
    disk.give_to_user()
    caller.check(f"{beside} ../usb/in/a; {onto} ../usb/in/a")
    disk.unmount()
    for line in f"{onto} b", f"{beside} b ../out/in/*":
        watch = "until grep -qs 'waits, because' ../err; do kill -0 $!; sleep 0.1; done"
        caller.check(f"rm -f ../err; set -m; {line} 2>../err & {watch}; kill %1")
    code, _, err = caller.sh(f"{beside} b")
    assert code == 0 and "only earlier values" in err, err
    assert (caller.folder / "b.2").read_bytes() == files["b"] and not disk.beneath()
    (disk.point / "gone for good").mkdir()
    caller.check(f"{onto} b")
    assert files_in(disk.point) == files


@in_ways(Way.FULL)
def test_a_new_mount_does_not_expose_the_target_of_a_credentials_link(caller, disk):
    gate = Gate(caller)
    (disk.point / "d" / "e").mkdir(parents=True)
    (disk.point / "plain").write_text("secret")
    (disk.point / "d" / "id_rsa").symlink_to("../plain")
    line = f"cd ../usb; ls -l d >&2; {gate.line}; cat d/id$(echo _rsa)"
    caller.check(f"{LATER} '{line} >{{}}' -- a")
    gate.await_start()
    with removable_disk(disk.point / "d" / "e", caller.uid):
        gate.open()
        await_reason(caller, "plain")
    caller.expect_ways()


@in_ways(Way.LOCAL)
def test_a_backup_that_an_interrupted_run_has_made_stays(caller, disk):
    gate = Gate(caller)
    (disk.point / "a").write_text("original")
    (caller.folder / "s.sh").write_text(gate.line)
    line = "cp -n ../usb/{} ../usb/{}.old; printf new >../usb/{}; bash s.sh"
    caller.check(f"{LATER} '{line}' -- a")
    gate.await_start()
    caller.node.stop()
    caller.start_worker()
    gate.open()
    caller.check(WAIT)
    assert files_in(disk.point) == {"a": b"new", "a.old": b"original"}


@in_ways(Way.LOCAL)
def test_a_full_disk_can_be_read_and_cleared(caller, disk):
    (disk.point / "a").write_text("1")
    with filled(disk.point):
        line = "cat ../usb/a; rm -f ../usb/a ../usb/b"
        assert caller.check(f"leoronic_run '{line}'") == "1"


@pytest.mark.parametrize(
    "verb", [":", extra("leoronic_get job"), extra("leoronic_retry job")]
)
def test_a_full_disk_leaves_no_second_names(caller, disk, verb):
    files, gate = library(disk.point, "ab"), Gate(caller)
    notes = library(disk.point, ["a.n", "b.n"], 10)
    twice = "for f in {} {}.n; do cat $f $f >$f.t; mv $f.t $f; done; echo >{}.log"
    caller.check(f"{LATER} '{gate.line}; {twice}' -- ?", disk.point)
    gate.await_start()
    with filled(disk.point, leaving=200_000):
        gate.open()
        await_reason(caller, "No space left")
    caller.check(verb, disk.point)
    await_delivery(caller)
    logs = {"a.log": b"\n", "b.log": b"\n"}
    assert files_in(disk.point) == {**doubled({**files, **notes}), **logs}
    assert gate.starts == 2


@in_ways(Way.FULL, Way.LOCAL)
def test_another_disk_gets_the_results_only_after_a_retry(caller, disk):
    gate = Gate(caller)
    caller.check(f"{LATER} '{gate.line}; echo >{{}}' -- {{1..6}}", disk.point)
    gate.await_start()
    disk.unmount()
    with removable_disk(disk.point, caller.uid):
        gate.open()
        await_reason(caller, "replaced by another")
        assert files_in(disk.point) == {}
        caller.check(advised(caller.sh("leoronic_wait --timeout 1 job")[2]))
        caller.check(WAIT)
        assert sorted(files_in(disk.point)) == list("123456")


@in_ways(Way.FULL)
def test_a_later_mount_below_the_disk_is_accepted(caller, disk):
    gate = Gate(caller)
    caller.check(f"mkdir o; {LATER} '{gate.line}; echo >o/{{}}' -- a", disk.point)
    with removable_disk(disk.point / "o", caller.uid):
        gate.open()
        caller.check(WAIT)
        assert files_in(disk.point) == {"o/a": b"\n"}


@in_ways(Way.PLAIN)
@pytest.mark.parametrize(
    "how", ["wait", extra("why"), extra("doctor"), extra("resume")]
)
def test_a_refused_delivery_is_repeated_on_request_without_a_new_run(caller, how):
    gate = Gate(caller)
    line = f"leoronic_map --resume --name job '{gate.line}; echo >>{{}}' -- a"
    caller.check("echo >a; " + line.replace("--name", "--no-wait --name"))
    gate.await_start()
    caller.folder.chmod(0o555)
    gate.open()
    code, _, err = caller.sh(WAIT)
    assert code == 1 and "Permission denied" in err
    asking = {"why": "leoronic_why job", "doctor": "leoronic_doctor | grep -A2 deliver"}
    err = "".join(caller.sh(asking[how])[1:]) if how in asking else err
    caller.folder.chmod(0o755)
    caller.check(line if how == "resume" else advised(err))
    assert (files_in(caller.folder), gate.starts) == ({"a": b"\n\n"}, 1)


@pytest.mark.extra
@in_ways(Way.LOCAL, Way.FULL, Way.PLAIN)
@pytest.mark.parametrize("kind", ["sshfs", "exFAT"])
def test_a_job_outlasts_the_server_of_its_disk(caller, kind):
    with disk_of_kind(kind, caller.top / "share", caller.uid) as share:
        files, gate = library(share.folder, "abcdefghijklmn"), Gate(caller)
        share.mount_again()
        line = f"{gate.line}; cat {{}} {{}} >{{}}.new; mv {{}}.new {{}}"
        caller.check(f"{LATER} --no-copy '{line}' -- ?", share.folder)
        gate.await_start()
        share.kill_server()
        gate.open()
        await_reason(caller, "does not answer")
        run("umount", "--lazy", str(share.folder))
        share.mount()
        await_delivery(caller)
        assert files_in(share.folder) == doubled(files)


@in_ways(Way.FULL, Way.LOCAL)
def test_only_a_mount_among_a_jobs_disks_starts_a_further_view(caller):
    def servers():
        return set(children_of(caller.worker.pid, b"node.view.server.view_server"))

    gate = Gate(caller)
    caller.check(f"leoronic_add --name job '{gate.line}'")
    gate.await_start()
    before = servers()
    for change in "mount -t tmpfs none /mnt", "umount -l /mnt":
        as_root_on(caller.worker, change)
        caller.check("leoronic_run true")
        assert servers() <= before
    new = caller.top / "new"  # The running view does not get this mount.
    as_root_on(caller.node, 'mkdir "$1"; mount -t tmpfs none "$1"', new)
    assert caller.check("leoronic_run 'echo 1 >../new/a'; cat ../new/a") == "1\n"
    as_root_on(caller.node, 'umount -l "$1"', new)
    gate.open()
    caller.check(WAIT)


@in_ways(Way.FULL)
def test_a_refused_result_is_fetched_with_the_line_of_the_report(caller):
    gate = Gate(caller)
    line = f"echo 1 >../o/{{}}; {gate.line}"
    caller.check(f"mkdir ../o ../other; {LATER} '{line}' -- a b")
    gate.await_start(2)
    caller.check("rmdir ../o; ln -s other ../o")
    gate.open()
    assert "may not write" in caller.sh(WAIT)[2]
    caller.check(advised(caller.sh("leoronic_why job")[2]))
    caller.check(WAIT)
    place = f".leoronic_outside{caller.top}/o/"
    assert files_in(caller.folder) == {place + name: b"1\n" for name in "ab"}


@in_ways(Way.PLAIN)
def test_a_chain_arrives_in_its_order_with_the_line_of_the_report(caller, disk):
    gate = Gate(caller)
    first = f"leoronic_add --name first '{gate.line}; head -c 3M /dev/zero >r'"
    caller.check(f"{first}; {LATER} --after first 'echo {{}} >r' -- last", disk.point)
    with filled(disk.point, leaving=1 << 20):
        gate.open()
        until(
            "both wait",
            lambda: all(
                "No space" in (r["reason"] or "") and r["state"] == "done"
                for r in rows_of(caller)
            ),
        )
        report = caller.sh("leoronic_why job")[2]
    caller.check(advised(report), cwd="/")
    assert files_in(disk.point) == {"r": b"last\n"}


@in_ways(Way.LOCAL)
def test_a_retry_writes_nothing_beneath_a_mount_point(caller, disk):
    library(caller.folder)
    gate = caller.shared / "go"
    line = f"'test -e {gate} && cp {{}} ../usb/{{}}'"
    caller.sh(
        f"leoronic_map --name job {line} -- x; leoronic_map --name large {line} -- ?"
    )
    gate.touch()
    disk.unmount()
    code, _, err = caller.sh("leoronic_retry large")
    assert code == 1 and AWAY in err
    assert "stored input files" in caller.sh("leoronic_retry job")[2]
    assert AWAY in caller.sh("leoronic_wait --timeout 2 job")[2]
    assert AWAY in caller.sh("leoronic_doctor")[1]
    disk.mount()
    caller.check(advised(err) + "; leoronic_wait large")
    assert files_in(disk.point) == files_in(caller.folder)


@in_ways(Way.FULL)
def test_a_cancelled_job_is_not_delivered_later(caller, disk):
    gate = Gate(caller)
    caller.check(f"{LATER} '{gate.line}; echo >{{}}' -- a b", disk.point)
    gate.await_start(2)
    disk.unmount()
    gate.open()
    await_reason(caller, AWAY)
    assert caller.sh("leoronic_get job", disk.point)[0] == 1
    caller.check("leoronic_cancel job")
    disk.mount()
    caller.check("leoronic_run 'sleep 1.5; echo >c'", disk.point)
    assert sorted(files_in(disk.point)) == ["c"]
    caller.check("leoronic_get job", disk.point)
    assert sorted(files_in(disk.point)) == list("abc")


def read_until(screen, text):
    shown = ""
    while text not in shown:
        shown += os.read(screen, 4096).decode(errors="replace")
        assert text in shown or not re.search(r"exit \d+\.", shown), shown


@pytest.mark.timeout(180)
@in_ways(Way.FULL)
def test_only_a_prompt_waits_for_a_disk_without_a_limit(caller, disk):
    """All kinds of call share one outage, since that has to last for 30 s."""
    gate, told = Gate(caller), caller.top / "told"
    task = f"echo {{}} >../usb/{{}}; echo {{}}; {gate.line}"
    notify = f"--notify 'echo $LEORONIC_FAILED >\"{told}\"'"
    line = f"leoronic_map --resume --name job {notify} '{task}' -- a b"
    program = f'bash "{caller.node.program}/leoronic"'
    (caller.top / "script").write_text(f"{program} wait job; exit")
    typed = ["leoronic_wait job", f"{program} wait job", "bash ../script"]
    with ThreadPoolExecutor(8) as threads, ExitStack() as stack:
        mapping = threads.submit(caller.sh, line)
        running = threads.submit(
            caller.sh, f"leoronic_run 'echo >r; echo >../usb/r; {gate.line}'"
        )
        gate.await_start(3)
        disk.unmount()
        gate.open()
        await_reason(caller, AWAY)
        screens = [
            stack.enter_context(
                at_a_prompt(caller.node, each + "; echo exit $?.", caller.folder)
            )
            for each in typed
        ]
        for screen in screens:
            read_until(screen, "waits, because")
        resuming = threads.submit(
            caller.sh, line.replace("--resume", "--remake") + " c"
        )

        code, out, err = mapping.result()
        assert (code, out) == (1, "a\nb\n") and AWAY in err and "job stays" in err, err
        code, _, of_run = running.result()
        assert code == 1 and "cancelled" in of_run, of_run
        code, _, refusal = resuming.result()
        assert code == 1 and "nothing was added" in refusal, refusal
        read_until(screens.pop(), "exit 1.")
        until("it has notified", lambda: told.exists() and told.read_text() == "2\n")
        time.sleep(1)
        disk.mount()
        for screen in screens:
            read_until(screen, "exit 0.")
    caller.check(advised(err))
    assert files_in(disk.point) == {"a": b"a\n", "b": b"b\n"}
    caller.check("leoronic_retry all")
    assert files_in(caller.folder) == {}
    caller.check(advised(of_run))
    assert "r" in files_in(caller.folder)
    caller.check(line + " c")
    assert sorted(files_in(disk.point)) == list("abc")
