"""The join of two copies of a record (D7). Pure (D6).

A record is a point in a join semilattice (a CRDT: Shapiro and others, 2011), so copies
may be merged in any order, any number of times:

    what was fixed when it was added          that of the older copy
    deleted, given_up, upheld, released       the greater value
    brought, undelivered                      the greater value
    lost_attempt, winner                      the greater value
    runs                                      joined key by key

Of two copies of a run, a final one wins (RETURNED < ENDED < UNDONE). Otherwise the
higher incarnation wins, and then the later phase (GRANTED < STARTED < LOST).
"""

from __future__ import annotations

from records.encoding import RUNS_MAX
from records.keys import run_order
from records.needs import encode_needs
from records.record import FINAL, Record, Run


def birth(record: Record) -> tuple[object, ...]:
    """Return all that was fixed when a task was added; the smaller copy is older."""
    names = record.name, record.label, record.origin, record.home, record.command
    added = record.order, record.adder, record.added
    return (*added, *names, encode_needs(record.needs), record.value, record.account)


def absorb(one: Record, other: Record) -> Record:
    """Join two copies of a record into the older one, and return that one."""
    older, newer = (other, one) if birth(other) < birth(one) else (one, other)
    older.deleted = older.deleted or newer.deleted
    older.given_up = max(older.given_up, newer.given_up)
    older.upheld = older.upheld or newer.upheld
    older.released = older.released or newer.released
    older.brought = max(older.brought, newer.brought)
    older.undelivered = max(older.undelivered, newer.undelivered)
    older.lost_attempt = max(older.lost_attempt, newer.lost_attempt)
    older.winner = max(older.winner, newer.winner)
    runs = dict(older.runs)
    for key, run in newer.runs.items():
        runs[key] = max(runs[key], run, key=run_rank) if key in runs else run
    older.runs = {key: runs[key] for key in sorted(runs, key=run_order)[:RUNS_MAX]}
    return older


def run_rank(run: Run) -> tuple[object, ...]:
    """Return what orders the copies of one run; the greater one wins."""
    final_phase = run.phase if run.phase >= FINAL else 0
    # The worker and the details break a tie only if a peer misbehaves.
    return (final_phase, run.inc, run.phase, run.worker, sorted(run.detail.items()))
