"""A look at the kept copies that could not finish is repeated without any news."""

from types import SimpleNamespace

import pytest

from node.loop import SPARE_S
from node.store import Store
from roles.kept_copies import AGAIN_S_MAX, KeptCopies
from tests.support.fakes.stream_network import Net


@pytest.mark.parametrize("obstacle", ["use", "error"])
def test_a_copy_that_one_look_has_spared_goes_later(tmp_path, monkeypatch, obstacle):
    net = Net("a", monkeypatch)
    store = Store(str(tmp_path), net)
    store.open()
    contents, looks = store.contents, []
    contents.copy_limit = 100

    def surplus_among(digests):
        looks.append(digests)
        if len(looks) == 1 and obstacle == "error":
            raise OSError("the disk has failed once")
        if len(looks) == 1:
            contents.use.mark_used(digest)  # as when its record is stored just then
        return digests

    core = SimpleNamespace(surplus_among=surplus_among, are_tasks_waiting=False)
    core.queue, core.executor = SimpleNamespace(version=0), SimpleNamespace(mine={})
    monkeypatch.setattr("node.contents.content_use.clock", net.clock)
    copies = KeptCopies(net, net.nodes["a"].streams, store, core)
    digest = contents.keep([bytes(1000)], 1000)
    contents.use.release([digest])
    copies.follow()
    net.advance(AGAIN_S_MAX)
    assert len(looks) == 1 and digest in contents.held
    net.advance(AGAIN_S_MAX)
    net.advance(SPARE_S)
    assert not contents.held and not net.timers
    store.close(30)
