"""A laptop `a` and cold machines of other speeds, as most people have them.

A machine's first runs in a full view wait for the laptop's programs, and report that as
roles/gauges.py does. The scheduler is told neither their size nor a task's length.
"""

from cluster.frames import Processor
from records.needs import Needs
from records.record import NewTask, State
from records.ways import Way, way_of
from roles.gauges import LOOK_S
from tests.sim.contents import RATE
from tests.sim.test_placement import MB, file, is_over, submit
from tests.sim.views import INDEX, equip, served_by
from tests.sim.world import World

WIRED, WIFI = (RATE, 0.001), (0.3 * RATE, 0.008)  # bytes a second, and the delay


class Home(World):
    """The machines other than the laptop have these `paces`; x is a ghost."""

    def __init__(self, seed=1, link=WIRED, cores=1, programs=10 * MB, **paces):
        super().__init__(
            seed, ["a", *sorted(paces.keys() - {"x"})], paces.keys() & {"x"}
        )
        self.hosts["a"].bandwidth, self.delay = link
        self.programs, self.warm_at = programs, {}
        for name, host in self.machines.items():
            equip(host, "old" if name in paces else "new")
            host.cores, host.pace = cores, paces.get(name, 1.0)
            error = self.rng.uniform(0.92, 1.08)
            host.processor = Processor(name, host.pace * error)
            self.start(name)
        self.meet()

    def meet(self):
        workers = lambda: self.node("a").scheduler.workers  # noqa: E731
        assert self.until(lambda: len(workers()) == len(self.machines), 10)
        self.offer("a", round_trip=2 * self.delay)
        self.run(3)

    def offer(self, name, **fields):
        process = self.machines[name].process
        process.tell(process.node.executor.offer.update, fields)

    def on_start(self, process, effect):
        host, run, laptop = process.host, effect.run, self.hosts["a"]
        if "sleeps" in effect.record.command and host is laptop:
            self.after(2 * LOOK_S, lambda: self.offer("a", resting=[*process.runs]))
        if way_of(effect.record.runs[run].detail) is Way.FULL:
            each_mb_s = MB / laptop.bandwidth + 20 * self.delay + 0.05 * host.pace
            warm_at = self.t + 0.25 * host.pace + self.programs / MB * each_mb_s
            self.waits[run] = max(self.warm_at.setdefault(host, warm_at) - self.t, 0)
            self.after(LOOK_S, self._report, process, run, self.t)

    def _report(self, process, run, began):
        if not process.is_alive():
            return
        offer, age_s = process.node.executor.offer, self.t - began
        waits = {key: s for key, s in offer["waits"].items() if key != run}
        fetching = [key for key in offer["fetching"] if key != run]
        if run in process.runs and age_s < 2 * self.waits[run]:
            waits[run] = min(age_s, self.waits[run])
            fetching += [run] * (age_s < self.waits[run])
            self.after(LOOK_S, self._report, process, run, began)
        self.offer(process.host.name, waits=waits, fetching=fetching)

    def tasks(self, count, command, own=0, name="job", at_most=0, **wishes):
        """Return the tasks of a map, each with an input of `own` bytes."""
        needs = Needs(at_most=at_most, **served_by(self.hosts["a"].process, **wishes))
        inputs = ([file(f"{name}-{n}", own)] * bool(own) for n in range(count))
        return [
            NewTask(command, needs._replace(files=(INDEX, *files)), label=name)
            for files in inputs
        ]

    def map(self, *what, **how):
        """Run a job; return how long it took."""
        began = self.t
        submit(self, self.tasks(*what, **how))
        assert self.until(lambda: is_over(self), 5000, 0.01)
        assert self.node("a").queue.counts[State.FAILED] == 0
        return self.t - began
