"""Which contents a removal must spare."""

from node.contents.content_store import ContentStore
from node.loop import clock


def test_a_sweep_that_began_before_a_record_came_spares_what_that_names(tmp_path):
    (tmp_path / "files").mkdir()
    contents = ContentStore(str(tmp_path))
    contents.open()
    digest = contents.keep([b"input"], 5)
    began = clock()
    contents.use.on_named([digest])
    contents.drop([digest], began)
    assert digest in contents.held
    contents.drop([digest], clock())
    assert digest not in contents.held
