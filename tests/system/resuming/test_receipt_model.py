"""Seeded histories of a library, compared with a model of the table of continuing.

One line converts the files of `raw` in place. Another makes `out/NAME` of each file in
`src`. Each task prints its value, which shows that it has run. Without a view, any
file nearby is an input, so each line has a directory of its own.
"""

import os
import random
import sys
import time
from itertools import count

import pytest

from tests.support.clusters.nodes import Member
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
STEPS = 40
CONVERT = "raw", "'sh .convert.sh {}' -- *"
MAKE = "site", "'sh make.sh {} >out/{/}; echo {}' -- src/*"


class Library:
    def __init__(self, node, seed, options):
        self.node, self.random, self.options = node, random.Random(seed), options
        self.numbers = count()
        self.folder = node.top / "library"
        for name in "raw", "site/src", "site/out":
            (self.folder / name).mkdir(parents=True)
        self.raw = {}  # by name: its first text, and whether it is converted
        self.src = {}  # by name: its text
        self.made = {}  # by name: the script and the text of its last success
        self.out = {}  # by name: what the result must be
        self.stale = set()  # results that another line has overwritten
        self.edits = set()  # all texts that the user has put into results
        self.edit_scripts()
        for _ in range(2):
            self.add_files()

    def text(self):
        return f"text {next(self.numbers)}\n"

    def write(self, path, text):
        (self.folder / path).write_text(text)

    def sh(self, script):
        code, out, err = self.node.sh(script, cwd=self.folder)
        print(err.decode(), end="", file=sys.stderr)
        assert code == 0
        return out.decode().split()

    def choose(self, names):
        return self.random.choice(sorted(names)) if names else None

    # --- what the user does -----------------------------------------------------------

    def add_files(self):
        name = f"n{next(self.numbers)}"
        self.set_raw(name)
        self.set_source(name)

    def set_raw(self, name=None):
        name = name or self.choose(self.raw)
        self.raw[name] = self.text(), False
        self.write(f"raw/{name}", self.raw[name][0])

    def set_source(self, name=None):
        name = name or self.choose(self.src)
        self.src[name] = self.text()
        self.write(f"site/src/{name}", self.src[name])

    def edit_scripts(self):
        self.script = f"v{next(self.numbers)}"
        self.write("site/make.sh", f"echo {self.script}; cat $1\n")
        self.write("raw/.convert.sh", f"sed -i s/^/+/ $1; echo $1 # {self.script}\n")

    def edit_result(self):
        name = self.choose(self.out)
        if name:
            self.edits.discard(self.out[name])
            self.out[name] = self.text()
            self.edits.add(self.out[name])
            self.write(f"site/out/{name}", self.out[name])

    def remove_result(self):
        name = self.choose(self.out)
        if name:
            self.edits.discard(self.out.pop(name))
            (self.folder / "site/out" / name).unlink()

    def overwrite_result(self):
        name = self.choose(self.out)
        if name:
            self.edits.discard(self.out[name])
            self.out[name] = self.text()
            self.sh(
                f"leoronic_map 'echo {self.out[name].strip()} >site/out/{{}}' -- {name}"
            )
            self.edits.discard(self.out[name])
            self.stale.add(name)

    def rename(self):
        old, new = self.choose(self.raw), f"n{next(self.numbers)}"
        os.rename(self.folder / "raw" / old, self.folder / "raw" / new)
        self.raw[new] = self.raw.pop(old)

    def change_mode(self):
        path = self.folder / "raw" / self.choose(self.raw)
        path.chmod(self.random.choice([0o644, 0o664]))

    def move(self):
        """For receipts, a new mount point is a new path of the same files."""
        moved = self.node.top / f"disk {next(self.numbers)}"
        self.folder.rename(moved)
        self.folder = moved

    def clean(self):
        self.sh("leoronic_clean")

    def restart(self):
        self.node.restart()

    # --- the maps ---------------------------------------------------------------------

    def convert(self, start=None):
        due = [name for name, (_, has) in self.raw.items() if not has]
        self.resume(*CONVERT, due, start)
        self.raw = {name: (text, True) for name, (text, _) in self.raw.items()}

    def make(self, start=None):
        due = [
            name
            for name, text in self.src.items()
            if self.made.get(name) != (self.script, text)
            or name not in self.out
            or name in self.stale
        ]
        self.resume(*MAKE, [f"src/{name}" for name in due], start)
        for name in due:
            self.made[name] = self.script, self.src[name]
            self.out[name] = f"{self.script}\n{self.src[name]}"
        self.stale.clear()

    def resume(self, folder, line, due, interrupt):
        command = f"cd {folder}; leoronic_map --resume {self.options} "
        if interrupt is None:
            assert sorted(self.sh(command + line)) == sorted(due)
        else:
            self.sh(f"{command} --no-wait {line}")
            interrupt()
            assert set(self.sh(f"{command} {line}")) <= set(due)
            assert not self.sh(f"{command} {line}")

    def interrupt(self):
        def crash():
            time.sleep(self.random.random() / 10)
            if not self.options:  # A direct run fails with its node.
                self.node.kill9()
                self.node.start()

        self.random.choice([self.convert, self.make])(crash)

    def check(self):
        for name, (text, has) in self.raw.items():
            assert (self.folder / "raw" / name).read_text() == "+" * has + text
        found = {path.name: path.read_text() for path in self.folder.glob("site/out/*")}
        assert {n: text for n, text in found.items() if "~" not in n} == self.out
        assert self.edits <= set(found.values())
        assert {text for n, text in found.items() if "~" in n} <= self.edits

    def run(self):
        changes = [self.add_files, self.set_raw, self.set_source, self.edit_scripts]
        changes += [self.edit_result, self.remove_result, self.overwrite_result]
        changes += [self.rename, self.change_mode, self.move, self.clean, self.restart]
        steps = [
            *changes,
            self.edit_result,
            *[self.convert, self.make] * 3,
            self.interrupt,
        ]
        for step in (*self.random.choices(steps, k=STEPS), self.convert, self.make):
            print(step.__name__, end=" ")
            step()
            self.check()


WAYS = {
    "view": ({}, ""),
    "copy": ({"LEORONIC_VIEW": "off"}, ""),
    "direct": ({}, "--direct"),
}


@pytest.mark.parametrize("seed", [0, *map(extra, range(1, 20))])
@pytest.mark.parametrize("way", WAYS)
def test_only_what_the_table_says_is_skipped_and_no_edit_is_lost(way, seed):
    env, options = WAYS[way]
    with Member(env=env) as node:
        Library(node, f"{way} {seed}", options).run()
