"""Who is present, who leads, and who is gone, as one comrade sees it.

Pure (D6). This module knows links, nodes and ballots, but nothing about tasks.

Each comrade sends its *facts* to all others, which keep the newest of each node and
pass them on (gossip). A ghost's facts are written by its clairvoyant. The *component*
is every comrade that can be reached from here over the links named in those facts, even
if its own facts have not arrived.

A *ballot* names a leader. queue.md explains how ballots keep a task from being
granted twice (D2): `_vote` follows a leader or becomes one, `may_grant` requires every
comrade's promise, and facts take the same routes as records (`hears`). None of this
depends on a timeout or a clock (D4).

D12  A worker is gone at once if it said so; GONE_EOF_S after its death (its link closed
     and nothing, or another process, answers at its address); otherwise GONE_SILENT_S
     after it dropped out. It is never gone while a comrade of the component hears it.
"""

from __future__ import annotations

from collections import Counter
from typing import Callable, Iterable, cast

from cluster.frames import (
    MEMBERS_MAX,
    TERM_MAX,
    Ballot,
    Facts,
    Fields,
    Offer,
    first_facts,
    parse_facts,
)
from cluster.owner import NEVER, Owner
from records import node_properties

HEARTBEAT_S = 1.0
PROMISE_S = 10.0  # a peer that withholds its promise this long is disconnected ...
AWAY_FIRST_S, AWAY_MOST_S = 5.0, 600.0  # ... for a time that doubles
GONE_EOF_S = 1.2  # the tasks of a killed node end within 1 s (D13)
GONE_SILENT_S = 14.5  # after its link ended (net.DEAD_S): 20 s in all, with gossip
MISSING_S = 3600.0  # a lost node is listed this long
MISSED_MAX = 500  # lost nodes that are listed; ghosts may come and go all the time
DEAD_MAX, DEAD_TOLD = 10000, 200  # dead processes that are remembered, and gossiped
FASTER = 1.5  # a comrade that is this much faster than the leader takes its place

NO_FACTS = cast(Facts, {})  # of a node that is unknown; it is false, and has no fields


class PeerLink:
    """A connection to another comrade."""

    def __init__(self, writer: str, promise_by: float) -> None:
        self.writer = writer
        self.promise_by = promise_by  # its deadline to show our ballot; NEVER: it does
        self.news: dict[str, None] = {}  # nodes whose facts are yet to be sent


class Membership:
    """All nodes, as one comrade knows them."""

    def __init__(self, facts: Facts, owner: Owner) -> None:
        self.facts = facts  # this node's
        self.node_id = facts["id"]
        self.writer = facts["writer"]
        self.links: dict[str, PeerLink] = {}  # by node id
        self.members: dict[str, Facts] = {}  # the other comrades and the ghosts, by id
        self.component: set[str] = {self.node_id}
        self.present = {self.writer: self.node_id}  # writer -> id, including ghosts
        self.missed: dict[str, float] = {}  # writer -> since when it is not present
        self.dead: dict[str, float] = {}  # writer -> when its runs count as lost
        self.forgotten: set[str] = set()  # writers that are not listed as lost
        self.term = 0  # the highest known
        self.version = 0  # grows with every change
        self.has_gap = False  # links have changed, so a peer may have missed something
        self.refresh_at = 0.0  # when to work out again who is present
        self._owner = owner
        self._closed: dict[str, str] = {}  # a peer whose link ended with EOF -> writer
        self._away: dict[str, tuple[float, float]] = {}  # peer -> until, for how long
        self._joins: dict[str, int] = {}  # writer -> its `joins` at the last vote
        self._beat_at = 0.0

    # --- links ------------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """Add a new link."""
        self._closed.pop(peer, None)
        if self.dead.pop(writer, None) is not None:
            self._tell_dead()
        link = self.links[peer] = PeerLink(writer, self._owner.now + PROMISE_S)
        link.news = dict.fromkeys([self.node_id, *sorted(self.members)])
        self._beat_at = 0.0
        self.has_gap = True
        self.tell(joins=self.facts["joins"] + 1)
        self.refresh()

    def on_lost(self, peer: str, why: str) -> None:
        """Remove a link; Core.on_lost lists the reasons."""
        link = self.links.pop(peer)
        now = self._owner.now
        if why == "stopping":
            self.note_dead(link.writer, has_said=True)
        elif why == "eof":
            self._closed[peer] = link.writer
        elif why in ("bad frame", "stubborn"):
            until, pause = self._away.get(peer, (-NEVER, 0.0))
            is_long_ago = now >= until + AWAY_MOST_S
            pause = AWAY_FIRST_S if is_long_ago else min(2 * pause, AWAY_MOST_S)
            self._away[peer] = (now + pause, pause)
        self.refresh()

    def on_refused(self, peer: str) -> None:
        """Note that nothing listens at a peer: after an EOF, that means it is dead."""
        if peer in self._closed:
            self.note_dead(self._closed.pop(peer))

    def note_dead(self, writer: str, has_said: bool = False) -> None:
        """Note that a process is dead, and tell the other comrades (D12)."""
        if writer not in self.dead and writer != self.writer:
            self.dead[writer] = self._owner.now + (0.0 if has_said else GONE_EOF_S)
            if len(self.dead) > DEAD_MAX:
                del self.dead[next(iter(self.dead))]
            self._tell_dead()

    def _tell_dead(self) -> None:
        self.tell(dead=sorted(list(self.dead)[-DEAD_TOLD:]))

    def forget(self, node_ids: Iterable[str]) -> None:
        """Stop listing lost nodes, and the earlier nodes that they have replaced.

        Their facts stay, or gossip would renew them, but are no longer passed on.
        """
        known = filter(None, map(self.members.get, node_ids))
        marks = {mark for facts in known for mark in _machine_marks(facts)}
        self.forgotten.update(
            facts["writer"]
            for facts in self.members.values()
            if marks & _machine_marks(facts) and facts["writer"] not in self.present
        )
        self.version += 1

    def is_held_off(self, peer: str) -> bool:
        """Return whether a peer that misbehaved must still wait for a new link."""
        return peer in self._away and not self._owner.is_due(self._away[peer][0])

    # --- facts ------------------------------------------------------------------------

    def tell(self, **changes: object) -> None:
        """Set fields of this node's facts, and gossip them if any is new."""
        if not changes.items() <= self.facts.items():
            seq = self.facts["seq"] + 1
            self.facts = cast(Facts, {**self.facts, **changes, "seq": seq})
            self._spread(self.node_id)

    def _spread(self, node_id: str, source: str = "") -> None:
        """Queue a node's new facts for each peer that does not hear their source."""
        self.version += 1
        self.refresh_at = 0.0
        for peer, link in self.links.items():
            if peer != source and not self.hears(peer, source):
                link.news[node_id] = None

    def on_member(self, source: str, fields: Fields) -> None:
        """Receive a node's facts from a peer, and pass them on if they are new."""
        facts = parse_facts(fields)
        node_id = facts["id"]
        writer = facts["writer"]
        known = self.members.get(node_id)
        link = self.links.get(node_id)
        if node_id == self.node_id or not self._is_news(link, known, facts):
            return
        if known is not None and known["writer"] != writer:
            self.note_dead(known["writer"])
        self.members[node_id] = facts
        self._spread(node_id, source)
        if known is not None and not set(known["links"]) <= set(facts["links"]):
            self._resend_all()  # It lost a link, and maybe what was sent on it.
        if facts["at"]:
            self.dead.pop(writer, None)  # Only the ghost's link had ended.
        self.refresh()
        for dead in facts["dead"]:
            if dead not in self.present:
                self.note_dead(dead)

    def _is_news(
        self, link: PeerLink | None, known: Facts | None, facts: Facts
    ) -> bool:
        # A node restored from a backup reuses numbers of starts. So the process at the
        # end of our link wins over any other process of that node, and dead ones lose.
        if link is not None and link.writer != facts["writer"]:
            return False
        if known is None:
            return link is not None or len(self.members) < MEMBERS_MAX
        is_proved = link is not None and known["writer"] != link.writer
        return is_proved or self._recency(facts) > self._recency(known)

    def _recency(self, facts: Facts) -> tuple[bool, int, str, int]:
        is_ghost = facts["writer"] == facts["id"]  # A "dead" ghost may attach again.
        is_alive = is_ghost or facts["writer"] not in self.dead
        return (is_alive, facts["starts"], facts["writer"], facts["seq"])

    def write_ghost(self, writer: str, at: str, offer: Offer, session: int) -> None:
        """Write and gossip the facts of a ghost that is, or was, attached here."""
        known = self.members.get(writer)
        facts = first_facts(offer, writer, writer, session)
        facts["at"] = at
        if known is not None:
            facts["seq"] = known["seq"]
            if session < known["starts"] or facts == known:
                return
        facts["seq"] += 1
        self.members[writer] = facts
        self._spread(writer)

    def hears(self, peer: str, source: str) -> bool:
        """Return whether a peer has its own link to another comrade."""
        return peer in self.facts_of(source).get("links", ())

    def _resend_all(self) -> None:
        """Queue all facts for all peers, since some may not have reached them."""
        self.has_gap = True
        for link in self.links.values():
            link.news.update(dict.fromkeys([self.node_id, *self.members]))

    def gossip(self, may_send: Callable[[str], bool]) -> None:
        """Send the queued facts on each link that has no live run to send first."""
        for peer, link in sorted(self.links.items()):
            if link.news and may_send(peer):
                news = link.news
                link.news = {}
                # Our own go last, so that the deaths they report are not undone.
                for node_id in sorted(news, key=lambda i: (i == self.node_id, i)):
                    facts = self.facts_of(node_id)
                    is_forgotten = facts.get("writer") in self.forgotten
                    if facts is not NO_FACTS and node_id != peer and not is_forgotten:
                        self._owner.send(peer, "MEMBER", facts)

    # --- time -------------------------------------------------------------------------

    def tick(self, root_for: Callable[[str], str]) -> list[str]:
        """Send the heartbeats that are due; return the peers whose promise is late."""
        owner = self._owner
        if self.links and owner.is_due(self._beat_at):
            self._beat_at = owner.now + HEARTBEAT_S
            owner.turn_by(self._beat_at)
            for peer in self.links:
                owner.send(peer, "HEARTBEAT", {"root": root_for(peer)})
        if owner.is_due(self.refresh_at):
            self.refresh()
        return [p for p, link in self.links.items() if owner.is_due(link.promise_by)]

    def refresh(self) -> None:
        """Work out whom we hear, who is in the component, and whom we follow."""
        self.tell(links=sorted(self.links))
        before = self.component
        self.component = set(self.ways())
        has_shrunk = not before <= self.component
        if before != self.component:
            self.version += 1
        if has_shrunk:
            self._resend_all()  # Its last facts may have reached only us.
        self._vote()
        self._note_present(has_shrunk)
        for peer, link in self.links.items():
            if self.facts_of(peer).get("ballot") == self.facts["ballot"]:
                link.promise_by = NEVER
            elif link.promise_by == NEVER:
                link.promise_by = self._owner.now + PROMISE_S
        self.refresh_at = self._owner.now + MISSING_S

    def _note_present(self, has_shrunk: bool) -> None:
        former = self.present
        known = self.members
        now = self._owner.now
        comrades = {writer: facts["id"] for writer, facts in self.comrades().items()}
        ghosts = {i: i for i, facts in known.items() if facts["at"] in comrades}
        self.present = {**comrades, **ghosts}
        self.forgotten -= self.present.keys()
        writers = [*former, *(facts["writer"] for facts in known.values())]
        missed = {**dict.fromkeys(writers, now), **self.missed}
        missed = {w: at for w, at in missed.items() if w not in self.present}
        newest = sorted(missed, key=missed.__getitem__)[-MISSED_MAX:]
        self.missed = {w: missed[w] for w in newest if now - missed[w] < MISSING_S}
        expired = missed.keys() - self.missed.keys()
        self.members = {i: f for i, f in known.items() if f["writer"] not in expired}
        if has_shrunk:  # A missing ghost may have been attached to the lost comrade.
            self.missed.update({w: now for w in self.missed if self.is_ghost(w)})

    def is_gone(self, writer: str) -> bool:
        """Return whether the runs of this writer may be declared lost (D12)."""
        if writer in self.present:
            return False
        silent_since = self.missed.setdefault(writer, self._owner.now)
        return self._owner.is_due(self.dead.get(writer, silent_since + GONE_SILENT_S))

    # --- the component ----------------------------------------------------------------

    def facts_of(self, node_id: str) -> Facts:
        """Return the facts of any node, including this one, or NO_FACTS."""
        if node_id == self.node_id:
            return self.facts
        return self.members.get(node_id, NO_FACTS)

    def ways(self) -> dict[str, str]:
        """Return each comrade that links lead to, and the first peer on the way."""
        first_hops = {self.node_id: ""}
        frontier = [self.node_id]
        for node_id in frontier:
            for neighbour in self.facts_of(node_id).get("links", ()):
                if neighbour not in first_hops:
                    first_hops[neighbour] = first_hops[node_id] or neighbour
                    frontier.append(neighbour)
        return first_hops

    def comrades(self) -> dict[str, Facts]:
        """Return the facts of all comrades of the component, by writer."""
        known = filter(None, map(self.facts_of, sorted(self.component)))
        return {facts["writer"]: facts for facts in known}

    def place_of(self, node_id: str) -> str:
        """Return the id of a ghost's clairvoyant, and any other id unchanged."""
        at = self.facts_of(node_id).get("at", "")
        return self.present.get(at, node_id) if at else node_id

    def relayed_to(self, peer: str) -> list[str]:
        """Return the writers of the nodes that a peer hears of only through others."""
        writers = []
        for writer, node_id in self.present.items():
            place = self.place_of(node_id)
            if place == self.node_id or not (place == peer or self.hears(peer, place)):
                writers.append(writer)
        return writers

    def apart(self) -> set[str]:
        """Return the missing comrades that may be alive beyond a partition."""
        silent = self.missed.keys() - self.dead.keys()
        return {
            node_id
            for node_id, facts in self.members.items()
            if facts["writer"] in silent
            and not (facts["stopping"] or self.is_ghost(node_id))
        }

    def misses_a_comrade(self) -> bool:
        """Return whether a comrade with a disk is absent, though it was not stopped."""
        return any(
            facts["writer"] in self.missed
            and self.is_keeper(node_id)
            and not facts["stopping"]
            for node_id, facts in self.everyone().items()
        )

    def has_left(self, node_id: str) -> bool:
        """Return whether a node has ended that is not expected back."""
        facts = self.facts_of(node_id)
        is_over = facts["writer"] in self.dead and facts["writer"] not in self.present
        return is_over and not node_properties.is_expected_back(facts)

    def is_durable(self, node_id: str) -> bool:
        """Return whether a node keeps what it holds in a power cut, as far as known."""
        return node_properties.has_durable_storage(self.facts_of(node_id))

    def is_keeper(self, node_id: str) -> bool:
        """Return whether a node's copies count (D10): it is a comrade with a disk."""
        return not self.is_ghost(node_id) and self.is_durable(node_id)

    def is_ghost(self, node_id: str) -> bool:
        """Return whether a node is a ghost, whose writer is also its id."""
        return node_id in self.members and self.members[node_id]["writer"] == node_id

    # --- leading ----------------------------------------------------------------------

    def learn_term(self, term: int, is_ghosts: bool = False) -> None:
        """Note a term that another node has used; a leader's must be higher.

        A ghost that knows a higher term refuses our grants, so then even a follower
        raises the ballot.
        """
        self.term = min(max(self.term, term), TERM_MAX)
        ours = self.facts["ballot"].term
        is_refused = is_ghosts and term > ours and not self.facts["stopping"]
        if is_refused or (self.leads() and term >= ours):
            self._raise_ballot()

    def _vote(self) -> None:
        """Promise the highest ballot whose leader is present, or make a new one."""
        comrades = self.comrades()
        joins = {writer: facts["joins"] for writer, facts in comrades.items()}
        has_joined = any(n > self._joins.get(w, -1) for w, n in joins.items())
        self._joins = joins
        candidates = {f["id"]: w for w, f in comrades.items() if not f["stopping"]}
        ballots = [facts["ballot"] for facts in comrades.values()]
        term = max(ballot.term for ballot in ballots)
        self.term = max(self.term, term)
        valid = [
            ballot
            for ballot in ballots
            if ballot.term == term and candidates.get(ballot.leader) == ballot.writer
        ]
        if not valid:
            if candidates and self.node_id == min(candidates):
                self._raise_ballot()
        elif self._should_relieve(comrades[min(valid).writer]):
            self._raise_ballot()
        elif min(valid).leader != self.node_id:
            self.tell(ballot=min(valid))
        elif has_joined or min(valid) != self.facts["ballot"]:
            self._raise_ballot()

    def _should_relieve(self, leader: Facts) -> bool:
        """Return whether this node is so much faster that it should take the lead.

        Each free core waits for the leader, so a slow one delays all others.
        """
        may_lead = self.term < TERM_MAX and not self.facts["stopping"]
        return may_lead and _speed_ratio(self.facts, leader) > FASTER

    def _raise_ballot(self) -> None:
        self.term = min(self.term + 1, TERM_MAX)
        self.tell(ballot=Ballot(self.term, self.node_id, self.writer))

    def leads(self) -> bool:
        """Return whether the ballot that this node has promised is its own."""
        return self.facts["ballot"].writer == self.writer

    def may_grant(self) -> bool:
        """Return whether the whole component has promised to follow this node."""
        shown = (self.facts_of(node_id).get("ballot") for node_id in self.component)
        return self.leads() and all(ballot == self.facts["ballot"] for ballot in shown)

    # --- names ------------------------------------------------------------------------

    def everyone(self) -> dict[str, Facts]:
        """Return all nodes by id, except lost ones whose machine has a newer node.

        So a machine that comes back with an empty disk is listed once.
        """
        nodes = {i: self.facts_of(i) for i in sorted(self.present.values())}
        lost = [f for f in self.members.values() if f["writer"] in self.missed]
        lost = [f for f in lost if f["writer"] not in self.forgotten]
        lost = [f for f in lost if not self.has_left(f["id"])]
        if not lost:
            return nodes
        marks = {mark for facts in nodes.values() for mark in _machine_marks(facts)}
        for facts in sorted(lost, key=lambda f: -self.missed[f["writer"]]):
            if marks.isdisjoint(_machine_marks(facts)):
                marks |= _machine_marks(facts)
                nodes[facts["id"]] = facts
        return nodes

    def names(self) -> dict[str, str]:
        """Return the names that users see: name@address where nodes share a name."""
        everyone = self.everyone()
        shown = {i: facts["name"] for i, facts in everyone.items()}
        addresses = {i: "@" + facts["address"] for i, facts in everyone.items()}
        ids = {i: "." + i[:4] for i in everyone}
        ghost_ids = {i: suffix for i, suffix in ids.items() if self.is_ghost(i)}
        comrade_ids = {i: suffix for i, suffix in ids.items() if i not in ghost_ids}
        # Behind NAT, even two comrades may have one address.
        for suffixes in (addresses, ghost_ids, comrade_ids):
            uses = Counter(shown.values())
            for node_id in [i for i, name in shown.items() if uses[name] > 1]:
                shown[node_id] += suffixes.get(node_id, "")
        return shown

    def shown_name(self, node_id: str) -> str:
        """Return the name of one node as users see it."""
        return self.names().get(node_id) or self.facts_of(node_id)["name"]


def _machine_marks(facts: Facts) -> set[tuple[str, str]]:
    """Return marks of which a node shares at least one with the node that replaces it.

    A ghost has a new id at each start, and by then it may have a new address too.
    """
    marks = {(facts["name"], facts["address"])}
    if facts["writer"] == facts["id"]:
        marks.add((facts["name"], facts["lasting_id"]))
    return marks


def _speed_ratio(ours: Facts, theirs: Facts) -> float:
    """Compare two nodes' own processes, each of which uses one core at most.

    Processors of one model differ only by their quotas, whatever their timings.
    """
    our, their = ours["processor"], theirs["processor"]
    ratio = 1.0 if our.model and our.model == their.model else their.pace / our.pace
    our_share = min(our.share * max(ours["cores"], 1), 1.0)
    return ratio * our_share / min(their.share * max(theirs["cores"], 1), 1.0)


def in_order(addresses: Iterable[str]) -> list[str]:
    """Sort IPv4 addresses as numbers: .9 before .10."""
    return sorted(addresses, key=lambda a: [p.rjust(3, "0") for p in a.split(".")])
