"""The rules of the protocol: how to break each one, and the test that must then fail.

test_broken_rules.py applies them. This module calls the tests of other files by name,
because those tests are its subject.
"""

from functools import partial

from cluster import ghostcore
from cluster.attachment import Attachment
from cluster.clairvoyance import Clairvoyance
from cluster.contents.due_results import DueResults
from cluster.contents.inheritance import Chains
from cluster.core import Core
from cluster.effects import Push
from cluster.ghostcore import GhostCore
from cluster.replication import membership, persistence, replication
from cluster.replication.coverage import KnownTasks
from cluster.replication.membership import Membership
from cluster.replication.persistence import Persistence
from cluster.replication.replication import Replication
from cluster.scheduling import scheduler
from cluster.scheduling.jobs import findings, verdicts
from cluster.scheduling.jobs.findings import Verdicts
from cluster.scheduling.rules import pairing, way_rules
from cluster.scheduling.rules.way_choice import WayChoice
from cluster.scheduling.scheduler import Scheduler
from cluster.scheduling.unrunnable import UnrunnableTasks
from cluster.working import rival_runs, worker
from cluster.working.worker import RunKeeper
from records.purged import Purged
from records.record import Phase, Record, Restrictions
from records.ways import Way
from taskqueue import Queue
from tests.cluster.replication import test_membership as ballots
from tests.cluster.scheduling import test_scheduler as grants
from tests.sim import machines
from tests.sim import test_direct_runs as direct
from tests.sim import test_ghost_histories as ghosts
from tests.sim import test_histories as histories
from tests.sim import test_racing as racing
from tests.sim import test_steps as steps
from tests.sim import test_stored_tasks as stored
from tests.sim import test_unalike_machines as unalike
from tests.sim import test_ways as ways
from tests.sim.faults import simulate

SEEDS = 40
RULES = {}  # rule -> the arguments of setattr that break it, and the test


def rule(text, patch, test, *args):
    RULES[text] = patch, partial(test, *args)


def random_seeds(first):
    """Simulate the first SEEDS seeds, starting with one that is known to notice.

    If the simulator changes and that seed no longer does, this only takes longer.
    """
    for seed in sorted(range(SEEDS), key=lambda seed: seed != first):
        simulate(seed)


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


def no_push(peer, digests):
    return Push(peer, [])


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


def forget_finished(self):
    here = {*self.executor.mine.values(), *self.executor.changed, *self.untold}
    self.queue.forget(set(self.queue.records) - here)


def compare_nothing(self):
    for box in self.comrades:
        box.first.update(self.living)


def refute_nothing(self, key, run_key, phase, **detail):
    was_lost = self.records[key].runs[run_key].phase is Phase.LOST
    if not (was_lost and phase is Phase.STARTED):
        ADVANCE(self, key, run_key, phase, **detail)


def forget_order(self, *args):
    known = self.lamport
    is_just_so, self.lamport = JOIN(self, *args), known
    return is_just_so


# --- gossip ---------------------------------------------------------------------------

rule(
    "facts are forwarded",
    (Membership, "hears", yes),
    ballots.test_a_nodes_facts_are_forwarded_to_peers_that_do_not_hear_it,
)
rule(
    "missed facts are sent again",
    (Membership, "_resend_all", nothing),
    ballots.test_a_nodes_facts_are_forwarded_to_peers_that_do_not_hear_it,
)
rule(
    "a node counts once a peer names it",
    (Membership, "ways", reach_the_known),
    ballots.test_old_promises_do_not_count_after_a_new_link,
)
rule(
    "a node that others hear is present",
    (Membership, "is_gone", yes),
    histories.test_nodes_that_are_only_linked_indirectly_have_the_same_leader,
    "ring",
)

# --- ballots --------------------------------------------------------------------------

rule(
    "a new link needs a new ballot",
    (Membership, "_vote", forget_joins),
    ballots.test_old_promises_do_not_count_after_a_new_link,
)
rule(
    "a stopping leader is not followed",
    (Membership, "tell", tell_no_stop),
    histories.test_a_planned_stop_hands_over_within_half_a_second,
)
rule(
    "a new term exceeds all known terms",
    (Membership, "learn_term", nothing),
    ballots.test_a_leader_chooses_a_term_above_all_known_terms,
)
rule(
    "a leader needs all promises",
    (Membership, "may_grant", Membership.leads),
    histories.test_a_healed_partition_restarts_no_running_or_finished_task,
    "60 0",
    3.5,
)
rule(
    "a peer that never promises is disconnected",
    (membership, "PROMISE_S", 1e9),
    ballots.test_a_peer_that_never_promises_is_disconnected,
)
rule(
    "a restarted comrade waits for its peers",
    (Core, "is_waiting", no),
    histories.test_a_restarted_node_waits_for_peers_that_it_knows_only_from_their_tasks,
)

# --- grants ---------------------------------------------------------------------------

rule(
    "a grant of a lower term is not started",
    (RunKeeper, "look", forget_term),
    histories.test_a_late_grant_is_not_started_once_another_comrade_leads,
)
rule(
    "a grant from before a pause is not started",
    (RunKeeper, "look", begin_all),
    histories.test_a_grant_from_before_a_pause_is_not_started_after_it,
)
rule(
    "live runs are sent before facts",
    (Replication, "may_gossip", yes),
    histories.test_the_leader_after_a_partition_knows_all_running_tasks,
    range(4),
)
rule(
    "recent ends are sent before facts",
    (Replication, "_put", put_as_if_old),
    histories.test_the_next_leader_hears_of_a_recent_end_before_it_gets_the_promise,
    range(12),
)
rule(
    "a grant starts once others know it",
    (Replication, "is_shared", yes),
    random_seeds,
    1,
)
rule(
    "a duplicate run is stopped",
    (worker, "DUPLICATE", ""),
    histories.test_the_stop_of_a_duplicate_does_not_fail_the_good_run,
)
rule(
    "a worker can refute the loss of its run",
    (Queue, "advance", refute_nothing),
    histories.test_the_stop_of_a_duplicate_does_not_fail_the_good_run,
)

# --- disks ----------------------------------------------------------------------------

rule(
    "a write counts once it is synced",
    (Persistence, "write", write_at_once),
    random_seeds,
    0,
)
rule(
    "a peer confirms only synced records",
    (Persistence, "sync", lambda _, then: then("")),
    random_seeds,
    0,
)
rule(
    "an add waits for a peer's disk",
    (Replication, "_settle", believe_a_peer),
    random_seeds,
    0,
)
rule(
    "a row is deleted together with its purge",
    (Persistence, "write", write_purged_later),
    stored.test_a_purge_outlives_a_loss_of_power_whole_or_not_at_all,
)
rule(
    "a node whose disk hangs gets no work",
    (persistence, "STUCK_S", 1e9),
    stored.test_a_node_whose_disk_hangs_gets_nothing_new_until_it_answers,
)

# --- queues ---------------------------------------------------------------------------

rule(
    "a new link compares queues",
    (Replication, "close_gap", compare_nothing),
    histories.test_a_healed_partition_restarts_no_running_or_finished_task,
    "1 0",
    0.4,
)
rule(
    "queues that keep differing are compared",
    (replication, "DIFFERS", 1e9),
    histories.test_a_change_that_was_never_sent_is_found_by_comparing,
)
rule(
    "a purged task does not return",
    (Purged, "covers", no),
    stored.test_a_record_that_arrives_after_its_purge_is_dropped,
)
rule(
    "a later task is younger",
    (Queue, "join", forget_order),
    stored.test_a_task_that_is_added_later_is_younger_wherever_it_is_added,
)

# --- ghosts ---------------------------------------------------------------------------

rule(
    "a ghost outlives its relay",
    (Clairvoyance, "on_lost", stop_ghost),
    ghosts.test_a_ghosts_tasks_continue_whatever_happens_to_its_link,
    "kill_relay a",
    5,
    "a",
)
rule(
    "a ghost leaves a silent clairvoyant",
    (ghostcore, "SILENT_S", 60.0),
    ghosts.test_a_ghosts_tasks_continue_whatever_happens_to_its_link,
    "cut ax xb bx",
    10,
    "c",
)
rule(
    "a relay does not hide a stuck comrade",
    (machines, "FRESH_S", 1000.0),
    ghosts.test_a_ghosts_tasks_continue_whatever_happens_to_its_link,
    "pause a; 25 resume a",
    13,
    "b",
)
rule(
    "a missing ghost gets time to return",
    (Membership, "_note_present", give_no_time),
    ghosts.test_a_run_is_not_declared_lost_early_when_two_clairvoyants_die,
)
rule(
    "a ghost stores an end on its disk",
    (GhostCore, "persist", write_no_end),
    ghosts.test_a_restarted_ghost_reports_the_end_that_is_on_its_disk,
)
rule(
    "a ghost remembers finished tasks",
    (GhostCore, "_forget", forget_finished),
    ghosts.test_a_ghost_reports_an_end_to_a_stale_comrade_and_does_not_repeat_the_run,
)
rule(
    "a ghost sends outputs before their ends",
    (ghostcore, "Push", no_push),
    random_seeds,
    3,
)
rule(
    "a ghost's index counts all comrades",
    (Attachment, "is_meant", yes),
    ghosts.test_ghosts_that_hear_only_some_comrades_count_all_of_them,
)

# --- scheduling -----------------------------------------------------------------------

rule(
    "the wait for a file has a timeout",
    (worker, "FILE_S", 1e9),
    stored.test_a_file_that_never_arrives_holds_up_no_other_task,
)
rule(
    "a refused task backs off",
    (Scheduler, "_refuse", nothing),
    stored.test_a_node_that_refuses_a_task_is_asked_again_with_backoff,
)
rule(
    "a retry goes elsewhere",
    (Scheduler, "_failed_on", always(set())),
    grants.test_a_retry_goes_elsewhere_if_it_can,
)
rule(
    "a failing worker gets few tasks",
    (Scheduler, "is_failing", no),
    grants.test_a_worker_on_which_every_task_fails_gets_few_tasks,
)
rule(
    "a task that kills its nodes is given up",
    (scheduler, "LOSSES_MAX", 99),
    histories.test_a_task_that_kills_each_node_it_runs_on_is_given_up,
)
rule(
    "a job avoids what its runs blame",
    (Verdicts, "restrictions", always(Restrictions())),
    unalike.test_a_check_that_succeeds_moves_the_job_and_requeues_the_other_failures,
)

# --- failures elsewhere ---------------------------------------------------------------

rule(
    "a failure elsewhere is checked",
    (verdicts, "why_unchecked", always("a rule is broken")),
    unalike.test_a_failure_elsewhere_is_tried_once_at_home_and_that_run_counts,
)
rule(
    "a failure after a connection is not checked",
    (verdicts, "why_unchecked", always("")),
    unalike.test_a_failure_that_may_not_be_repeated_is_not_checked,
    *("connects", {}, {}, ""),
)
rule(
    "a failure that cannot be checked counts",
    (UnrunnableTasks, "_uphold", nothing),
    unalike.test_a_failure_counts_if_home_cannot_take_the_task,
    "draining",
)
rule(
    "confirmed failures end the checks",
    (findings, "CONFIRMED_MAX", 99),
    unalike.test_after_three_confirmed_failures_only_time_outs_and_waits_are_checked,
    *("", False, False),
)
rule(
    "rare failures exclude no machine",
    (findings, "RARE_SHARE", 0.0),
    unalike.test_rare_failures_that_succeed_at_home_exclude_no_machine,
)
rule(
    "unchecked failures count against their machine",
    (Scheduler, "is_failing", no),
    unalike.test_a_broken_machine_does_not_use_up_a_job_whose_home_checks_nothing,
)

# --- direct runs ----------------------------------------------------------------------

rule(
    "a comrade stores a direct grant before its start",
    (RunKeeper, "_awaits_disk", no),
    direct.test_a_direct_run_is_not_repeated_after_a_power_cut_at_its_start,
    "b",
)
rule(
    "a ghost stores a direct grant before its start",
    (GhostCore, "persist", write_no_end),
    direct.test_a_direct_run_is_not_repeated_after_a_power_cut_at_its_start,
    "x",
)
rule(
    "a direct run that has lost its node fails",
    (Record, "lost_direct_runs", always([])),
    direct.test_a_direct_run_fails_as_half_written_when_its_node_ends,
    *("kill", "a"),
)
rule(
    "a direct run that is stopped fails",
    (worker, "_cut_off", always(verdicts.RunDecision())),
    direct.test_a_direct_run_fails_as_half_written_when_its_node_ends,
    *("stop", "a"),
)
rule(
    "a direct run gives way to no other",
    (rival_runs, "must_finish", no),
    direct.test_a_direct_run_prevails_over_a_run_that_returns_from_a_partition,
    5,
)
rule(
    "a job's direct runs take turns",
    (RunKeeper, "_shares_turn", no),
    direct.test_a_worker_keeps_the_turns_even_if_its_leader_does_not,
)
rule(
    "a step after a direct run is direct",
    (Chains, "follows_direct", no),
    direct.test_the_steps_after_a_direct_job_run_directly,
)
rule(
    "a direct step waits for earlier deliveries",
    (Chains, "undelivered_before", nothing),
    direct.test_a_direct_step_starts_once_the_earlier_results_are_delivered,
)
rule(
    "a direct step waits for no delivery that has failed",
    (Record, "may_arrive", property(yes)),
    direct.test_a_direct_step_fails_if_an_earlier_delivery_has_failed,
)

# --- races ----------------------------------------------------------------------------

rule(
    "the original's worker decides a race",
    (Record, "is_reserve", no),
    racing.test_ends_at_nearly_the_same_time_have_one_winner_from_the_first_moment,
)
rule(
    "a failure leaves the outcome to a rival",
    (rival_runs, "defers", no),
    racing.test_an_original_that_fails_leaves_the_copy_alone,
)
rule(
    "a task's home keeps the success that it has taken",
    (DueResults, "_record_winners", nothing),
    racing.test_after_a_partition_the_run_that_the_home_has_taken_counts,
    "c",
    "c",
)

# --- views ----------------------------------------------------------------------------

rule(
    "a void run is no attempt",
    (worker, "verdict_on", always(verdicts.RunDecision())),
    random_seeds,
    2,
)
rule(
    "a void run is repeated in another way",
    (verdicts, "INDIRECT", "nothing"),
    random_seeds,
    5,
)
rule(
    "a default job has its caller's programs",
    (way_rules, "needs_callers_programs", no),
    random_seeds,
    2,
)
rule(
    "a void run that has connected is not repeated",
    (verdicts, "_why_final", always("")),
    ways.test_a_void_run_that_may_not_be_repeated_fails_and_moves_the_rest_home,
    *("private connects", {}),
)
rule(
    "a view is granted only where it can work",
    (pairing, "choose_way", always(WayChoice(Way.FULL))),
    random_seeds,
    2,
)
rule(
    "a borrowed node gets no view",
    (Scheduler, "_terms", always({"way": "full", "caller": "a"})),
    ways.test_a_borrowed_node_gets_no_view_and_a_miss_sends_the_task_home,
)
rule(
    "a step waits for the tasks that its leader lacks",
    (KnownTasks, "missing", always("")),
    steps.test_a_step_that_overtakes_its_tasks_waits_for_them,
    "queue:after JOB",
    "",
)
