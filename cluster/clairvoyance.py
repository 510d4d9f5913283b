"""The ghosts that work through this comrade. Pure (D6).

Such a ghost is a peer that receives only the tasks that it runs. Its offer is gossiped
to all comrades, so it is a worker like any other. ghostcore.py is the other end.
"""

from __future__ import annotations

from typing import Sequence

from cluster.base import Node
from cluster.frames import Fields, News, clipped, parse_ghost_offer
from cluster.replication.membership import Membership, in_order
from cluster.scheduling.scheduler import Scheduler
from conditions import CLAIRVOYANT
from records.compat import NamedTuple


class AttachedGhost(NamedTuple):
    """A ghost that is linked to this comrade."""

    writer: str
    session: int  # counts its links; 0 until its first OFFER on this one
    former: Sequence[str] = ()  # the writers of its earlier processes


class Clairvoyance:
    """One comrade's ghosts. Each is known by `peer`, which names one link."""

    def __init__(self, node: Node, members: Membership, scheduler: Scheduler) -> None:
        self.ghosts: dict[str, AttachedGhost] = {}  # by link
        self._node = node
        self._members = members
        self._scheduler = scheduler
        self._news: dict[str, News] = {}  # what each ghost was sent last

    def link_of(self, writer: str) -> str | None:
        """Return the link to a ghost, if it is one of these."""
        return next((p for p, g in self.ghosts.items() if g.writer == writer), None)

    def successor_of(self, writer: str) -> str | None:
        """Return the attached ghost that is this process, or has replaced it."""
        attached = (ghost for ghost in self.ghosts.values() if ghost.session)
        found = (g.writer for g in attached if writer in (g.writer, *g.former))
        return next(found, None)

    def on_link(self, peer: str, writer: str) -> None:
        """Start working with a ghost."""
        node = self._node
        old = self.link_of(writer)
        if old is not None:
            node.close(old, "replaced")
        self.ghosts[peer] = AttachedGhost(writer, 0)
        node.replicas.on_link(peer, ghost=writer)
        if node.executor.is_stopping:
            node.send(peer, "BYE", {"why": "stopping"})

    def on_lost(self, peer: str, why: str) -> None:
        """Forget a ghost's link."""
        writer, session, _ = self.ghosts.pop(peer)
        self._news.pop(peer, None)
        if not self.ghosts:
            self._node.executor.tag(remove=[CLAIRVOYANT])
        if session:
            members = self._members
            members.write_ghost(writer, "", members.members[writer], session)
            if why in ("eof", "stopping"):
                members.note_dead(writer, has_said=why == "stopping")

    def on_offer(self, peer: str, fields: Fields) -> bool:
        """Receive a ghost's offer; return whether it is the one that attaches it."""
        members = self._members
        ghost = self.ghosts[peer]
        frame = parse_ghost_offer(fields)
        if ghost.writer in members.comrades():
            raise ValueError("a comrade cannot be a ghost")
        if not ghost.session:  # Later offers only repeat the terms that we have sent.
            members.learn_term(frame["term"], is_ghosts=True)
        for former in frame["former"]:  # Their runs died with them.
            members.note_dead(former, has_said=True)
        session = frame["session"]
        here = self._node.me.writer
        members.write_ghost(ghost.writer, here, frame["offer"], session)
        self.ghosts[peer] = AttachedGhost(ghost.writer, session, frame["former"])
        self._node.executor.tag([CLAIRVOYANT])
        return not ghost.session

    def drop_moved(self) -> None:
        """Close the links of ghosts that have attached elsewhere."""
        for peer, ghost in list(self.ghosts.items()):
            newest = self._members.facts_of(ghost.writer).get("starts", 0)
            if newest > ghost.session > 0:
                self._node.close(peer, "moved")

    def send_news(self) -> None:
        """Tell ghosts what tasks wait for, where else they may go, and the term."""
        if not self.ghosts:
            return
        wanted = self._scheduler.wanted
        comrades = [
            facts
            for facts in self._members.comrades().values()
            if not facts["behind_nat"] or facts["id"] == self._members.node_id
        ]
        news = News(
            name=self._node.me.name,
            addresses=in_order({facts["address"] for facts in comrades}),
            term=self._members.facts["ballot"].term,
            conditions=clipped(wanted),
            requirements=clipped(self._scheduler.requirements),
            disks=(),
            on=bool(wanted or self._scheduler.ready),
        )
        for peer, ghost in self.ghosts.items():
            worker = self._scheduler.workers.get(ghost.writer)
            at = (worker.lasting_id, worker.site) if worker else ("", "")
            news = {**news, "disks": self._scheduler.disks.at(*at)}
            if ghost.session and self._news.get(peer) != news:
                self._news[peer] = news
                self._node.send(peer, "NEWS", news)
