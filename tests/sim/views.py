"""Views in the simulator: what a run lacks in the way that it was granted, and traces.

Words in a task's command say what it does, and so where it is void:

    unsent     reads an unsent file   in a plain workspace, until it has been missed
    rare       reads a file that no trace has      in a view, while the caller is away
    late       loads a module that no trace has    the same
    computed   reads such a file outside           the same
    private    reads a withheld file  in a view on another machine
    unlisted   reads in a folder that cannot be listed     in any view, even at home
    set-id     cannot work in a view  in any view
    changed    reads a file that has changed since the add     in any view; it fails
    links      makes what cannot travel     unless it runs directly
    pwd        prints its directory   in a plain workspace at home
    posts      has an effect at its end     as a sealed copy

Any run in a view needs the caller or its job's trace, and a server that does not crash.
A trace has the programs for the values of the tasks that made or extended it.
With the word `sleeps`, a task needs no processor, and with `connects` it connects to
another machine.
"""

import hashlib

from records.ended import Lack, MadeTrace
from records.needs import File, Workspace
from records.record import SMALL_BYTES, Content
from records.submitter import DIRECTORY_NAME, USUAL, Submitter
from records.ways import Way, way_of

HERE, FOREIGN = "x86_64", "aarch64"  # architectures; callers have the first
NEW, OLD = "a new system on " + HERE, "an old system"
NO_VIEWS = "it has no views"
ANNOUNCED_MAX = 8
LEASE_S = 3600
INDEX = File(DIRECTORY_NAME, "%064x" % 3000, 10, 0)
LARGE_TRACE_BYTES = 30 * SMALL_BYTES
IN_ANY_VIEW = {"unlisted": Lack.HOME, "set-id": Lack.NO_VIEW, "changed": Lack.VERSION}
IN_NO_TRACE = {
    "rare": Lack.CALLER,
    "late": Lack.CALLERS_PROGRAM,
    "computed": Lack.CALLERS_FILE,
}
NOTHING = "", None


def equip(host, kind):
    """Set up a machine that has not started. All but a `new` one lack `convert`."""
    host.architecture = FOREIGN if kind == "foreign" else HERE
    host.system = {"new": NEW, "foreign": "a new system on " + FOREIGN}.get(kind, OLD)
    host.lacks = set() if kind == "new" else {"convert"}
    host.viewless = NO_VIEWS if kind == "viewless" else ""
    host.lease = LEASE_S if kind == "borrowed" else 0  # It offers views all the same.


def served_by(process, results="*", **wishes):
    """Return the needs of a task whose submitter serves views."""
    host = process.host
    usual = dict(programs=USUAL, listed_us=int(1e6 * host.world.t))  # for the judge
    caller = process.node.executor.offer["lasting_id"]
    submitter = Submitter(caller, NEW, serves_views=True, site=host.name)
    submitter = submitter._replace(**{**usual, **wishes})
    files = (INDEX,)
    return dict(
        submitter=submitter, files=files, workspace=Workspace(), results=results
    )


class Views:
    """The views of a process: a base class of machines.Worker."""

    def lack_of(self, record, grant):
        """Return what a run that ends now has lacked, and the kind of that."""
        way, words = way_of(grant), record.command.split()[2:]
        if way is Way.DIRECT:
            return NOTHING
        if "posts" in words and "sealed" in grant:
            return "it uses the network", Lack.EFFECT
        if "links" in words:
            return "it makes a hard link", Lack.DIRECT
        if way is not Way.PLAIN:
            return self._lack_in_view(record, grant, words)
        if "pwd" in words and record.needs.submitter.site == self.host.name:
            return "it prints the path of its copy", Lack.REAL_PATH
        if "unsent" not in words:
            return NOTHING
        if self.host.lease or not any(
            "missed" in run.detail for run in record.runs.values()
        ):
            return "unsent", Lack.FILE
        return NOTHING if self._hears_caller(grant) else ("no answer", Lack.CALLER)

    def _lack_in_view(self, record, grant, words):
        if self.host.crashes and self.world.rng.random() < self.host.crashes:
            return "its server has ended", Lack.SERVER
        is_traced = "trace" in grant and self._can_get(grant["trace"].digest)
        if not self._hears_caller(grant):
            kinds = [IN_NO_TRACE[word] for word in words if word in IN_NO_TRACE]
            if kinds or not is_traced:
                return "no answer", (*kinds, Lack.CALLER)[0]
            if record.value not in self._values_in(grant):
                return "no answer", Lack.CALLERS_PROGRAM
        me = self.node.executor.offer["lasting_id"]
        if "private" in words and me != record.needs.submitter.node:
            return "private", Lack.HOME
        return next(((w, IN_ANY_VIEW[w]) for w in words if w in IN_ANY_VIEW), NOTHING)

    def _values_in(self, grant):
        return self.world.judge.traced_values.get(grant.get("trace"), set())

    def _reachable(self):
        world = self.world
        awake = [p for p in world.processes() if not p.is_paused]
        return [p for p in awake if world.connects(p.place(), self.place())]

    def _hears_caller(self, grant):
        return any(p.node.me.node_id == grant.get("caller") for p in self._reachable())

    def _can_get(self, digest):
        return any(digest in p.host.files for p in [self, *self._reachable()])

    def announce_trace(self, run, record, grant, trace):
        offer = self.node.executor.offer
        made = MadeTrace(record.key, run, grant.get("trace"), trace)
        offer["traces"] = [*offer["traces"], made][-ANNOUNCED_MAX:]

    def trace_of(self, run, record, grant):
        """Store and return the trace of a run that has succeeded, if it makes one."""
        is_useful = way_of(grant) in (Way.FULL, Way.DIRECTORY) and "caller" in grant
        if not (is_useful and record.label) or record.value in self._values_in(grant):
            return None
        size = self.world.rng.choice([100, LARGE_TRACE_BYTES])
        size += grant["trace"].size if "trace" in grant else 0
        digest = hashlib.sha256(b"trace of " + run.encode("ascii")).hexdigest()
        self.world.judge.traces.add(digest)
        values = {record.value, *self._values_in(grant)}
        self.world.judge.traced_values[Content(size, digest)] = values
        self.store(digest, size)
        return Content(size, digest)
