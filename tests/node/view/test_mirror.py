"""What a mirror tells the kernel when the caller does not answer as asked."""

import pytest

from node.view import entries
from node.view.entries import AWAY, WITHHELD, Denied, FileRow
from node.view.mirror import FOLDER, Mirror, Supply, Unanswered

FILE = FileRow(0o100644, 5)


def look_up(path, listings, points):
    """Walk down to a path. A listing is a dict, or the reason for its denial."""

    def ask(request, on_answer):
        found = listings[request["path"]]
        if isinstance(found, str):
            return on_answer({"denied": found}, b"")
        on_answer({}, entries.pack(found))

    mirror, names = Mirror(Supply(ask, False), None, points, {}), path.split("/")
    for count in range(2, len(names) + 1):
        try:
            row = mirror.row("/".join(names[:count]))
        except Unanswered:
            row = mirror.row("/".join(names[:count]))
    return row


@pytest.mark.parametrize("why", [AWAY, WITHHELD])
def test_a_mount_point_whose_parent_was_not_listed_does_not_seem_empty(why):
    listings = {"/": {"home": FOLDER}, "/home": why, "/home/ann": {"data": FILE}}
    points = {"/home", "/home/ann"}
    assert look_up("/home/ann/data", listings, points) == FILE
    with pytest.raises(Denied):
        look_up("/home/ann/data", {**listings, "/home/ann": why}, points)


def test_a_mount_point_that_the_caller_lacks_is_empty():
    listings, points = {"/": {"home": FOLDER}, "/home": {}}, {"/home", "/home/bob"}
    assert look_up("/home/bob", listings, points) == FOLDER
    assert look_up("/home/bob/data", listings, points) is None
