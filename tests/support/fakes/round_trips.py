"""A task's round trip in one process: snapshot, workspace, capture and placement."""

import os
import subprocess
import time
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

from commands.bash import syntax
from commands.bash.mentions import find_mentions
from commands.inputs.selection import Selector
from leoronic.shared.file_choice import FileChoice
from leoronic.shared.tree import Tree
from node.contents.content_store import ContentStore
from node.contents.hashing import pieces_of
from node.contents.manifest import Manifest
from node.contents.protected import Protected
from node.delivery.conflicts import Origin
from node.delivery.destination import DeliverySite
from node.delivery.journal import Journal
from node.delivery.placing import ResultPlacement
from node.delivery.staging import Staging
from node.delivery.syncing import sync_all
from node.legacy.loading import load_manifest
from node.workspace.layout import Layout
from node.workspace.result_capture import ResultCapture
from node.workspace.result_index import EarlierResult, ResultIndex
from node.workspace.snapshot import Snapshot
from node.workspace.workspace import WorkspaceDirectory


class Task(NamedTuple):
    """A task that has been added."""

    layers: tuple
    origin: Origin


class Ended(NamedTuple):
    """A task that has run."""

    manifest: Manifest
    origin: Origin
    printed: str


def tree(top):
    """Return the text of each file below a directory, and the target of each link."""
    found = {}
    for path in Path(top).rglob("*"):
        name = str(path.relative_to(top))
        if path.is_symlink():
            found[name] = "-> " + os.readlink(str(path))
        elif path.is_file():
            found[name] = path.read_text(errors="replace")
    return found


def write(top, **files):
    """Write files; `__` in a name means a slash."""
    for name, text in files.items():
        path = top / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def next_tick(directory):
    """Wait until files in a directory get a time that is later than now."""
    now = time.time_ns()
    while directory.stat().st_mtime_ns <= now:
        os.utime(str(directory))


class RoundTrips:
    """One machine that adds tasks in `directory`, runs them and places the results."""

    def __init__(self, top):
        self.top, self.directory = top, top / "home"
        self.state, self.work = top / "state", top / "work"
        self.program = top / "program"
        for path in (self.directory, self.state / "files", self.work, self.program):
            path.mkdir(parents=True)
        self.contents = ContentStore(str(self.state))
        self.protected = Protected(str(self.program), str(self.state), [])
        self.home = DeliverySite(
            Journal(str(self.state / "delivered.db")), self.protected, self.contents
        )
        self._numbers = count(1)

    def add(self, *paths, **origin):
        """Add a task with these inputs. Keywords replace fields of its Origin."""
        return self._task(Snapshot(self.contents, str(self.directory)), paths, origin)

    def add_line(self, line, **origin):
        """Add a task with the inputs that leoronic_run would choose for a line."""
        found = Tree(str(self.directory), lambda path: False)
        selector, choice = Selector(found, [line]), FileChoice()
        for mention in find_mentions(syntax.parse(line), {}).paths:
            selector.add(choice, mention)
        reach = partial(selector.reach, runs_code=False)
        snapshot = Snapshot(self.contents, found.top, found.followed, (), reach)
        return self._task(snapshot, list(choice.paths), origin)

    def _task(self, snapshot, paths, origin):
        (inputs,) = snapshot.take(paths, [[]])
        number = next(self._numbers)
        names = f"run {number}", f"task {number}"
        default = Origin(
            *names, number, "", (), time.time_ns(), True, True, False, 0o022
        )
        return Task(inputs.layers, default._replace(**origin))

    def layout(self, layers):
        """Return the layout of a workspace with these layers of inputs."""
        layout = Layout()
        for layer in layers:
            manifest = load_manifest(self.contents.path(layer.manifest))
            layout.add_inputs(manifest, layer.only)
        return layout

    def workspace(self):
        """Return a new workspace."""
        return WorkspaceDirectory(
            str(self.work / str(next(self._numbers))), self.contents
        )

    def run(self, task, command, after=(), named=(), results=("*",)):
        """Run a line of bash, or a function that is given the workspace's path."""
        layout, workspace = self.layout(task.layers), self.workspace()
        earlier = [
            EarlierResult(ended.manifest, is_confined=ended.origin.is_untrusted)
            for ended in after
        ]
        layout.add_results(ResultIndex(earlier), named)
        workspace.build(layout, bool)
        origin, printed = task.origin, ""
        if callable(command):
            command(Path(workspace.path))
        else:
            words = ["bash", "-c", command]
            done = subprocess.run(words, cwd=workspace.path, stdout=subprocess.PIPE)
            origin = origin._replace(succeeded=done.returncode == 0)
            printed = done.stdout.decode()
        capture = ResultCapture(self.contents, workspace.path, str(self.state))
        result = capture.store(
            workspace.changes(), list(results), layout.notes, layout.is_confined
        )
        workspace.remove()
        manifest = Manifest(b"", {})
        if result.digest:
            manifest = load_manifest(result.small or self.contents.path(result.digest))
        earlier = [ended.origin.task for ended in after]
        return Ended(manifest, origin._replace(after=earlier), printed)

    def deliver(self, ended, overwrite=True, directory=None):
        """Place a result, and return the placement with its notes and problems."""

        def copies(digest):
            yield pieces_of(self.contents.path(digest))

        top = str(directory or self.directory)
        placement = ResultPlacement(
            self.home, top, ended.manifest, ended.origin, overwrite
        )
        with Staging(ended.origin.run, copies) as staging:
            for paths in placement.steps(staging):
                sync_all(paths)
        return placement

    def trip(self, command, *paths, **origin):
        """Add a task, run it and deliver its result."""
        return self.deliver(self.run(self.add(*paths, **origin), command))
