"""A library is converted while faults strike at random, and nobody types (D25).

Each seed runs three jobs at once: beside the inputs, onto a second disk, and replacing
the inputs. The seed chooses the faults and their times, but not what they interrupt.
"""

import json
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from tests.support.clusters.large_data import library
from tests.support.faults.removable_disks import files_in, filled, removable_disk
from tests.support.helpers import until
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, HOST, USERS, Setup, bare_lan
from tests.support.machines.netlab import long, run
from tests.support.tiers import in_ci

SONGS = [
    f"music/band {b}/album{a}/song{s}.raw" for b in "ab" for a in "12" for s in "12345"
]
# Like a real encoder, it writes as it goes, and completes its header at the end.
ENCODER = """set -e -o pipefail
exec 3<"$1" >"$2"
printf unfinished
head -c 200000 <&3 | tr a-z b-za
sleep "${3-0.8}"
tr a-z b-za <&3
printf 'finished  ' 1<>"$2"
"""
LINES = {
    "beside": "bash encode.sh {} {.}.ogg",
    "second": "mkdir -p /mnt/out/{//}; bash encode.sh {} /mnt/out/{.}.ogg",
    "replacing": "bash encode.sh {} {}.new && mv {}.new {}",
}
FAULTS_MIN, FAULTS_MAX = 4, 7
NO_MORE_ROOM = "and no machine has more"


class Night:
    """The faults. Each lasts for some seconds, and excludes others on the same part."""

    def __init__(self, lan, disks):
        self.lan, self.laptop, self.disks = lan, lan.first, disks
        self.has_filled_workspaces = False
        self._locks = defaultdict(threading.Lock)

    def strike(self, rng):
        """Start each fault a few tasks after the last, and wait until all are over."""
        faults = [self.unmount, self.unmount, self.pull, self.fill, self.fill_machine]
        faults += [self.freeze, self.restart, self.kill_worker, self.cut_link]
        with ThreadPoolExecutor(FAULTS_MAX) as threads:
            begun = []
            for fault in rng.sample(faults, rng.randint(FAULTS_MIN, FAULTS_MAX)):
                time.sleep(rng.uniform(0.5, 4))
                number, seconds = rng.randrange(6), rng.choice([1, 2, 5, 5])
                print(time.strftime("%X"), fault.__name__, number, seconds)
                begun.append(threads.submit(fault, number, seconds))
                if rng.random() < 0.5:  # Otherwise they overlap.
                    begun[-1].result()
            for each in begun:
                each.result()

    @contextmanager
    def _one_of(self, parts, number):
        part = parts[number % len(parts)]
        with self._locks[part]:
            yield part

    def unmount(self, number, seconds):
        with self._one_of(self.disks, number) as disk:
            disk.unmount()
            time.sleep(seconds)
            disk.mount()

    def pull(self, number, seconds):
        with self._one_of(self.disks, number) as disk:
            disk.pull()
            time.sleep(seconds / 2)
            disk.unmount()
            time.sleep(seconds / 2)
            disk.mount()

    def fill(self, number, seconds):
        with self._one_of(self.disks, number) as disk, filled(disk.point):
            time.sleep(seconds)

    def fill_machine(self, number, seconds):
        self.has_filled_workspaces = True
        with self._one_of(self.lan.all, number) as one, filled(one.user_home):
            time.sleep(seconds)

    def freeze(self, number, seconds):
        """After the longest of these times, the others take its runs for lost."""
        with self._locks[self.laptop]:
            for sent in signal.SIGSTOP, signal.SIGCONT:
                for pid in self.laptop.pids():
                    with suppress(ProcessLookupError):
                        os.kill(pid, sent)
                time.sleep(4 * seconds * (sent == signal.SIGSTOP))

    def restart(self, number, seconds):
        first, second = self.disks[:: 1 if number % 2 else -1]
        with self._locks[self.laptop], self._locks[first], self._locks[second]:
            self.laptop.power_off()
            first.unmount()
            second.unmount()
            self.laptop.start()
            for disk in first, second:
                time.sleep(seconds)
                disk.mount()

    def kill_worker(self, number, seconds):
        with self._one_of(self.lan.workers, number) as worker:
            worker.power_off()
            time.sleep(seconds)
            worker.start()

    def cut_link(self, number, seconds):
        with self._one_of(self.lan.all, number) as machine:
            self.lan.unplug(machine)
            time.sleep(4 * seconds)
            self.lan.plug(machine)


@contextmanager
def machines_and_disks(rng, worker_mb=300, sharing=""):
    """Yield a LAN, and the disks that its laptop has at /mnt/lib and /mnt/out.

    With `sharing`, the workers mount /mnt too: --rbind includes the disks.
    """
    netlab.require()
    with ExitStack() as stack:
        top = stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))
        os.chmod(top, 0o755)
        run("mount", "--bind", "--make-shared", top, top)
        stack.callback(run, "umount", "--lazy", top)
        points = Path(top, "lib"), Path(top, "out")
        disks = [
            stack.enter_context(removable_disk(p, USERS["ann"], 128)) for p in points
        ]
        worker = Setup(HOST, disk_mb=worker_mb, follows_mounts=True)
        if sharing:
            worker = worker._replace(mounts=f"mount {sharing} {top} /mnt")
        other = worker._replace(is_ghost=rng.random() < 0.5)
        laptop = CALLER._replace(
            disk_mb=400,
            follows_mounts=True,
            mounts=f"mount --rbind {top} /mnt",
            copy_limit=rng.choice(["1M", "1M", ""]),  # in place, or copied
        )
        with bare_lan(worker, other, first=laptop, rate="", is_drained=False) as lan:
            yield lan, disks


def make_libraries(disk, scratch):
    """Return what a local loop would leave on each of the two disks."""
    expected = {}, {}
    for form in LINES:
        library(disk.point / form, SONGS)
        (disk.point / form / "encode.sh").write_text(ENCODER)
    expected[0].update(files_in(disk.point))
    for form in LINES:
        for song in SONGS:
            words = ["bash", "encode.sh", song, str(scratch), "0"]
            subprocess.check_call(words, cwd=str(disk.point / form))
            name = song if form == "replacing" else song.replace(".raw", ".ogg")
            path = name if form == "second" else f"{form}/{name}"
            expected[form == "second"][path] = scratch.read_bytes()
    disk.give_to_user()
    return expected


def add_jobs(laptop):
    """None is waited for: a shell on the disk would keep it from being released."""
    how = "--no-wait --no-copy" if laptop.setup.copy_limit else "--no-wait"
    said = ""
    for form, line in LINES.items():
        add = f"leoronic_map --resume {how} --name {form} '{line}'"
        said += laptop.check(
            f"cd /mnt/lib/{form}; find music -name '*.raw' | {add} 2>&1"
        )
    return said


def await_end(laptop):
    """Wait without asking for anything; return the tasks that have failed."""
    deadline = time.monotonic() + 180
    while True:
        rows = json.loads(laptop.call("leoronic_get_queue", "--json"))
        is_open = ("waiting", "running").__contains__
        left = [r for r in rows if is_open(r["state"]) or r["delivered"] is False]
        if not left:
            return [row for row in rows if row["state"] != "done"]
        assert time.monotonic() < deadline, laptop.check(
            f"leoronic_why {left[0]['id']}"
        )
        time.sleep(1)


def runs_of(laptop, path):
    """Tell what became of the tasks that a wrong file may be from."""
    song = path.partition("music/")[2].partition(".")[0]
    ids = [row["id"] for row in laptop.rows() if song and song in row["command"]]
    return laptop.check("\n".join(f"leoronic_why {each}" for each in ids))


@pytest.mark.ci
def test_waiting_results_do_not_fill_the_workers():
    with machines_and_disks(random.Random(1), worker_mb=100) as (lan, (_, out)):
        laptop = lan.first
        lan.drain_callers()
        line = "sleep 0.2; yes {} | head -c 3M >{}"
        with filled(out.point):
            laptop.check(
                f"cd /mnt/out; leoronic_map --no-wait --name job '{line}' -- {{1..32}}"
            )
            why = "leoronic_why --all job | grep -c 'no room for more results' || :"
            until(
                "it is held back",
                lambda: (
                    int(laptop.check(why)) and "running" not in laptop.states().values()
                ),
            )
            assert set(laptop.states().values()) == {"done", "waiting"}
            assert all(worker.used_bytes() < 60 << 20 for worker in lan.workers)
        assert await_end(laptop) == []
        assert list(map(len, files_in(out.point).values())) == [3 << 20] * 32


@pytest.mark.ci
def test_workers_that_mount_the_same_disk_wait_for_it_too():
    with machines_and_disks(random.Random(1), sharing="--rbind") as (lan, (_, out)):
        laptop, night = lan.first, Night(lan, [out])
        folder = laptop.folder("work")
        files = library(folder, [f"{number}.raw" for number in range(24)], 50_000)
        laptop.own(folder)
        out.point.chmod(0o777)
        lan.drain_callers()
        line = "sleep 0.5; mkdir -p -m 777 /mnt/out/o; cp -n {} /mnt/out/o/{}; true"
        laptop.check(f"leoronic_map --no-wait '{line}' -- *.raw", folder)
        until("it has begun", lambda: any(out.point.glob("o/*.raw")))
        night.fill(0, 2)
        until("it goes on", lambda: len(list(out.point.glob("o/*.raw"))) > 10)
        out.unmount()
        out.point.chmod(0o777)
        time.sleep(2)
        out.mount()
        assert await_end(laptop) == []
        assert files_in(out.point / "o") == files


@pytest.mark.ci
def test_a_run_that_lacks_room_even_directly_fails_despite_its_exit_code():
    with machines_and_disks(random.Random(1)) as (lan, (_, out)):
        laptop = lan.first
        folder = laptop.folder("work")
        (folder / "s.sh").write_text(
            "t=$(echo tmp); head -c 60M /dev/zero >$t; wc -c <$t; rm $t"
        )
        out.point.chmod(0o777)
        laptop.check("; ".join(f"leoronic_drain {w.address}" for w in lan.workers))
        line = "bash s.sh >/mnt/out/{}"
        with filled(laptop.user_home, leaving=50 << 20):
            laptop.check(f"leoronic_map --no-wait --name job '{line}' -- a", folder)
            (failed,) = await_end(laptop)
            assert "so files may be half written" in failed["reason"]
        laptop.check("leoronic_retry job; leoronic_wait job")
        assert files_in(out.point) == {"a": b"%d\n" % (60 << 20)}


@pytest.mark.ci
def test_a_disk_inside_a_shared_mount_is_the_callers_if_workers_lack_it():
    with machines_and_disks(random.Random(1), sharing="--bind") as (lan, (lib, out)):
        laptop = lan.first
        folder = laptop.folder("work")
        (lib.point / "tags").write_text("jazz\n")
        (lib.point.parent / "logs").mkdir()
        (lib.point.parent / "logs").chmod(0o777)
        lan.drain_callers()
        line = "cat /mnt/lib/* >/mnt/out/{}; echo {} >>/mnt/logs/all"
        laptop.check(f"leoronic_map '{line}' -- a b", folder)
        assert files_in(out.point) == {"a": b"jazz\n", "b": b"jazz\n"}
        assert sorted(laptop.check("cat /mnt/logs/all").split()) == ["a", "b"]

        laptop.check("mkdir /mnt/lib/w; cd /mnt/lib/w; leoronic_run 'cp ../tags c'")
        assert (lib.point / "w" / "c").read_text() == "jazz\n"
        for disk in lib, out:
            disk.unmount()
            assert disk.beneath() == []


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [in_ci(0), *map(long, range(1, 50))])
def test_a_library_is_complete_in_the_morning(seed, tmp_path):
    rng = random.Random(seed)
    with machines_and_disks(rng) as (lan, disks):
        laptop = lan.first
        expected = make_libraries(disks[0], tmp_path / "result")
        add_jobs(laptop)
        night = Night(lan, disks)
        night.strike(rng)

        failed = await_end(laptop)
        for row in failed:
            is_excused = night.has_filled_workspaces and NO_MORE_ROOM in row["reason"]
            assert is_excused, laptop.check(f"leoronic_why {row['id']}")
        print(f"{len(failed)} tasks need a retry")
        laptop.check("leoronic_retry all" if failed else ":")
        laptop.check(f"leoronic_wait {' '.join(LINES)}")
        for disk, files in zip(disks, expected):
            found = files_in(disk.point)
            wrong = sorted(p for p in {*found, *files} if found.get(p) != files.get(p))
            assert not wrong, f"{wrong}\n{runs_of(laptop, wrong[0])}"
        count = len(laptop.rows())
        said = add_jobs(laptop)
        again = laptop.rows()[count:]
        assert not again, said + runs_of(
            laptop, next(s for s in SONGS if s in again[0]["command"])
        )
        for disk in disks:
            disk.unmount()
            assert disk.beneath() == []
