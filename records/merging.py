"""The join of two copies of a record (D7). Pure (D6).

A record is a point in a join semilattice (a CRDT: Shapiro and others, 2011), so copies
may be merged in any order, any number of times:

    what was fixed when it was added          that of the older copy
    deleted, given_up, upheld, released       the greater value
    cancelled, brought, accepted              the greater value
    setbacks with undelivered                 the greater pair
    lost_attempt, winner, waits               the greater value
    template, output, job_end                 the greater value
    aliases                                   the union, with both serials
    runs                                      joined key by key

Of two copies of a run, a final one wins (RETURNED < ENDED < UNDONE). Otherwise the
higher incarnation wins, and then the later phase (GRANTED < STARTED < LOST).
"""

from __future__ import annotations

from operator import attrgetter

from records.encoding import ALIASES_MAX, RUNS_MAX
from records.keys import run_order
from records.needs import encode_needs
from records.record import FINAL, Record, Run

_fixed = attrgetter(  # the fields that `birth` reads
    *"order adder added name label origin home command needs value account".split(),
    *"serial siblings awaited".split(),
)


def birth(record: Record) -> tuple[object, ...]:
    """Return all that was fixed when a task was added; the smaller copy is older."""
    names = record.name, record.label, record.origin, record.home, record.command
    added = record.order, record.adder, record.added
    details = encode_needs(record.needs), record.value, record.account
    spans = record.siblings, record.awaited is None, record.awaited or ""
    return (*added, *names, *details, record.serial, *spans)


def absorb(one: Record, other: Record) -> Record:
    """Join two copies of a record into the older one, and return that one."""
    is_other_older = _fixed(one) != _fixed(other) and birth(other) < birth(one)
    older, newer = (other, one) if is_other_older else (one, other)
    serials = set(" ".join([one.aliases, other.aliases]).split())
    if one.serial != other.serial:
        serials.update(filter(None, [one.serial, other.serial]))
    older.aliases = " ".join(sorted(serials)[:ALIASES_MAX])
    older.deleted = older.deleted or newer.deleted
    older.given_up = max(older.given_up, newer.given_up)
    older.upheld = older.upheld or newer.upheld
    older.released = older.released or newer.released
    older.cancelled = older.cancelled or newer.cancelled
    older.brought = max(older.brought, newer.brought)
    older.setbacks, older.undelivered = max(
        (older.setbacks, older.undelivered), (newer.setbacks, newer.undelivered)
    )
    older.accepted = max(older.accepted, newer.accepted)
    older.lost_attempt = max(older.lost_attempt, newer.lost_attempt)
    older.winner = max(older.winner, newer.winner)
    older.waits = max(older.waits, newer.waits)
    older.job_end = max(older.job_end, newer.job_end)
    older.template = max(older.template, newer.template)
    older.output = max(older.output, newer.output)
    runs = dict(older.runs)
    for key, run in newer.runs.items():
        if key not in runs or outranks(run, runs[key]):
            runs[key] = run
    older.runs = {key: runs[key] for key in sorted(runs, key=run_order)[:RUNS_MAX]}
    return older


def outranks(one: Run, other: Run) -> bool:
    """Return whether one copy of a run wins over another."""
    ours = _rank(one)
    theirs = _rank(other)
    if ours != theirs or one.detail == other.detail:
        return ours > theirs
    return sorted(one.detail.items()) > sorted(other.detail.items())


def _rank(run: Run) -> tuple[int, int, int, str]:
    """Return the key by which two copies of a run are compared.

    The worker, and then the details, break a tie only if a peer misbehaves.
    """
    return run.phase if run.phase >= FINAL else 0, run.inc, run.phase, run.worker
