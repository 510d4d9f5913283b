"""A task pays for what it names and changes, not for all that its job shares."""

import os
import subprocess

import pytest

from node.contents.manifest import Entry, Kind, Manifest
from node.view.writes.upper_layers import UpperLayer
from node.workspace import turns
from node.workspace import workspace as workspaces
from node.workspace.layout import Layout
from node.workspace.result_index import EarlierResult, ResultIndex
from tests.support.fakes.round_trips import RoundTrips, next_tick, tree, write
from tests.support.helpers import calls_of


def results_of_a_map(count):
    """Return results that each make the directory `out`, and a file in it."""
    entries = (
        [Entry("out", Kind.DIRECTORY), Entry(f"out/{n}.a", Kind.FILE, digest=str(n))]
        for n in range(count)
    )
    return [EarlierResult(Manifest(b"", {e.path: e for e in two})) for two in entries]


@pytest.mark.parametrize("name", ["out/7.a", "out/7.*"])
def test_a_layout_costs_the_same_after_any_number_of_tasks(name):
    def calls(count):
        results, listed = ResultIndex(results_of_a_map(count)), {}
        first = Layout()
        first.add_results(results, [name])
        first.add_dummies(listed)
        layout = Layout(first)

        def lay_out():
            layout.add_results(results, [name])
            layout.add_dummies(listed)
            assert layout.is_unsent("out/8.a") and not layout.is_unsent("out/7.a")

        made = calls_of(lay_out)
        assert list(layout.items) == ["out", "out/7.a"]
        assert len(layout.dummies) == count - 1
        return made

    assert calls(1000) == calls(10)


def test_a_step_of_a_chain_indexes_only_the_newest_result():
    def calls(count):
        results = results_of_a_map(count)
        before = ResultIndex(results[:-1])
        assert ResultIndex(results, [before]).writes == ResultIndex(results).writes
        assert len(before.present) == count
        return calls_of(lambda: ResultIndex(results, [before]))

    assert calls(1000) == calls(10)


@pytest.fixture
def machine(tmp_path, monkeypatch):
    monkeypatch.setattr(workspaces, "WRITE_S", 3600.0)  # Tasks follow at once.
    return RoundTrips(tmp_path)


def run(workspace, line):
    subprocess.run(["bash", "-c", line], cwd=workspace.path, check=True)
    return workspace.changes()


def test_an_untouched_input_costs_a_further_task_one_look(machine, monkeypatch):
    write(machine.directory, **{f"d__{n}": str(n) for n in range(200)})
    layout = machine.layout(machine.add(*tree(machine.directory)).layers)
    workspace, looks, lstat = machine.workspace(), [], os.lstat
    workspace.build(layout, bool)
    next_tick(machine.work)
    assert workspace.tidy(workspace.changes())
    monkeypatch.setattr(os, "lstat", lambda path: looks.append(path) or lstat(path))
    workspace.build(layout, bool)
    layer = UpperLayer(workspace.path, [str(machine.directory)], workspace.placed, {})
    assert not layer.beneath
    changes = run(workspace, "cat d/* >all")
    assert workspace.tidy(changes) and sorted(changes.present) == ["all", "d"]
    assert len([path for path in looks if "/d/" in path[:-1]]) == 200


@pytest.mark.parametrize(
    "line",
    [
        "rm d/a",
        "mv d/a t; mv d/b d/a; mv t d/b",
        "ln d/a ../elsewhere; printf 9 >../elsewhere; rm ../elsewhere",
        "touch -r d/a t; printf 9 >d/a; touch -r t d/a",
        "rm d/a; mkdir d/a; touch d/a/x",
        "rm d/a; mkfifo d/a",
        "ln -sfn d/b link",
        "mv d old; mkdir d; mv old/a d",
    ],
)
def test_the_next_task_sees_its_inputs_whatever_the_last_one_did(machine, line):
    write(machine.directory, d__a="1", d__b="2")
    (machine.directory / "link").symlink_to("d/a")
    layout = machine.layout(machine.add(*tree(machine.directory)).layers)
    workspace = machine.workspace()
    for command in ("true", line):
        workspace.build(layout, bool)
        next_tick(machine.work)
        # A view leaves removals out of some results.
        changes = run(workspace, command)
        kept = [entry for entry in changes.entries if entry.kind is not Kind.REMOVED]
        if not workspace.tidy(changes._replace(entries=kept)):
            workspace.remove()
    workspace.build(layout, bool)
    assert tree(workspace.path) == tree(machine.directory)
    assert sorted(os.listdir(workspace.path)) == ["d", "link"]


def test_earlier_results_keep_their_order_in_a_reused_workspace(machine):
    earlier = machine.run(machine.add(), "touch a; sleep 0.02; touch b").manifest
    results, workspace = ResultIndex([EarlierResult(earlier)]), machine.workspace()
    for named in (["b"], ["a", "b"]):
        layout = Layout()
        layout.add_results(results, named)
        workspace.build(layout, bool)
        next_tick(machine.work)
        assert workspace.tidy(workspace.changes())
    assert not run(workspace, "test b -nt a").entries


def test_a_workspace_is_built_although_another_thread_hangs(machine, monkeypatch):
    monkeypatch.setattr(turns, "PATIENCE_S", 0.01)
    write(machine.directory, **{f"d__{n}": "x" for n in range(turns.MANY_PATHS)})
    layout = machine.layout(machine.add(*tree(machine.directory)).layers)
    workspace = machine.workspace()
    with turns.in_turn(turns.MANY_PATHS):
        workspace.build(layout, bool)
    assert tree(workspace.path) == tree(machine.directory)
