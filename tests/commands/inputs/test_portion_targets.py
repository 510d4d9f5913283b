"""A path outside is a task's own only if no other row of the map has it."""

import pytest

from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import InputRequest
from leoronic.shared.tree import Tree
from records.targets import Sharing

ALBUMS = ["a/1", "b/1", "c/1", "a/2", "d/1", "c/2"]


def sharing_by_row(tmp_path, portions, only=None):
    (tmp_path / "work").mkdir()
    (tmp_path / "lists").mkdir()
    tree = Tree(str(tmp_path / "work"), lambda path: False)
    line = "echo {} >>../lists/{//}.txt"
    rows = [[value] for value in ALBUMS]
    request = InputRequest(tree.top, [line], rows, is_map=True, columns=1, only=only)
    plan = FilePlan(request, tree)
    found = []
    for portion in portions:
        plan.choose(portion)
        found += [each.sharing for (each,) in plan.finish_targets(str(tmp_path))]
    return dict(zip(request.chosen_rows, found))


@pytest.mark.parametrize(
    "portions, only",
    [
        ([range(6)], None),
        ([range(2), range(2, 4), range(4, 6)], None),
        ([range(1), range(1, 5), range(5, 6)], None),
        ([range(3)], [3, 4, 5]),
        ([range(1), range(1, 3)], [1, 3, 5]),
    ],
)
def test_rows_in_other_portions_and_skipped_rows_count(tmp_path, portions, only):
    for row, sharing in sharing_by_row(tmp_path, portions, only).items():
        assert sharing is (Sharing.OWN if ALBUMS[row][0] in "bd" else Sharing.COMMON)
