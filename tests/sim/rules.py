"""The rules of the protocol, each broken on purpose, to show that tests notice.

`@catches(rule, ...)` stands above the history that must fail then; what follows are its
arguments. Where there is none, one of the first seeds must fail, or a test of a part.
"""

from cluster import ghostcore
from cluster.attachment import Attachment
from cluster.clairvoyance import Clairvoyance
from cluster.core import Core
from cluster.ghostcore import GhostCore
from cluster.replication import membership, persistence, replication
from cluster.replication.membership import Membership
from cluster.replication.persistence import Persistence
from cluster.replication.replication import Replication
from cluster.scheduling import scheduler, verdicts
from cluster.scheduling.deadends import DeadEnds
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.verdicts import Verdicts
from cluster.working import worker
from cluster.working.worker import RunKeeper
from records.purged import Purged
from records.record import Phase, Standing
from taskqueue import Queue
from tests.cluster.replication import test_membership as ballots
from tests.cluster.scheduling import test_scheduler as grants
from tests.sim import machines
from tests.sim.faults import simulate

SEEDS = 40
RULES = {}  # rule -> owner, name, what is there instead
SEEN_BY = {}  # rule -> a history, and its arguments


def rule(text, owner, name, instead):
    RULES[text] = owner, name, instead


def catches(text, *args):
    def register(history):
        SEEN_BY[text] = history, args
        return history

    return register


def always(answer):
    return lambda *args, **named: answer


yes, no, nothing = always(True), always(False), always(None)
ADVANCE, LOSE_GHOST, LOOK = Queue.advance, Clairvoyance.on_lost, RunKeeper.look
NOTE_PRESENT, WAYS = Membership._note_present, Membership.ways
TELL, VOTE, JOIN = Membership.tell, Membership._vote, Queue.join
SETTLE, WRITE = Replication._settle, Persistence.write
PUT = Replication._put


def stop_ghost(self, peer, why):
    LOSE_GHOST(self, peer, "stopping")


def give_no_time(self, has_shrunk):
    NOTE_PRESENT(self, False)


def reach_the_known(self):
    return {i: way for i, way in WAYS(self).items() if self.facts_of(i)}


def forget_joins(self):
    self._joins = {w: facts["joins"] for w, facts in self.comrades().items()}
    VOTE(self)


def tell_no_stop(self, **facts):
    TELL(self, **{name: value for name, value in facts.items() if name != "stopping"})


def forget_term(self, *args):
    self.term = 0
    LOOK(self, *args)


def begin_all(self, *args):
    self.hindrance = self.offer["stuck"] = ""
    LOOK(self, *args)


def write_at_once(self, rows, then, size):
    WRITE(self, rows, nothing, size)
    then("")


def put_as_if_old(self, box, key, is_old=False):
    box.first.pop(key, None)
    PUT(self, box, key, is_old=True)


def believe_a_peer(self):
    for keeping in self.keeping:
        keeping.answers["nobody"] = True
    SETTLE(self)


def write_purged_later(self, rows, *more):
    known, self._purged = self._purged, self._queue.purged.changes
    WRITE(self, rows, *more)
    self._purged = known if rows else self._purged


def write_no_end(self, number, rows, meta):
    self.on_written(number, "")


def forget_what_is_over(self):
    here = {*self.executor.mine.values(), *self.executor.changed, *self.untold}
    self.queue.forget(set(self.queue.records) - here)


def compare_nothing(self):
    for box in self.comrades:
        box.first.update(self.living)


def refute_nothing(self, key, run_key, phase, **detail):
    was_lost = self.records[key].runs[run_key].phase is Phase.LOST
    if not (was_lost and phase is Phase.STARTED):
        ADVANCE(self, key, run_key, phase, **detail)


def forget_order(self, theirs):
    known = self.lamport
    is_just_so, self.lamport = JOIN(self, theirs), known
    return is_just_so


rule("1 what one says is passed on", Membership, "hears", yes)
rule("1 what wasn't passed on is made good", Membership, "_resend_all", nothing)
rule("1 a ghost outlives its relay", Clairvoyance, "on_lost", stop_ghost)
rule("1 a missing ghost gets time", Membership, "_note_present", give_no_time)
rule("2 who is only named counts", Membership, "ways", reach_the_known)
rule("2 whom others hear is there", Membership, "is_gone", yes)
rule("3 who joins makes a new ballot needed", Membership, "_vote", forget_joins)
rule("3 a leader that stops isn't followed", Membership, "tell", tell_no_stop)
rule("3 a leader is above all terms used", Membership, "learn_term", nothing)
rule("4 a leader needs all promises", Membership, "may_grant", Membership.leads)
rule("4 who restarts waits for the others", Core, "is_waiting", no)
rule("4 grants of a lower term aren't started", RunKeeper, "look", forget_term)
rule("4 nor are those from before a pause", RunKeeper, "look", begin_all)
rule("5 living runs go before facts", Replication, "may_gossip", yes)
rule("5 what has just ended goes before facts", Replication, "_put", put_as_if_old)
rule("5 a grant starts once others know it", Replication, "is_shared", yes)
rule("6 a write counts once it is done", Persistence, "write", write_at_once)
rule("6 a peer says what its disk has", Persistence, "sync", lambda _, then: then(""))
rule("6 a peer's disk is waited for", Replication, "_settle", believe_a_peer)
rule("6 a row goes with its purge", Persistence, "write", write_purged_later)
rule("6 an end is on the ghost's disk", GhostCore, "persist", write_no_end)
rule("6 a ghost knows what is over", GhostCore, "_forget", forget_what_is_over)
rule("6 outputs come before their ends", ghostcore, "SMALL_BYTES", -1)
rule("7 a new link compares copies", Replication, "close_gap", compare_nothing)
rule("7 so do copies that differ", replication, "DIFFERS", 1e9)
rule("8 a duplicate stops", worker, "DUPLICATE", "")
rule("8 who was called lost can refute it", Queue, "advance", refute_nothing)
rule("9 who promises nothing is cut off", membership, "PROMISE_S", 1e9)
rule("9 a silent clairvoyant is left", ghostcore, "SILENT_S", 60.0)
rule("9 a relay doesn't mask a stuck main", machines, "FRESH_S", 1000.0)
rule("a disk that hangs gets no work", persistence, "STUCK_S", 1e9)
rule("a file isn't waited for for ever", worker, "FILE_S", 1e9)
rule("what was refused waits", Scheduler, "_refuse", nothing)
rule("a retry goes elsewhere", Scheduler, "_failed_on", always(set()))
rule("where all fails little is tried", Scheduler, "is_failing", no)
rule("who kills its nodes is given up", scheduler, "LOSSES_MAX", 99)
rule("a ghost's index counts all comrades", Attachment, "is_meant", yes)
rule("a job avoids what its runs have blamed", Verdicts, "standing", always(Standing()))
rule("a failure on another system is checked", verdicts, "QUICK_S", -1.0)
rule("a failure that is not checked counts", DeadEnds, "_uphold", nothing)
rule("what is purged stays so", Purged, "covers", no)
rule("later is younger", Queue, "join", forget_order)

# Tests of parts see the others broken.
told = ballots.test_who_doesnt_hear_one_is_told_what_it_says
old_promises = ballots.test_old_promises_are_no_answer_to_a_new_link
catches("1 what one says is passed on")(told)
catches("1 what wasn't passed on is made good")(told)
catches("2 who is only named counts")(old_promises)
catches("3 who joins makes a new ballot needed")(old_promises)
catches("3 a leader is above all terms used")(
    ballots.test_a_leader_goes_above_all_terms
)
catches("9 who promises nothing is cut off")(
    ballots.test_who_promises_nothing_is_cut_off
)
catches("a retry goes elsewhere")(grants.test_a_retry_goes_elsewhere_if_it_can)
catches("where all fails little is tried")(grants.test_where_all_fails_little_is_tried)


def seeds():
    for seed in range(SEEDS):
        simulate(seed)
