"""Work with files on several machines, beside GNU parallel and the physical limit.

`sleep` simulates computing, so that the machines of the testbed do not compete for
this one's processors. Every result is checked.
"""

import heapq
import os
import time
from typing import NamedTuple

from tests.bench.testbed import BYTES_S, SLOTS, Testbed, missing

MB = 10**6
SLOWER = 6
CLEANING_S = 3.0  # until the space that is left after leoronic_clean is measured


class Work(NamedTuple):
    """A job of equal tasks. Task N reads N.in or `scene`, and writes N.out."""

    tasks: int
    seconds: float
    input: int = 0  # bytes for each task
    shared: int = 0  # bytes that all tasks read
    output: int = 0  # bytes from each task
    slow_machine: str = ""

    def shrunk(self, factor):
        """Return this job, with the same limit, for links `factor` times slower."""
        sizes = {n: getattr(self, n) // factor for n in ("input", "shared", "output")}
        return self._replace(**sizes)

    def prepare(self, folder):
        if self.shared:
            (folder / "scene").write_bytes(os.urandom(self.shared))
        for number in range(self.tasks) if self.input else ():
            (folder / ("%d.in" % number)).write_bytes(os.urandom(self.input))
        os.sync()

    def _command(self):
        sleep = "sleep %g" % self.seconds
        if self.slow_machine:
            slow = (self.slow_machine, self.seconds * SLOWER, sleep)
            sleep = 'if [ "$HOSTNAME" = %s ]; then sleep %g; else %s; fi' % slow
        source = "{}.in" if self.input else "scene" if self.shared else "/dev/null"
        write = "(echo {}; head -c %d %s) >{}.out" % (self.output, source)
        return "%s; %s" % (sleep, write)

    def for_leoronic(self):
        return "seq 0 %d | leoronic_map '%s'" % (self.tasks - 1, self._command())

    def for_parallel(self, parallel):
        options = "--return {}.out"
        options += " --transferfile {}.in --cleanup" if self.input else ""
        options += " --basefile scene" if self.shared else ""
        words = (self.tasks - 1, parallel, options, self._command())
        return "seq 0 %d | %s %s '%s'" % words

    def check(self, folder):
        """Check the results, and remove them."""
        for number in range(self.tasks):
            source = folder / ("%d.in" % number if self.input else "scene")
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
    "chain": Chain(8, 4, output=20 * MB),
}
HEAD = (
    "| work | by | s | of the limit | tasks per machine | MB sent by the submitter "
    "| MB written | MB left after clean | load |\n|" + "---|" * 9
)


def _row(name, by, seconds, limit, *more):
    cells = [name, by, "%.1f" % seconds, "%.2f" % (limit / seconds), *map(str, more)]
    cells += [""] * (8 - len(cells)) + ["%.1f" % os.getloadavg()[0]]
    print("| %s |" % " | ".join(cells), flush=True)


def with_leoronic(name, shrink, comrades, ghosts=0):
    work, limit = WORKS[name].shrunk(shrink), WORKS[name].limit(comrades + ghosts)
    by = "%d comrades" % comrades
    if ghosts:
        by = "%d comrade, %d ghosts" % (comrades, ghosts)
    with Testbed(comrades, ghosts, shrink) as bed:
        work.prepare(bed.folder)
        bed.start_leoronic()
        # Speeds are learned from finished tasks, so a second job can avoid a slow node.
        for again in ("", ", second job") if work.slow_machine else ("",):
            sent, written = bed.sent_bytes(), bed.written_bytes()
            seconds = bed.run(work.for_leoronic())
            sent, written = bed.sent_bytes() - sent, bed.written_bytes() - written
            work.check(bed.folder)
            shares = bed.tasks_per_machine()
            bed.run("leoronic_clean")
            time.sleep(CLEANING_S)
            sizes = [size // MB for size in (sent, written, bed.stored_bytes())]
            _row(name, by + again, seconds, limit, shares, *sizes)


def with_parallel(name, shrink, machines):
    work, limit = WORKS[name].shrunk(shrink), WORKS[name].limit(machines)
    with Testbed(machines, shrink=shrink) as bed:
        work.prepare(bed.folder)
        parallel = bed.start_ssh()
        sent = bed.sent_bytes()
        seconds = bed.run(work.for_parallel(parallel))
        sent = bed.sent_bytes() - sent
        work.check(bed.folder)
        _row(name, "GNU parallel", seconds, limit, "", sent // MB)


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
