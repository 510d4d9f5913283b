"""What a mirror tells the kernel when the caller does not answer as asked."""

from contextlib import suppress

import pytest

from node.view import entries
from node.view.caller.indexing import row_at
from node.view.chunk_cache import ChunkCache
from node.view.directory_index import Scope
from node.view.entries import AWAY, FOLDER, WITHHELD, Denied, FileRow
from node.view.server.mirror import Mirror
from node.view.server.mirror_requests import MirrorSource, Unanswered

FILE = FileRow(0o100644, 5)

SCOPE = Scope("/w", "/w", "/home/ann", 1, 1, (), (), (), (), {}, ())


def answered(method, *arguments):
    """Call a method of a mirror again after each answer, as the server does."""
    while True:
        with suppress(Unanswered):
            return method(*arguments)


def look_up(path, listings, points):
    """Walk down to a path. A listing is a dict, or the reason for its denial."""

    def ask(request, on_answer):
        found = listings[request["path"]]
        if isinstance(found, str):
            return on_answer({"denied": found}, b"")
        on_answer({}, entries.pack(found))

    mirror, names = (
        Mirror(MirrorSource(ask, SCOPE, False), None, points, {}),
        path.split("/"),
    )
    for count in range(2, len(names) + 1):
        row = answered(mirror.row, "/".join(names[:count]))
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


@pytest.mark.parametrize("is_program, later_ns", [(True, 0), (True, 1), (False, 0)])
def test_without_the_caller_only_the_same_program_is_read(
    tmp_path, is_program, later_ns
):
    path = tmp_path / "module"
    path.write_text("code")
    scope = SCOPE._replace(prefixes=[str(tmp_path)] * is_program)
    supply = MirrorSource(
        lambda request, then: then({"denied": AWAY}, b""), scope, False
    )
    mirror = Mirror(supply, ChunkCache(str(tmp_path)), (), {})
    own = row_at(str(path))
    callers = own._replace(inode=7, modified_ns=own.modified_ns + later_ns)
    with pytest.raises(Unanswered):
        mirror.read(str(path), callers, 0, 4)
    if is_program and not later_ns:
        assert mirror.read(str(path), callers, 0, 4) == b"code"
    else:
        pytest.raises(Denied, mirror.read, str(path), callers, 0, 4)
