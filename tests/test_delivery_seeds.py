"""Random histories of one directory: edits, results, failures, retries and crashes.

Every text that the user or a task writes is unique, so its fate can be followed.

D17  A text that is at home before a delivery is there afterwards, unless the rules
     allow this very task to replace it.
D16  After a delivery without problems, each file of the result is under its name or
     under one that the notes give; a crash on the way makes no second copy.

LEORONIC_SEED=N repeats one history.
"""

import errno
import os
import random
import re
import tempfile
from itertools import count
from pathlib import Path

import pytest
from trips import Trips, tree

from node.files import staging
from node.files.journal import Journal
from node.files.manifest import Kind
from node.files.tree import PART_PREFIX

SEEDS = int(os.environ.get("LEORONIC_SIM_SEEDS", "60"))
STEPS = 60
NAMES = ["a", "b", "a.1", "d/c"]
EFFECTS = [(os, name) for name in ("rename", "link", "unlink", "mkdir", "rmdir")]
EFFECTS += [(staging, "write_all"), (Journal, "add")]


class Killed(BaseException):
    """The node is gone: nothing that it does from now on has any effect."""


class History:
    def __init__(self, seed, top):
        self.random, self.trips = random.Random(seed), Trips(top)
        self.home = self.trips.directory
        self.clock = count()
        self.pending, self.delivered = [], []  # ended tasks
        self.added_at, self.inputs = {}, {}  # by run
        self.authors = {}  # text -> the tasks that wrote it; none for the user's
        self.arrived_at = {}  # text of a task -> when it first came home
        self.seen = set()  # which situations have occurred

    def files(self):
        found = tree(self.home).items()
        return {name: text for name, text in found if PART_PREFIX not in name}

    def put(self, top, name, author=None):
        text = f"text {next(self.clock)}"
        (top / name).parent.mkdir(exist_ok=True)
        (top / name).write_text(text)
        if author is not None:
            self.authors[text] = [author]

    # --- steps ------------------------------------------------------------------------

    def edit(self):
        self.put(self.home, self.random.choice(NAMES))

    def remove(self):
        for name in self.random.sample(sorted(self.files()), min(len(self.files()), 2)):
            (self.home / name).unlink()

    def add(self, **given):
        chance, here = self.random.random, self.files()
        sent = [name for name in NAMES if name in here and chance() < 0.6]
        good = [each for each in self.delivered + self.pending if each.origin.succeeded]
        after = self.random.sample(good, 1) if good and chance() < 0.2 else []
        origin = {"succeeded": chance() < 0.7, "had_everything": chance() < 0.9}
        origin.update(mirror=chance() < 0.3, job=self.random.choice(["", "", "j", "k"]))
        task = self.trips.add(*sent, **{**origin, **given})
        self.added_at[task.origin.run] = next(self.clock)

        def work(top):
            self.inputs[task.origin.run] = tree(top)
            for name in self.random.sample(NAMES, self.random.randint(1, 3)):
                if (top / name).exists() and chance() < 0.3:
                    (top / name).unlink()
                elif (top / name).exists() and chance() < 0.2:
                    os.utime(str(top / name), (1, 1))  # as if it wrote the same again
                    self.authors.get((top / name).read_text(), []).append(task.origin)
                else:
                    self.put(top, name, task.origin)

        self.pending.append(self.trips.run(task, work, after))

    def retry(self):
        failed = [e for e in self.delivered + self.pending if not e.origin.succeeded]
        if failed:
            origin = self.random.choice(failed).origin
            self.add(task=origin.task, job=origin.job)

    def lose_journal(self):
        if self.random.random() < 0.2:
            self.trips.home.journal.close()
            for path in self.trips.state.glob("delivered.db*"):
                path.unlink()

    def deliver(self):
        if not self.pending:
            return
        ended = self.pending.pop(self.random.randrange(len(self.pending)))
        before = self.files()
        fault = self.random.choice(
            [None, None, Killed(), OSError(errno.ENOSPC, "full")]
        )
        placed = self.attempt(ended, fault)
        self.check_nothing_destroyed(ended, before)
        if placed is None or placed.problems:
            self.seen.add("crash" if placed is None else "problem")
            if (
                self.random.random() < 0.3
            ):  # Other things happen before the next attempt.
                self.note_arrivals()
                self.pending.append(ended)
                return
            placed = self.attempt(ended, None)
            self.check_nothing_destroyed(ended, before)
        self.check_result(ended, placed, before)
        self.note_arrivals()
        self.delivered.append(ended)

    def attempt(self, ended, fault):
        """Deliver, with a fault at one of the effects. Return None after a crash."""
        numbers, fatal = count(), self.random.randrange(12)

        def failing(effect):
            def call(*args, **options):
                number = next(numbers)
                if number == fatal or (number > fatal and isinstance(fault, Killed)):
                    raise fault
                return effect(*args, **options)

            return call

        with pytest.MonkeyPatch.context() as patch:
            for owner, name in EFFECTS if fault else ():
                if isinstance(fault, Killed) or name not in ("unlink", "add"):
                    patch.setattr(owner, name, failing(getattr(owner, name)))
            try:
                return self.trips.deliver(ended)
            except Killed:
                return None

    def note_arrivals(self):
        for text in self.files().values():
            self.arrived_at.setdefault(text, next(self.clock))

    # --- checks -----------------------------------------------------------------------

    def check_nothing_destroyed(self, ended, before):
        origin, remaining = ended.origin, set(self.files().values())
        for name, text in before.items():
            if text in remaining:
                continue
            is_trusted = origin.succeeded and origin.had_everything
            was_input = self.inputs[origin.run].get(name) == text
            if is_trusted and was_input:
                self.seen.add("input replaced")
                continue
            assert text in self.authors, f"the user's {name} is gone"
            authors = self.authors[text]
            assert is_trusted or not authors[0].succeeded, f"a failure destroyed {name}"
            is_related = any(it.task in (origin.task, *origin.after) for it in authors)
            is_older = self.arrived_at[text] < self.added_at[origin.run]
            is_other_job = any(not it.job or it.job != origin.job for it in authors)
            assert is_related or (is_older and is_other_job), f"a peer's {name} is gone"
            self.seen.add("delivery replaced")

    def check_result(self, ended, placed, before):
        assert not placed.problems
        files, notes = self.files(), "\n".join(placed.notes)
        for entry in ended.manifest.entries.values():
            if entry.kind is Kind.FILE:
                text = b"".join(ended.manifest.inline_pieces(entry)).decode()
                told = rf"(?m)^{re.escape(entry.path)} .* result is in (\S+)$"
                names = [entry.path, *re.findall(told, notes)]
                assert text in map(files.get, names), f"{entry.path} is missing"
                if text not in before.values():
                    assert list(files.values()).count(text) == 1, "it came twice"
            elif entry.kind is Kind.REMOVED and entry.path in files:
                assert entry.path in notes or placed.not_removed
        for backup in (name for name in files.keys() - before.keys() if "~" in name):
            assert backup in notes
            self.seen.add("backup")
        if "result is in" in notes:
            self.seen.add("conflict")

    def play(self):
        steps = [self.edit, self.remove, self.add, self.retry, self.deliver]
        for _ in range(STEPS):
            self.random.choices([*steps, self.lose_journal], [3, 1, 4, 1, 6, 1])[0]()
        while self.pending:
            self.deliver()
        assert tree(self.home) == self.files(), "temporary files are left"


@pytest.mark.timeout(180 + SEEDS)
def test_no_history_destroys_a_file_or_loses_a_result_in_silence():
    one = os.environ.get("LEORONIC_SEED")
    seen = set()
    for seed in [int(one)] if one else range(SEEDS):
        with tempfile.TemporaryDirectory(
            dir="/dev/shm"
        ) as top:  # Syncs are free there.
            history = History(seed, Path(top))
            try:
                history.play()
            except AssertionError as error:
                raise AssertionError(f"seed {seed}: {error}") from error
            history.trips.home.journal.close()
        seen |= history.seen
    assert one or seen == {
        *(
            "crash",
            "problem",
            "backup",
            "conflict",
            "input replaced",
            "delivery replaced",
        )
    }
