"""Work with files on several machines, beside GNU parallel and the physical limit.

`sleep` simulates computing, so that the machines of the testbed do not compete for
this one's processors. Every result is checked.
"""

import heapq
import os
import random
import time
from typing import NamedTuple

from tests.bench.testbed import BYTES_S, SLOTS, Testbed, missing

MB = 10**6
SLOWER = 6
SMALL_FILE = 4000
CLEANING_S = 3.0  # until the space that is left after leoronic_clean is measured


class Work(NamedTuple):
    """A job of equal tasks. Task N reads N.in or `scene`, and writes N.out."""

    tasks: int
    seconds: float
    input: int = 0  # bytes for each task
    shared: int = 0  # bytes that all tasks read
    output: int = 0  # bytes from each task
    slow_machine: str = ""
    options: str = ""  # of leoronic_map

    def shrunk(self, factor):
        """Return this job, with the same limit, for links `factor` times slower."""
        sizes = {n: getattr(self, n) // factor for n in ("input", "shared", "output")}
        return self._replace(**sizes)

    def prepare(self, folder):
        if self.shared:
            (folder / "scene").write_bytes(os.urandom(self.shared))
        for number in range(self.tasks) if self.input else ():
            (folder / ("%d.in" % number)).write_bytes(os.urandom(self.input))

    def jobs(self, folder):
        """Yield a remark for each job once its inputs are ready; None if untimed."""
        yield ""
        if self.slow_machine and not self.options:
            yield ", second job"  # Speeds are learned from finished tasks.

    def _input_of(self, number):
        return f"{number}.in" if self.input else "scene" if self.shared else "/dev/null"

    def _command(self):
        sleep = "sleep %g" % self.seconds
        if self.slow_machine:
            slow = (self.slow_machine, self.seconds * SLOWER, sleep)
            sleep = 'if [ "$HOSTNAME" = %s ]; then sleep %g; else %s; fi' % slow
        write = "(echo {}; head -c %d %s) >{}.out" % (self.output, self._input_of("{}"))
        return "%s; %s" % (sleep, write)

    def for_leoronic(self):
        words = (self.tasks - 1, self.options, self._command())
        return "seq 0 %d | leoronic_map %s '%s'" % words

    def for_parallel(self, parallel):
        options = "--return {}.out"
        options += " --transferfile {}.in --cleanup" if self.input else ""
        options += " --basefile scene" if self.shared else ""
        words = (self.tasks - 1, parallel, options, self._command())
        return "seq 0 %d | %s %s '%s'" % words

    def check(self, folder):
        """Check the results, and remove them."""
        for number in range(self.tasks):
            source = folder / self._input_of(number)
            expected = b"%d\n" % number
            if self.output:
                with source.open("rb") as file:
                    expected += file.read(self.output)
            result = folder / ("%d.out" % number)
            assert result.read_bytes() == expected, result
            result.unlink()

    def limit(self, machines):
        """Return the least time in which whole tasks fit the slots and the links.

        The best share stays on the submitter. The other tasks' inputs cross its link
        one after another, a shared file only once, and so do their results.
        """
        fast = machines - bool(self.slow_machine)
        times = []
        for remote in range(self.tasks + 1 if fast > 1 else 1):
            local = -(-(self.tasks - remote) // SLOTS) * self.seconds
            times.append(max(local, self._remote_seconds(remote, (fast - 1) * SLOTS)))
        return min(times)

    def _remote_seconds(self, tasks, slots):
        free_at, returned_at = [0.0] * slots, 0.0
        for count in range(1, tasks + 1):
            arrived_at = (self.shared + count * self.input) / BYTES_S
            ended_at = max(heapq.heappop(free_at), arrived_at) + self.seconds
            heapq.heappush(free_at, ended_at)
            returned_at = max(returned_at, ended_at) + self.output / BYTES_S
        return returned_at


class Tables(Work):
    """The inputs are CSV files of sensor readings, which zlib shrinks to a sixth."""

    def prepare(self, folder):
        choice = random.Random(1).choice
        sites = ["north field", "south field", "glasshouse", "orchard", "cellar"]
        readings = [
            "%s,sensor-%02d,%.1f,%d,%s\n"
            % (site, n % 40, 12 + n % 130 / 10, 40 + n % 37, "ok" if n % 50 else "low")
            for site in sites
            for n in range(2000)
        ]
        times = [
            "%02d:%02d:%02d," % (s // 3600, s // 60 % 60, s % 60) for s in range(86400)
        ]
        for number in range(self.tasks):
            day = "2026-03-%02d " % (number % 28 + 1)
            rows = range(self.input // 45)
            text = "".join(day + times[n // 6 % 86400] + choice(readings) for n in rows)
            (folder / ("%d.in" % number)).write_text(text[: self.input])

    def limit(self, machines):
        """Return the time of the tasks alone, since the files need not travel whole."""
        return -(-self.tasks // (machines * SLOTS)) * self.seconds


class Edited(Work):
    """The job runs again after 0.5% of the shared file was inserted, and appended."""

    limit = Tables.limit

    def jobs(self, folder):
        yield None
        old, half = (folder / "scene").read_bytes(), self.shared // 2
        inserted, appended = (os.urandom(self.shared // 200) for _ in range(2))
        (folder / "scene").write_bytes(old[:half] + inserted + old[half:] + appended)
        yield ""


class ManyFiles(Work):
    """What the tasks share is a directory of small files, and each task reads all."""

    def prepare(self, folder):
        (folder / "scene").mkdir()
        for number in range(self.shared // SMALL_FILE):
            (folder / "scene" / str(number)).write_bytes(os.urandom(SMALL_FILE))

    def _command(self):
        return "sleep %g; cat scene/* | wc -c >{}.out" % self.seconds

    def check(self, folder):
        for number in range(self.tasks):
            assert int((folder / ("%d.out" % number)).read_text()) == self.shared


class Chain(Work):
    """Two steps: the first writes N.mid of `output` bytes, and the second reads it."""

    def _steps(self):
        sleep = "sleep %g; " % self.seconds
        write = "head -c %d /dev/urandom >{}.mid" % self.output  # rsync compresses
        return sleep + write, sleep + "wc -c <{}.mid >{}.out"

    def for_leoronic(self):
        values, (first, second) = "seq 0 %d" % (self.tasks - 1), self._steps()
        return (
            f"{values} | leoronic_map --no-wait --name first '{first}'\n"
            f"{values} | leoronic_map --after first '{second}'\n"
            "leoronic_wait first"
        )

    def for_parallel(self, parallel):
        values, (first, second) = "seq 0 %d" % (self.tasks - 1), self._steps()
        parallel += " --cleanup --return"
        return (
            f"{values} | {parallel} {{}}.mid '{first}'\n"
            f"{values} | {parallel} {{}}.out --transferfile {{}}.mid '{second}'"
        )

    def check(self, folder):
        for number in range(self.tasks):
            assert int((folder / ("%d.out" % number)).read_text()) == self.output

    def limit(self, machines):
        """Return the time of both steps, as if the intermediates never travelled."""
        return 2 * -(-self.tasks // (machines * SLOTS)) * self.seconds


WORKS = {
    "photos": Work(80, 1, input=3 * MB, output=MB),
    "render": Work(48, 2, shared=100 * MB, output=MB // 2),
    "videos": Work(8, 8, input=40 * MB, output=20 * MB),
    "slow": Work(20, 2, slow_machine="old2"),
    "race": Work(20, 2, slow_machine="old2", options="--race"),
    "tables": Tables(32, 2, input=20 * MB, output=MB),
    "large_tables": Tables(100, 2, input=20 * MB, output=MB),
    "edited": Edited(16, 2, shared=100 * MB),
    "many_files": ManyFiles(32, 2, shared=5000 * SMALL_FILE),
    "chain": Chain(8, 4, output=20 * MB),
}
HEAD = (
    "| work | by | s | of the limit | tasks per machine | MB sent by the submitter "
    "| MB written by it | by all | MB left after clean | load |\n|" + "---|" * 10
)


def _row(name, by, seconds, limit, *more):
    cells = [name, by, "%.1f" % seconds, "%.2f" % (limit / seconds), *map(str, more)]
    cells += [""] * (9 - len(cells)) + ["%.1f" % os.getloadavg()[0]]
    print("| %s |" % " | ".join(cells), flush=True)


def with_leoronic(name, shrink, comrades, ghosts=0):
    work, limit = WORKS[name].shrunk(shrink), WORKS[name].limit(comrades + ghosts)
    by = "%d comrades" % comrades
    if ghosts:
        by = "%d comrade, %d ghosts" % (comrades, ghosts)
    with Testbed(comrades, ghosts, shrink) as bed:
        work.prepare(bed.folder)
        bed.start_leoronic()
        for remark in work.jobs(bed.folder):
            os.sync()
            before = _counters(bed)
            seconds = bed.run(work.for_leoronic())
            moved = [now - then for now, then in zip(_counters(bed), before)]
            work.check(bed.folder)
            if remark is None:
                continue
            shares = bed.tasks_per_machine()
            bed.run("leoronic_clean")
            time.sleep(CLEANING_S)
            sizes = [_megabytes(size) for size in (*moved, bed.stored_bytes())]
            _row(name, by + remark, seconds, limit, shares, *sizes)


def _counters(bed):
    written = [bed.written_bytes(machine) for machine in bed.machines]
    return bed.sent_bytes(), written[0], sum(written)


def _megabytes(size):
    return "%.*f" % (size < 10 * MB, size / MB)


def with_parallel(name, shrink, machines):
    work, limit = WORKS[name].shrunk(shrink), WORKS[name].limit(machines)
    with Testbed(machines, shrink=shrink) as bed:
        work.prepare(bed.folder)
        parallel = bed.start_ssh()
        for remark in work.jobs(bed.folder):
            os.sync()
            sent = bed.sent_bytes()
            seconds = bed.run(work.for_parallel(parallel) + "\ncat /proc/$$/io >../io")
            counters = (bed.folder.parent / "io").read_text().split()
            written = int(counters[counters.index("write_bytes:") + 1])
            sent = bed.sent_bytes() - sent
            work.check(bed.folder)
            for machine in bed.machines[1:] if work.shared else ():
                assert (machine.directory / "scene").exists(), "it has no own copy"
            if remark is not None:
                _row(
                    name,
                    "GNU parallel",
                    seconds,
                    limit,
                    "",
                    *map(_megabytes, (sent, written)),
                )
                break


def measure(names, machines, by, shrink):
    """Print a table of these workloads; `by` has comrades, ghosts or parallel."""
    if missing():
        print("\nwork with files is not measured: it " + missing())
        return
    words = machines, SLOTS, 100 / shrink, HEAD
    print("\n%d machines of %d slots at %g Mbit/s\n\n%s" % words)
    for name in names:
        if "comrades" in by:
            with_leoronic(name, shrink, machines)
        if "ghosts" in by:
            with_leoronic(name, shrink, 1, machines - 1)
        if "parallel" in by:
            with_parallel(name, shrink, machines)
