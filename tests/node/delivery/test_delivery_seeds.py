"""Random histories of one directory: edits, results, failures, retries and crashes.

Every text that the user or a task writes is unique, so it can be traced.

D17  A text that is in the directory before a delivery is there afterwards, unless the
     rules allow that particular task to replace it.
D16  After a delivery without problems, each file of the result is under its name or
     under one that the notes mention. A crash on the way duplicates nothing.

Histories also run on a disk that ignores case, with names that differ only in case. Two
more tests cover links, and forged results from a borrowed node.

The first few seeds of each test are in the quick tier. LEORONIC_SIM_SEEDS=N runs N
histories instead of 60, and LEORONIC_SEED=N repeats one.
"""

import errno
import os
import random
import re
import subprocess
import tempfile
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from node.contents.filesystem import PART_PREFIX
from node.contents.hashing import digest_of, pieces_of
from node.contents.manifest import (
    DIRECTORY_VERSION,
    MAGIC,
    UNKNOWN_MODE,
    BadManifest,
    Entry,
    Kind,
    Manifest,
    ManifestWriter,
    Reach,
    read_manifest,
)
from node.delivery import staging
from node.delivery.journal import Journal
from tests.support.fakes.round_trips import Ended, RoundTrips, tree, write
from tests.support.faults.exfat import ignoring_case
from tests.support.tiers import seed_tiers

SEEDS = int(os.environ.get("LEORONIC_SIM_SEEDS", "60"))
STEPS = 60
NAMES = ["a", "b", "a.1", "d/c"]
SPELLINGS = ["a", "A", "b", "a.1", "d/c", "D/C"]
EFFECTS = [(os, name) for name in ("rename", "link", "unlink", "mkdir", "rmdir")]
EFFECTS += [(staging, "write_all"), (Journal, "add")]


class Killed(BaseException):
    """The node was killed: none of its later operations has any effect."""


class History:
    """One random sequence of steps, with checks after each delivery."""

    def __init__(self, seed, machine, names):
        self.random, self.machine, self.names = random.Random(seed), machine, names
        self.home = self.machine.directory
        self.clock = count()
        self.pending, self.delivered = [], []  # ended tasks
        self.added_at, self.inputs = {}, {}  # by run
        self.authors = {}  # text -> the tasks that wrote it; none for the user's
        self.arrived_at = {}  # text of a task -> when it was first delivered
        self.seen = set()  # which situations have occurred

    def files(self):
        found = tree(self.home).items()
        return {name: text for name, text in found if PART_PREFIX not in name}

    def put(self, top, name, author=None):
        text = f"text {next(self.clock)}"
        os.makedirs(str((top / name).parent), exist_ok=True)
        with open(str(top / name), "w") as file:
            file.write(text)
        if author is not None:
            self.authors[text] = [author]

    # --- steps ------------------------------------------------------------------------

    def edit(self):
        self.put(self.home, self.random.choice(self.names))

    def remove(self):
        for name in self.random.sample(sorted(self.files()), min(len(self.files()), 2)):
            (self.home / name).unlink()

    def add(self, **overrides):
        chance, here = self.random.random, self.files()
        sent = [name for name in self.names if name in here and chance() < 0.6]
        good = [each for each in self.delivered + self.pending if each.origin.succeeded]
        after = self.random.sample(good, 1) if good and chance() < 0.2 else []
        origin = {"succeeded": chance() < 0.7, "had_everything": chance() < 0.9}
        origin.update(mirror=chance() < 0.3, job=self.random.choice(["", "", "j", "k"]))
        task = self.machine.add(*sent, **{**origin, **overrides})
        self.added_at[task.origin.run] = next(self.clock)

        def work(top):
            self.inputs[task.origin.run] = tree(top)
            for name in self.random.sample(self.names, self.random.randint(1, 3)):
                if (top / name).exists() and chance() < 0.3:
                    (top / name).unlink()
                elif (top / name).exists() and chance() < 0.2:
                    os.utime(str(top / name), (1, 1))  # as if rewritten unchanged
                    self.authors.get((top / name).read_text(), []).append(task.origin)
                else:
                    self.put(top, name, task.origin)

        self.pending.append(self.machine.run(task, work, after))

    def retry(self):
        failed = [e for e in self.delivered + self.pending if not e.origin.succeeded]
        if failed:
            origin = self.random.choice(failed).origin
            self.add(task=origin.task, job=origin.job)

    def lose_journal(self):
        if self.random.random() < 0.2:
            self.machine.home.journal.close()
            for path in self.machine.state.glob("delivered.db*"):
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
            if self.random.random() < 0.3:  # Other steps precede the next attempt.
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
                return self.machine.deliver(ended)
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
                mention = rf"(?m)^{re.escape(entry.path)} .* result is in (\S+)$"
                names = [entry.path, *re.findall(mention, notes)]
                paths = [str(self.home / name) for name in names]
                there = filter(os.path.exists, paths)
                found = [b"".join(pieces_of(path)).decode() for path in there]
                assert text in found, f"{entry.path} is missing"
                if text not in before.values():
                    assert list(files.values()).count(text) == 1, "it was placed twice"
            elif entry.kind is Kind.REMOVED and entry.path in files:
                assert entry.path in notes or placed.not_removed
        for backup in (name for name in files.keys() - before.keys() if "~" in name):
            assert backup.lower() in notes.lower()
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
        return self.seen


def with_seeds(quick, total):
    """Run a test on the first `quick` seeds, and in the extra tier on the rest."""
    return pytest.mark.parametrize("seeds", seed_tiers(quick, max(total, 2 * quick)))


def each_seed(play, seeds):
    """Call `play` with each seed and a new machine; return the situations seen."""
    one = os.environ.get("LEORONIC_SEED")
    seen = set()
    for seed in [int(one)] if one else seeds:
        with tempfile.TemporaryDirectory(dir="/dev/shm") as top:  # Syncs cost nothing.
            machine = RoundTrips(Path(top))
            try:
                seen |= play(seed, machine)
            except AssertionError as error:
                raise AssertionError(f"seed {seed}: {error}") from error
            machine.home.journal.close()
    if one:
        pytest.skip("one seed has passed, which cannot show every situation")
    return seen


SITUATIONS = {"crash", "problem", "backup", "conflict"}
SITUATIONS |= {"input replaced", "delivery replaced"}
pytestmark = [pytest.mark.medium, pytest.mark.timeout(180 + SEEDS)]


@with_seeds(8, SEEDS)
def test_no_history_destroys_a_file_or_silently_loses_a_result(seeds):
    def play(seed, machine):
        return History(seed, machine, NAMES).play()

    assert each_seed(play, seeds) >= SITUATIONS


@with_seeds(4, SEEDS // 2)
def test_no_history_destroys_or_loses_a_file_on_a_disk_that_ignores_case(seeds):
    def play(seed, machine):
        with ignoring_case(machine.directory):
            return History(seed, machine, SPELLINGS).play()

    assert each_seed(play, seeds) >= SITUATIONS


# --- links ----------------------------------------------------------------------------

PLACES = ["dir", "dir/", "dir/a", "dir/sub", "dir/sub/b", "dir/*", "file", "own", "."]
PLACES += ["own/far", "own/far/a", "own/c", "new"]
COMMANDS = [
    *("rm -r {}", "rm -r {0}; mkdir {0}", "rm -r {0}; echo new >{0}", "mv {} {}"),
    *("echo new >{}", "echo new >>{}", "sed -i s/old/new/ {}", "ln -sfT own {}"),
    *("find {} -type f -delete", "find {} -type f -exec truncate -s0 '{{}}' +"),
    *("chmod -R a+w {}", "cp -r {} {}"),
]


def with_links(top):
    """Make a directory `home` whose links lead to `raw` beside it."""
    for name in ("raw/a", "raw/sub/b", "raw/g", "home/own/c"):
        write(top, **{name: f"old {name}"})
    for name, target in ("dir", "raw"), ("file", "raw/g"), ("own/far", "../raw"):
        (top / "home" / name).symlink_to(f"../{target}")
    return top / "home"


def modes_and_texts(top):
    """Return the mode and text of each path below a directory."""
    modes = {path: path.lstat().st_mode for path in top.rglob("*")}
    names = {str(path.relative_to(top)): mode for path, mode in modes.items()}
    texts = tree(top)
    return {name: (mode, texts.get(name)) for name, mode in names.items()}


@with_seeds(40, 5 * SEEDS)
def test_a_file_behind_a_link_survives_whenever_it_would_survive_locally(seeds):
    def play(seed, machine):
        rng = random.Random(seed)
        line = rng.choice(COMMANDS).format(*rng.sample(PLACES, 2))
        quiet = f"({line}) 2>/dev/null"
        local = with_links(machine.top / "local")
        subprocess.call(["bash", "-c", quiet], cwd=str(local))
        with_links(machine.top)
        before = modes_and_texts(machine.top / "raw")
        placed = machine.deliver(
            machine.run(machine.add_line(line, mirror=True), quiet)
        )
        after, notes = modes_and_texts(machine.top / "raw"), " ".join(placed.notes)
        kept = before.items() & modes_and_texts(local.parent / "raw").items()
        for name, state in kept - after.items():
            assert after.get(f"{name}.~1~") == state, f"{line} changed {name}"
            assert f"{name}.~1~" in notes
        return {"changed" if after != before else "unchanged"}

    assert each_seed(play, seeds) >= {"changed", "unchanged"}


# --- borrowed nodes -------------------------------------------------------------------

FORGED_PATHS = ["d", "d/x", "e", "e/d", "e/d/x", "dir", "dir/a", "dir/x", "file", "own"]
FORGED_PATHS += ["own/c", "own/far/a", ".ssh", ".ssh/key", ".profile", "dir/sub"]
FORGED_TARGETS = [".", "..", "../raw", "../..", "e/..", "d/../raw", "e", "d", "dir"]
FORGED_TARGETS += ["file", "e/dir/a", "e/.ssh/key", "d/far/a", "dir/a", ".ssh/key"]
FORGED_TARGETS += [".ssh", "../.ssh", "own/far", "own", "../own", "/", "{top}/raw"]


def forged(rng, top):
    """Return a harmful manifest that the reader accepts."""
    writer, data = ManifestWriter(), MAGIC
    for path in rng.sample(FORGED_PATHS, rng.randint(1, 3)):
        there = top / "home" / path
        known = digest_of(there.read_bytes()) if there.is_file() else DIRECTORY_VERSION
        entry = Entry(path, rng.choice([*Kind, Kind.LINK]), 0o777, reach=Reach.NAMED)
        entry = entry._replace(
            base=rng.choice(["", known, known]),
            base_mode=rng.choice([UNKNOWN_MODE, 0]),
            is_recreated=rng.random() < 0.2,
        )
        if entry.kind is Kind.FILE:
            data += b"".join(writer.inline(entry, [b"forged"]))
        elif entry.kind is Kind.LINK:
            writer.add(
                entry._replace(target=rng.choice(FORGED_TARGETS).format(top=top))
            )
        else:
            writer.add(entry)
    try:
        return read_manifest(data + writer.end())
    except BadManifest:
        return forged(rng, top)


def outside_targets(directory, allowed=()):
    """Return the targets outside a directory that its links lead to."""
    links = [path for path in directory.rglob("*") if path.is_symlink()]
    own = [path for path in links if os.readlink(str(path)) not in allowed]
    real = [os.path.realpath(str(path)) + "/" for path in own]
    return [path for path in real if not path.startswith(f"{directory}/")]


@with_seeds(10, SEEDS)
def test_forged_results_never_reach_outside_or_widen_permissions(monkeypatch, seeds):
    def play(seed, machine):
        rng, top, seen = random.Random(seed), machine.top, set()
        home = with_links(top)
        monkeypatch.setenv("HOME", str(home))
        write(home, **{".ssh/key": "secret"})
        before, results = (
            (modes_and_texts(top / "raw"), modes_and_texts(home / ".ssh")),
            [],
        )
        for _ in range(10):
            origin = machine.add(mirror=True, is_untrusted=True).origin
            results.append(Ended(forged(rng, top), origin, ""))
            placed = machine.deliver(results[-1], overwrite=rng.random() < 0.9)
            seen.update(re.findall("may not (?:write|lead)", " ".join(placed.notes)))
            assert (
                modes_and_texts(top / "raw"),
                modes_and_texts(home / ".ssh"),
            ) == before
            links = (path for path in home.rglob("*") if path.is_symlink())
            assert f"{home}/.ssh/key" not in map(os.path.realpath, links)
            assert not os.path.lexists(str(home / ".profile"))
            assert not outside_targets(home, ["../raw", "../raw/g", "../../raw"])
            files = (path for path in home.rglob("*") if not path.is_symlink())
            assert not any(path.stat().st_mode & 0o022 for path in files)
        assert set(os.listdir(str(top))) == {"home", "program", "raw", "state", "work"}

        def dependent_task(workspace):
            assert not outside_targets(workspace)
            for path in [path for path in workspace.rglob("*") if path.is_symlink()]:
                with suppress(OSError):
                    path.write_text("from the user's own task")

        machine.deliver(machine.run(machine.add(), dependent_task, after=results))
        assert (modes_and_texts(top / "raw"), modes_and_texts(home / ".ssh")) == before
        return seen

    assert each_seed(play, seeds) >= {"may not write", "may not lead"}


def test_an_endless_chain_of_links_does_not_crash_the_delivery(tmp_path):
    machine = RoundTrips(tmp_path)
    links = [Entry(f"l{n}", Kind.LINK, target=f"l{n + 1}") for n in range(1200)]
    for entries in (
        links,
        [Entry("z", Kind.LINK, target="l0"), Entry("d", Kind.DIRECTORY)],
    ):
        manifest = Manifest(b"", {entry.path: entry for entry in entries})
        machine.deliver(Ended(manifest, machine.add(is_untrusted=True).origin, ""))
    assert (machine.directory / "d").is_dir()
