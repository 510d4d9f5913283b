"""Membership: presence, ballots, names, and limits on faulty peers (D2, D9, D12)."""

import pytest

from cluster.frames import MEMBERS_MAX, TERM_MAX, first_facts
from cluster.replication import membership
from cluster.replication.membership import PROMISE_S, Membership
from tests.support.samples.sample_members import (
    GHOST,
    OFFER,
    A,
    B,
    C,
    D,
    F,
    facts,
    process,
)


def ballot_of(term, node):
    """Return a ballot with this term and leader."""
    return [term, node, process(node)]


class View(Membership):
    """One node's membership, with methods that play its peers."""

    def __init__(self, node=A, **links):
        """Link the node to c, let c report the others' links, and let all promise."""
        self.now = 100.0
        self.sent = []
        super().__init__(first_facts(OFFER, node, process(node), 1), self)
        self.refresh()
        self.said = {}  # the last facts of each node
        ids = dict(zip("abcdf", (A, B, C, D, F)))
        if links:
            self.link(C)
        for name, others in links.items():
            self.hear(ids[name], links=[ids[other] for other in others])
        self.promise(*(ids[name] for name in links))
        assert self.may_grant() or not links

    def send(self, *frame):
        self.sent.append(frame)

    def is_due(self, at):
        return at <= self.now

    def turn_by(self, at):
        pass

    def link(self, peer, n=1):
        self.on_link(peer, process(peer, n))

    def hear(self, node, via=C, **news):
        """Receive a node's previous facts over a link, with some fields changed."""
        before = self.said.get(node, facts(node))
        self.said[node] = dict(before, seq=before["seq"] + 1, **news)
        self.on_member(via, self.said[node])

    def promise(self, *nodes):
        for node in nodes:
            self.hear(node, ballot=self.ballot)

    def advance(self, seconds):
        """Advance the time, and tick as cluster/core.py does."""
        end = self.now + seconds
        while self.now < end - 0.01:
            self.now += 0.1
            for peer in self.tick(lambda peer: ""):
                self.on_lost(peer, "closing")

    @property
    def ballot(self):
        return list(self.facts["ballot"])


def test_old_promises_do_not_count_after_a_new_link():
    view = View()
    old = view.ballot
    assert old[1] == A and view.may_grant()
    view.link(C)
    view.hear(C, links=[A, B], ballot=old)
    view.promise(C)
    assert view.component == {A, B, C}
    assert not view.may_grant()  # c names b, whose facts are not known yet.
    view.hear(B, links=[C], ballot=old)  # This promise may be stale.
    assert not view.may_grant()
    view.promise(C, B)
    assert view.may_grant()


@pytest.mark.parametrize(
    "pace, share, cores, leader",
    [(1.4, 1, 1, C), (2.1, 1, 8, A), (1, 0.2, 1, A), (1, 0.25, 8, C), (0.1, 1, 1, C)],
)
def test_only_a_much_slower_leader_is_relieved(pace, share, cores, leader):
    view = View(c="a")
    view.hear(C, ballot=ballot_of(9, C), processor=["", pace, share, ""], cores=cores)
    assert view.ballot == ballot_of(9 + (leader == A), leader)
    assert not view.may_grant()


@pytest.mark.parametrize("pace, share, leader", [(3, 1, C), (0.5, 0.5, A)])
def test_only_quotas_count_between_processors_of_one_model(pace, share, leader):
    view = View(c="a")
    view.tell(processor=view.facts["processor"]._replace(model="E8400"))
    view.hear(C, ballot=ballot_of(9, C), processor=["E8400", pace, share, ""], cores=1)
    assert view.ballot == ballot_of(9 + (leader == A), leader)


@pytest.mark.parametrize("term, is_stopping", [(9, True), (TERM_MAX, False)])
def test_a_comrade_that_cannot_lead_follows_a_slow_leader(term, is_stopping):
    view = View(c="a")
    view.tell(stopping=is_stopping)
    view.hear(C, ballot=ballot_of(term, C), processor=["", 5, 1, ""])
    assert view.ballot == ballot_of(term, C)


def test_a_leader_chooses_a_term_above_all_known_terms():
    view = View(c="a")
    view.hear(C, ballot=ballot_of(9, A))
    assert view.ballot == ballot_of(10, A)
    view.learn_term(20)  # from a grant or a ghost
    assert view.ballot == ballot_of(21, A)


def test_a_new_leader_can_follow_one_with_the_highest_term():
    """Otherwise one corrupt record would split a cluster permanently."""
    view = View(D)
    view.link(C)
    view.hear(C, links=[D, B])
    view.hear(B, ballot=ballot_of(TERM_MAX, B))
    assert view.ballot == ballot_of(TERM_MAX, B)
    view.hear(C, links=[D], ballot=ballot_of(TERM_MAX, C))  # b is gone.
    assert view.ballot == ballot_of(TERM_MAX, C)
    with pytest.raises(ValueError):
        view.hear(C, ballot=ballot_of(TERM_MAX + 1, C))


def test_a_nodes_facts_are_forwarded_to_peers_that_do_not_hear_it():
    view = View(c="ab", b="ac", d="a")
    view.link(B), view.link(D)

    def forwarded(*peers):
        view.sent.clear()
        view.gossip(lambda peer: peer in peers)
        return {(peer, facts["id"]) for peer, _, facts in view.sent}

    forwarded(B, C, D)
    view.hear(C, tags=["new"])
    assert forwarded(B, C, D) == {(D, C)}
    view.has_gap = False
    view.hear(C, links=[A])  # c has lost b, which may lack c's last facts too.
    assert view.has_gap  # Live runs are sent first.
    assert forwarded(D) == {(D, A), (D, B), (D, C)}
    assert forwarded(B) == {(B, A), (B, C), (B, D)}
    view.hear(B, links=[A])
    view.has_gap = False
    view.on_lost(C, "eof")  # Others may lack its last facts.
    assert view.has_gap and (B, C) in forwarded(B)


def test_stale_facts_are_ignored_unless_a_restored_node_sends_them_itself():
    view = View(c="a")
    view.hear(B, starts=7, tags=["new"])
    view.on_member(C, facts(B, starts=6, seq=99))
    assert view.members[B]["tags"] == ["new"]
    view.link(B, 2)
    restored = facts(B, starts=2, writer=process(B, 2))
    view.on_member(B, restored)
    view.hear(B)  # c's stale copy
    view.hear(B, writer=process(B, 3), starts=9)  # invented facts
    assert view.members[B] == restored


def test_nodes_that_share_a_name_are_told_apart():
    view = View()
    view.link(C)
    view.hear(C, links=[A, B], name="pc", address="10.0.0.3")
    view.hear(B, name="pc", address="10.0.0.2")
    for ghost in (GHOST, F):
        view.hear(ghost, writer=ghost, at=process(C), name="pc", address="10.0.0.4")
    names = {A: "old9", B: "pc@10.0.0.2", C: "pc@10.0.0.3", GHOST: "pc@10.0.0.4.eeee"}
    assert view.names() == {**names, F: "pc@10.0.0.4.ffff"}


def test_clones_behind_nat_are_told_apart():
    view = View()
    for comrade in (B, C):
        view.link(comrade)
        view.hear(comrade, links=[A], name="pc", address="10.0.2.15")
    assert view.names() == {A: "old9", B: "pc@10.0.2.15.bbbb", C: "pc@10.0.2.15.cccc"}


def test_a_machine_that_comes_back_with_an_empty_disk_is_one_node():
    view = View(c="ab", b="c")
    view.hear(B, name="pc")
    view.hear(C, links=[A])
    assert view.names()[B] == "pc"
    view.hear(C, links=[A, D])
    view.hear(D, name="pc")
    assert view.names()[D] == "pc" and B not in view.names()
    view.now += 3600
    view.refresh()
    assert B not in view.members


def test_a_peer_that_never_promises_is_disconnected():
    view = View()
    view.link(C)
    view.hear(C, links=[A])
    view.advance(PROMISE_S - 1)
    assert view.links and not view.may_grant()
    view.advance(1.2)
    assert not view.links and view.may_grant()
    first, most = membership.AWAY_FIRST_S, membership.AWAY_MOST_S
    for n in range(10):
        view.on_link(C, process(C)), view.on_lost(C, "stubborn")
        view.now += min(first * 2**n, most) - 0.1
        assert view.is_held_off(C)
        view.now += 0.2
        assert not view.is_held_off(C)
    view.now += 86400
    view.on_link(C, process(C)), view.on_lost(C, "stubborn")
    view.now += first
    assert not view.is_held_off(C)  # The backoff has been reset.


def test_the_number_of_known_nodes_is_bounded():
    view = View(c="a")
    for n in range(MEMBERS_MAX - 1):
        view.members["%016x" % n] = facts("%016x" % n)
    view.hear(B)
    assert B not in view.members
    view.hear(C, tags=["new"])
    assert view.members[C]["tags"] == ["new"]


@pytest.mark.parametrize("address", ["10.0.0.5", "10.0.0.6"])
def test_a_restarted_ghost_is_listed_once_and_is_forgotten_with_its_past(address):
    view = View(c="a")
    offer = dict(OFFER, name="tiny", address="10.0.0.5", lasting_id=GHOST)
    view.write_ghost(GHOST, "", offer, 1)
    for at in process(A), "":
        view.advance(1)
        view.write_ghost(F, at, dict(offer, address=address), 1)
        view.refresh()
        assert set(view.everyone()) == {A, C, F}
    view.forget([F])
    assert set(view.everyone()) == {A, C}
    view.link(D)
    view.gossip(lambda peer: True)
    told = {f["id"] for peer, kind, f in view.sent if (peer, kind) == (D, "MEMBER")}
    assert told == {A, C}
