"""Who is there, who leads, and who is gone: the membership of one comrade.

Rules. Pure (D6). Knows links, nodes and ballots; nothing of tasks.

How it works. Each comrade tells all others its *facts*, and the newest of each node are
kept (gossip): whom it hears, what it has promised, what it offers. A ghost is a node
whose facts its clairvoyant writes. The *component* is who can be reached from here over
the links that each comrade names; who is only named counts, too.

A *ballot* is (term, node id, writer): that node leads. The highest term wins, then the
lowest id. README.md says how that keeps a task from being granted twice (D2): `_vote`
follows a leader or becomes one, `may_grant` asks for everybody's promise, and facts
take the same ways as records (`hears`). No time-out is in it, and no clock (D4).

D12  A worker is gone: at once when it said so; GONE_EOF_S after its death (its end of
     the link closed and nothing listens there any more, or another process answers);
     else GONE_SILENT_S after it dropped out. Never while somebody of the component
     hears it.
"""

from __future__ import annotations

from typing import Any, Callable, Dict, Iterable

from taskqueue import NUMBER, Check, canonical, flag, many, number_to, text_to

HEARTBEAT_S = 1.0
PROMISE_S = 10.0  # who promises nothing for so long is cut off: others can go on
AWAY_FIRST_S, AWAY_MOST_S = 5.0, 600.0  # ... for a time that doubles
GONE_EOF_S = 1.2  # D13: within 1 s the tasks of a killed node are gone, too
GONE_SILENT_S = 14.5  # after its link ended (net.DEAD_S): 20 s in all, with gossip
MISSING_S = 3600.0  # a lost node is listed this long
MEMBERS_MAX = 1000  # nodes known at once; a handful is what this is for
MISSED_MAX = 500  # of them: lost ones; ghosts may come and go all the time
DEAD_MAX, DEAD_TOLD = 10000, 200  # dead processes remembered, and told of
TEXTS_BYTES_MAX = 200 << 10  # of the tags, and of the conditions that hold
TERM_MAX = 1 << 50  # far above what elections can make

Facts = Dict[str, Any]
Rules = Dict[str, Check]

WORDS = text_to(1000)
IDS = many(WORDS, MEMBERS_MAX)


def _texts(value: Any) -> None:
    many(text_to(TEXTS_BYTES_MAX), TEXTS_BYTES_MAX)(value)
    text_to(TEXTS_BYTES_MAX)(canonical(value))


def _ballot(value: Any) -> None:
    term, node_id, writer = value
    number_to(TERM_MAX)(term), WORDS(node_id), WORDS(writer)


OFFER: Rules = {  # what a worker offers; sizes in bytes
    "name": WORDS,
    "address": WORDS,
    "cores": NUMBER,
    "memory": NUMBER,
    "free_memory": lambda value: value is None or NUMBER(value),  # None: all of it
    "free_disk": NUMBER,
    "holds": _texts,  # of the conditions that tasks wait for
    "tags": _texts,
    "awaits": IDS,  # digests of files that are slow to come: their tasks can wait
    "draining": flag,
    "stuck": WORDS,  # why it can take no task: a disk fails
    "whole": flag,  # it offers the machine: others at its address share that
}
FACTS: Rules = {
    **OFFER,
    "id": WORDS,
    "writer": WORDS,  # the random name of the process; a ghost's is its id
    "starts": NUMBER,  # of the node; a ghost counts its attachments
    "seq": NUMBER,
    "at": WORDS,  # of a ghost: its clairvoyant's writer; '': it has none now
    "links": IDS,  # node ids that it hears
    "joins": NUMBER,  # links that it has made
    "ballot": _ballot,  # that it has promised to follow
    "stopping": flag,
    "dead": IDS,  # writers
}
ATTACH: Rules = {"session": NUMBER, "term": NUMBER, "former": IDS}
# Of a node that is alone, and of every ghost.
ALONE: Facts = dict(seq=0, at="", links=[], joins=0, stopping=False, dead=[])
ALONE["ballot"] = [0, "", ""]
NEVER = float("inf")


def check(facts: Facts, rules: Rules) -> Facts:
    """Give facts of a peer, or raise ValueError (D9)."""
    for field, rule in rules.items():
        try:
            rule(facts[field])
        except (TypeError, ValueError):
            raise ValueError("%s is %.40r" % (field, facts[field])) from None
    return {field: facts[field] for field in rules}


class Link:
    """A connection to a comrade."""

    def __init__(self, writer: str, promise_by: float) -> None:
        self.writer = writer
        self.promise_by = promise_by  # its peer is to promise what we do; NEVER: it has
        self.news: dict[str, None] = {}  # nodes whose facts are to be sent


class Membership:
    """All nodes, as one comrade knows them."""

    def __init__(self, node_id: str, writer: str, starts: int, node: Any) -> None:
        self.node_id, self.writer = node_id, writer
        self.node = node  # node.Node: what time it is
        self.send = node.send
        self.is_due: Callable[[float], bool] = node.is_due
        self.facts: Facts = dict(ALONE, id=node_id, writer=writer, starts=starts)
        self.links: dict[str, Link] = {}
        self.members: dict[str, Facts] = {}  # by id; comrades and ghosts, not this node
        self.component: set[str] = {node_id}
        self.present: dict[str, str] = {writer: node_id}  # writer -> id; ghosts, too
        self.missed: dict[str, float] = {}  # writer -> since when it isn't present
        self.dead: dict[str, float] = {}  # writer -> when what it ran is lost
        self.term = 0  # the highest known
        self.version = 0  # grows with whatever is news here
        self.has_gap = False  # links have changed: who may have missed what?
        self._closed: dict[str, str] = {}  # peers whose link ended with EOF -> writer
        self._away: dict[str, tuple[float, float]] = {}  # peer -> until, for how long
        self._joins: dict[str, int] = {}  # links that each comrade had made
        self._beat_at = 0.0
        self.refresh_at = 0.0  # then it is found out anew who is there

    # --- links ------------------------------------------------------------------------

    def on_link(self, peer: str, writer: str) -> None:
        """Take a new link."""
        self._closed.pop(peer, None)
        if self.dead.pop(writer, None) is not None:
            self._tell_dead()
        link = self.links[peer] = Link(writer, self.node.now + PROMISE_S)
        link.news = dict.fromkeys([self.node_id, *sorted(self.members)])
        self._beat_at, self.has_gap = 0.0, True
        self.tell(joins=self.facts["joins"] + 1)
        self.refresh()

    def on_lost(self, peer: str, why: str) -> None:
        """A link is gone: `stopping` and `closing` were said, others happened."""
        link = self.links.pop(peer)
        if why == "stopping":
            self.note_dead(link.writer, has_said=True)
        elif why == "eof":
            self._closed[peer] = link.writer
        elif why in ("bad frame", "stubborn"):  # no link for a time that doubles
            until, pause = self._away.get(peer, (-NEVER, 0.0))
            is_long_ago = self.node.now >= until + AWAY_MOST_S
            pause = AWAY_FIRST_S if is_long_ago else min(2 * pause, AWAY_MOST_S)
            self._away[peer] = (self.node.now + pause, pause)
        self.refresh()

    def on_refused(self, peer: str) -> None:
        """Nothing listens at a peer: whose link had ended with EOF is dead."""
        if peer in self._closed:
            self.note_dead(self._closed.pop(peer))

    def note_dead(self, writer: str, has_said: bool = False) -> None:
        """Know that a process is dead, and tell the others (D12)."""
        if writer not in self.dead and writer != self.writer:
            self.dead[writer] = self.node.now + (0.0 if has_said else GONE_EOF_S)
            if len(self.dead) > DEAD_MAX:
                del self.dead[next(iter(self.dead))]
            self._tell_dead()

    def _tell_dead(self) -> None:
        self.tell(dead=sorted(list(self.dead)[-DEAD_TOLD:]))

    def is_held_off(self, peer: str) -> bool:
        """Say whether a peer is to have no link yet."""
        return peer in self._away and not self.is_due(self._away[peer][0])

    # --- facts ------------------------------------------------------------------------

    def tell(self, **facts: Any) -> None:
        """Change facts of this node; what is new is told to all."""
        if not facts.items() <= self.facts.items():
            self.facts = dict(self.facts, seq=self.facts["seq"] + 1, **facts)
            self._spread(self.node_id)

    def _spread(self, node_id: str, source: str = "") -> None:
        """Have facts that are new here told to all that haven't heard them."""
        self.version, self.refresh_at = self.version + 1, 0.0
        for peer, link in self.links.items():
            if peer != source and not self.hears(peer, source):
                link.news[node_id] = None

    def on_member(self, source: str, facts: Facts) -> None:
        """Take a node's facts from a peer; pass them on if they are news."""
        facts = check(facts, FACTS)
        node_id, writer = facts["id"], facts["writer"]
        known, link = self.members.get(node_id), self.links.get(node_id)
        if node_id == self.node_id or not self._is_news(link, known, facts):
            return
        if known is not None and known["writer"] != writer:
            self.note_dead(known["writer"])
        self.members[node_id] = facts
        self._spread(node_id, source)
        if known is not None and not set(known["links"]) <= set(facts["links"]):
            self._make_good()  # who has lost a link may not have told its other end
        if facts["at"]:
            self.dead.pop(writer, None)  # a ghost's link had ended, not the ghost
        self.refresh()
        for dead in facts["dead"]:
            if dead not in self.present:
                self.note_dead(dead)

    def _is_news(self, link: Link | None, known: Facts | None, facts: Facts) -> bool:
        # A node restored from an old backup counts its starts anew: so who proved to be
        # the node (by a link) wins over any other process of it, and the dead lose.
        if link is not None and link.writer != facts["writer"]:
            return False
        if known is None:
            return link is not None or len(self.members) < MEMBERS_MAX
        is_proved = link is not None and known["writer"] != link.writer
        return is_proved or self._age(facts) > self._age(known)

    def _age(self, facts: Facts) -> tuple[bool, int, str, int]:
        is_ghost = facts["writer"] == facts["id"]  # attached or not, the newest counts
        is_alive = is_ghost or facts["writer"] not in self.dead
        return (is_alive, facts["starts"], facts["writer"], facts["seq"])

    def write_ghost(self, writer: str, at: str, offer: Facts, session: int) -> None:
        """Write the facts of a ghost here, for all."""
        known = self.members.get(writer, {"seq": 0, "starts": 0})
        facts = dict(ALONE, id=writer, writer=writer, starts=session, at=at)
        facts.update(check(offer, OFFER), seq=known["seq"])
        if session >= known["starts"] and facts != known:
            self.members[writer] = dict(facts, seq=known["seq"] + 1)
            self._spread(writer)

    def hears(self, peer: str, source: str) -> bool:
        """Say whether a peer hears from the source itself what that has told us."""
        return peer in self.facts_of(source).get("links", ())

    def _make_good(self) -> None:
        """Tell all of everybody: what others told us may not have reached them."""
        self.has_gap = True
        for link in self.links.values():
            link.news.update(dict.fromkeys([self.node_id, *self.members]))

    def gossip(self, may_send: Callable[[str], bool]) -> None:
        """Send news on each link that has no living run to send before them."""
        for peer, link in sorted(self.links.items()):
            if link.news and may_send(peer):
                news, link.news = link.news, {}
                # Our own last: they name the dead, who were told of before.
                for node_id in sorted(news, key=lambda i: (i == self.node_id, i)):
                    facts = self.facts_of(node_id)
                    if facts and node_id != peer:
                        self.send(peer, "MEMBER", facts)

    # --- time -------------------------------------------------------------------------

    def tick(self, root: Callable[[str], str]) -> list[str]:
        """Send heartbeats when due, with the root of the queue for each peer.

        Give the peers that don't promise what the others do.
        """
        while self.links and self.is_due(self._beat_at):  # Twice: that sets the next.
            self._beat_at = self.node.now + HEARTBEAT_S
            for peer in self.links:
                self.send(peer, "HEARTBEAT", {"root": root(peer)})
        if self.is_due(self.refresh_at):
            self.refresh()
        return [p for p, link in self.links.items() if self.is_due(link.promise_by)]

    def refresh(self) -> None:
        """Find out anew whom we hear, who is in the component, and whom we follow."""
        self.tell(links=sorted(self.links))
        before, self.component = self.component, set(self.ways())
        self.version += before != self.component
        if not before <= self.component:
            self._make_good()  # who is gone may have told us, and not the others
        self._vote()
        self._note_present(has_shrunk=not before <= self.component)
        for peer, link in self.links.items():
            if self.facts_of(peer).get("ballot") == self.facts["ballot"]:
                link.promise_by = NEVER
            elif link.promise_by == NEVER:
                link.promise_by = self.node.now + PROMISE_S
        self.refresh_at = self.node.now + MISSING_S

    def _note_present(self, has_shrunk: bool) -> None:
        former, known, now = self.present, self.members, self.node.now
        comrades = {writer: facts["id"] for writer, facts in self.comrades().items()}
        ghosts = {i: i for i, facts in known.items() if facts["at"] in comrades}
        self.present = {**comrades, **ghosts}
        writers = [*former, *(facts["writer"] for facts in known.values())]
        missed = {**dict.fromkeys(writers, now), **self.missed}
        missed = {w: at for w, at in missed.items() if w not in self.present}
        newest = sorted(missed, key=missed.__getitem__)[-MISSED_MAX:]
        self.missed = {w: missed[w] for w in newest if now - missed[w] < MISSING_S}
        over = missed.keys() - self.missed.keys()
        self.members = {i: f for i, f in known.items() if f["writer"] not in over}
        if has_shrunk:  # A missing ghost may have been with whoever is gone now.
            self.missed.update({w: now for w in self.missed if self.is_ghost(w)})

    def is_gone(self, writer: str) -> bool:
        """Say whether what this writer ran may be called lost (D12)."""
        if writer in self.present:
            return False
        silent_since = self.missed.setdefault(writer, self.node.now)
        return self.is_due(self.dead.get(writer, silent_since + GONE_SILENT_S))

    # --- the component ----------------------------------------------------------------

    def facts_of(self, node_id: str) -> Facts:
        """Give what is known of a node, this one among them; {}: nothing."""
        return self.facts if node_id == self.node_id else self.members.get(node_id, {})

    def ways(self) -> dict[str, str]:
        """Give all that links lead to, facts or not, and the first peer on the way."""
        found, edge = {self.node_id: ""}, [self.node_id]
        for one in edge:
            links = self.facts_of(one).get("links", ())
            new = [other for other in links if other not in found]
            found.update({other: found[one] or other for other in new})
            edge += new
        return found

    def comrades(self) -> dict[str, Facts]:
        """Give the facts of all comrades of the component, by writer."""
        found = filter(None, map(self.facts_of, sorted(self.component)))
        return {facts["writer"]: facts for facts in found}

    def place_of(self, node_id: str) -> str:
        """Give the comrade to send to, to reach a node: a ghost's clairvoyant."""
        at = self.facts_of(node_id).get("at", "")
        return self.present.get(at, node_id) if at else node_id

    def apart(self) -> set[str]:
        """Give the missing comrades that may live on, on the other side of a split."""
        missed, may_be = self.missed.keys() - self.dead.keys(), self.members.items()
        gone = {i: f for i, f in may_be if f["writer"] in missed and not f["stopping"]}
        return {node_id for node_id in gone if not self.is_ghost(node_id)}

    def is_ghost(self, node_id: str) -> bool:
        """Say whether a node is a ghost: its writer is its id."""
        return node_id in self.members and self.members[node_id]["writer"] == node_id

    # --- leading ----------------------------------------------------------------------

    def learn_term(self, term: int, is_ghosts: bool = False) -> None:
        """Know a term that another has used: a leader's is to be above it.

        A ghost that knew a higher one takes no grant of ours: so anybody goes above it.
        """
        self.term = min(max(self.term, term), TERM_MAX)
        ours, is_leading = self.facts["ballot"][0], self.leads()
        is_refused = is_ghosts and term > ours and not self.facts["stopping"]
        if is_refused or (is_leading and term >= ours):
            self._raise()

    def _vote(self) -> None:
        """Promise the highest ballot whose leader is here; else make one."""
        here = self.comrades()
        joins = {writer: facts["joins"] for writer, facts in here.items()}
        has_joined = any(n > self._joins.get(w, -1) for w, n in joins.items())
        self._joins = joins
        may_lead = {f["id"]: writer for writer, f in here.items() if not f["stopping"]}
        ballots = [facts["ballot"] for facts in here.values()]
        term = max(ballot[0] for ballot in ballots)
        # Those of the highest term, if their leaders are here.
        led = [b for b in ballots if b[0] == term and may_lead.get(b[1]) == b[2]]
        self.term = max(self.term, term)
        if not led:
            if may_lead and self.node_id == min(may_lead):
                self._raise()
        elif min(led)[1] != self.node_id:
            self.tell(ballot=min(led))
        elif has_joined or min(led) != self.facts["ballot"]:
            self._raise()

    def _raise(self) -> None:
        self.term = min(self.term + 1, TERM_MAX)
        self.tell(ballot=[self.term, self.node_id, self.writer])

    def leads(self) -> bool:
        """Say whether this node's own ballot is what it has promised."""
        return bool(self.facts["ballot"][2] == self.writer)

    def may_grant(self) -> bool:
        """Say whether all of the component have promised to follow this node."""
        shown = (self.facts_of(i).get("ballot") for i in self.component)
        return self.leads() and all(one == self.facts["ballot"] for one in shown)

    # --- names ------------------------------------------------------------------------

    def everyone(self) -> dict[str, Facts]:
        """Give all nodes, but for lost ones whose place another has.

        A machine that comes back with an empty disk is a new node, not two.
        """
        here = {i: self.facts_of(i) for i in sorted(self.present.values())}
        places = {(facts["name"], facts["address"]) for facts in here.values()}
        gone = [f for f in self.members.values() if f["writer"] in self.missed]
        for facts in sorted(gone, key=lambda f: -self.missed[f["writer"]]):
            if (facts["name"], facts["address"]) not in places:
                places.add((facts["name"], facts["address"]))
                here[facts["id"]] = facts
        return here

    def names(self) -> dict[str, str]:
        """Give the names that users see: name@address where nodes share one."""
        everyone = self.everyone()
        shown = {i: str(facts["name"]) for i, facts in everyone.items()}
        places = {i: "@%s" % facts["address"] for i, facts in everyone.items()}
        for more in (places, {i: "." + i[:4] for i in everyone if self.is_ghost(i)}):
            names = list(shown.values())
            for node_id in [i for i, name in shown.items() if names.count(name) > 1]:
                shown[node_id] += more.get(node_id, "")
        return shown

    def shown_name(self, node_id: str) -> str:
        """Give the name of one node as users see it."""
        return self.names().get(node_id) or str(self.facts_of(node_id)["name"])


def in_order(addresses: Iterable[str]) -> list[str]:
    """Sort IPv4 addresses as numbers: .9 before .10."""
    return sorted(addresses, key=lambda a: [p.rjust(3, "0") for p in a.split(".")])
