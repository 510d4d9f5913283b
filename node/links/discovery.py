"""A comrade's links: whom it dials, whom it accepts, and which of two links stays.

Nothing is decided here about tasks or members; the core is only told what happens. With
discovery off, nothing is sent to an address that no user and no peer has named.

A comrade listens on all its addresses unless the user chose one. It dials the sender of
a beacon once. It dials LEORONIC_PEERS and known members until there is a link, and soon
after a link breaks; a refusal then proves that the process is dead. The address that it
announces is the one at which most of its peers reach it.

It also dials its contacts (address_book.py). While it has company and misses nobody,
that happens only as often as it sends a beacon.

Of two links to one process, the end that dialled chooses. It hangs up if it already has
a link; otherwise its first frame says that it uses this one, so an older one must be
dead. If both ends dial at once, the link of the lower node id stays. Of two processes
with one node id, the earlier one stays until its link ends.

Invariants
1. The core sees at most one link to a node, and its end before the next one.
2. What strangers can cause is bounded: sockets, dials, addresses and messages.
3. When too many strangers connect, the oldest is dropped. So a thousand silent
   connections do not keep a real peer out.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import Callable, Mapping

import net
from net import LinkEnd, LinkProblem, Mismatch
from node.config.node_settings import Settings
from node.futures import LoopFuture
from node.links.beacons import (
    ADDRESSES_MAX,
    HERE,
    LONELY_S,
    SETTLED_S,
    Beacons,
    bound,
    networks,
)
from node.links.keyring import Keyring
from node.links.peers import Peers
from node.loop import Loop
from records.compat import NamedTuple, Protocol, TypedDict

STRANGERS_MAX = 64  # connections that have not authenticated yet
BACKLOG = 512  # connections waiting to be accepted; beyond it a dial loses a second
REDIAL_S = 2.0  # from a failed dial to the next; this bounds a takeover (D12)
BROKEN_S = 0.5  # from a broken link to the next dial
UNMET_S = 150.0  # a failed dial is shown this long
UNANSWERED = ("silent", "eof")
# The ends that the user is told about.
REPORTED = ("wrong_cookie", "wrong_version", "unencrypted", "no_tls", "copy")

ALONE_S = 30.0  # without company; then the user is told the likely reasons
ALONE = """no other machine is found. If there is one, both firewalls must let
  port %d through, TCP and UDP, and both machines need the same .leoronic_cookie.
  Where broadcasts don't pass, name it: LEORONIC_PEERS=ADDRESS bash leoronic"""

assert net.DIAL_S + REDIAL_S < net.DEAD_S  # one more attempt before a peer is dead


class OwnIdentity(Protocol):
    """Who this process is."""

    @property
    def node_id(self) -> str: ...
    @property
    def writer(self) -> str: ...
    @property
    def address(self) -> str: ...


class LinkListener(Protocol):
    """What the core is told about links (cluster/core.py)."""

    @property
    def me(self) -> OwnIdentity: ...

    def on_link(self, peer: str, writer: str) -> None: ...
    def on_lost(self, peer: str, why: str) -> None: ...
    def on_dial_refused(self, node_id: str) -> None: ...
    def on_moved(self, address: str) -> None: ...


class DiscoveryHost(Protocol):
    """The comrade that has these links."""

    def take(self, peer: str, kind: str, fields: net.Fields) -> object:
        """Handle a frame from another comrade."""

    def on_ghost(self, link: net.Link) -> None:
        """Take over the link of a ghost that has proved the cookie."""

    def tell(self, text: str) -> None:
        """Tell the user."""


class NoLink(NamedTuple):
    """Why there is no link to an address."""

    at: float
    how: str  # as Link.how
    why: LinkProblem  # as Link.why
    mismatch: Mismatch | None


class Health(TypedDict):
    """What leoronic_doctor learns about a comrade's links."""

    strange: dict[str, LinkProblem]  # addresses of nodes that cannot join, and why
    hears: list[str]  # node ids
    failing: list[tuple[str, str]]  # addresses, and how dialling them ends
    port: int
    sought: list[str]  # all addresses that it keeps dialling


class Links:
    """All links of one comrade."""

    def __init__(
        self,
        loop: Loop,
        core: LinkListener,
        owner: DiscoveryHost,
        keyring: Keyring,
        config: Settings,
    ) -> None:
        """Start to listen, or raise OSError."""
        self.links: dict[str, net.Link] = {}  # those that the core knows, by node id
        self.targets: dict[str, str] = {}  # addresses to dial, and their node if known
        # Called with a link that this end has dialled, once it is in use.
        self.on_contact: Callable[[net.Link], object] = lambda link: None
        self.is_vacated: Callable[[str], bool] = lambda address: False
        self._loop = loop
        self._core = core
        self._owner = owner
        self._keyring = keyring
        self._config = config
        self._me = net.PeerHello(core.me.node_id, core.me.writer)
        self._open: dict[net.Link, None] = {}  # every connection, the oldest first
        self._unmet: dict[str, NoLink] = {}  # by address
        self._members: dict[str, str] = {}
        self._contacts: Mapping[str, str] = {}
        self._trials: dict[net.Link, LoopFuture[net.Link]] = {}  # see `try_address`
        self._peers = Peers(loop, config.peers, self._is_linked, self._update_targets)
        loop.timers[self._tell_why_alone] = loop.clock() + ALONE_S
        self._listener = bound(socket.SOCK_STREAM, config.address, config.port)
        self._listener.listen(BACKLOG)
        loop.watch(self._listener.fileno(), self._accept)
        self.beacons: Beacons | None = None
        if config.discovery:
            node_id = core.me.node_id
            self.beacons = Beacons(
                loop, self.on_hint, keyring.keys, node_id, config.port, HERE
            )
            self._announce()
        self._update_targets()

    def know(
        self, members: dict[str, str], contacts: Mapping[str, str] | None = None
    ) -> None:
        """Replace the members' addresses, by node id, and the contacts, by address."""
        self._members = members
        self._contacts = contacts or {}
        self._update_targets()

    def _update_targets(self) -> None:
        self.targets = {**dict.fromkeys(self._peers.addresses, ""), **self._contacts}
        self.targets.update((address, node) for node, address in self._members.items())
        self._dial_missing()

    def _is_linked(self, address: str) -> bool:
        """Return whether an address leads to a linked node, or to this one."""
        return address not in self.targets or self.targets[address] in self.links

    def _is_missed(self, address: str) -> bool:
        """Return whether a comrade should answer at an address without a link."""
        is_named = address in self._members.values() or address in self._peers.addresses
        is_only_a_contact = address in self._contacts and not is_named
        return not (is_only_a_contact or self.is_vacated(address))

    def _announce(self) -> None:
        """Say on each network, now and then, that this comrade is here."""
        if self.beacons is not None:
            self.beacons.say()
            pause_s = SETTLED_S if self.links else LONELY_S
            self._loop.timers[self._announce] = self._loop.clock() + pause_s
        self._choose_address()

    def _choose_address(self) -> None:
        """Announce the address at which most peers reach this node."""
        candidates = [link.here for link in self.links.values()] or list(
            dict(networks())
        )
        if candidates and not self._config.address:
            best = max(candidates, key=candidates.count)
            if candidates.count(best) > candidates.count(self._core.me.address):
                self._core.on_moved(best)

    def stop(self) -> None:
        """Stop listening and close everything, without telling the core."""
        self._loop.unwatch(self._listener.fileno())
        self._listener.close()
        for link in self._open:
            link.detach().close()

    # --- dialling and accepting -------------------------------------------------------

    def on_hint(self, address: str, node: str, is_ours: bool) -> None:
        """Dial a comrade whose beacon was heard."""
        if not is_ours:
            self._note(
                address, "wrong_cookie", LinkEnd.WRONG_COOKIE.value, Mismatch.COOKIE
            )
        elif node not in self.links:
            self.dial(address)

    def _dial_missing(self) -> None:
        """Dial the targets without a link, again and again until each has one."""
        missing = [address for address in self.targets if not self._is_linked(address)]
        dialling = {x.address for x in self._open if x.is_dialled and not x.node}
        for address in missing:
            if address not in dialling:
                self.dial(address)
        if missing:
            is_urgent = not self.links or any(map(self._is_missed, missing))
            pause_s = REDIAL_S if is_urgent else SETTLED_S
            self._loop.timers[self._dial_missing] = self._loop.clock() + pause_s
            self._peers.refresh()

    def dial(self, address: str) -> None:
        """Connect to an address."""
        with suppress(OSError):  # No descriptor is free.
            self._connect(address)

    def try_address(self, address: str) -> LoopFuture[net.Link]:
        """Dial an address that may be wrong, so a failure is not remembered.

        The result is the link, once it has authenticated or ended. Raises OSError.
        """
        return self._trials.setdefault(self._connect(address), LoopFuture())

    def _connect(self, address: str) -> net.Link:
        codec = self._keyring.codec(self._me, is_client=True)
        config = self._config
        link = net.dial(self._loop, self, address, config.port, codec, config.address)
        self._open[link] = None
        return link

    def _accept(self) -> None:
        try:
            sock, (address, _) = self._listener.accept()
        except OSError:
            return
        codec = self._keyring.codec(self._me, is_client=False)
        link = net.Link(self._loop, self, sock, address, codec)
        link.on_proof = self._on_proof
        self._open[link] = None
        strangers = [x for x in self._open if not (x.is_dialled or x.node)]
        if len(strangers) > STRANGERS_MAX:
            strangers[0].close()

    # --- what links report ------------------------------------------------------------

    def _on_proof(self, link: net.Link, peer: net.PeerHello) -> None:
        """Give a ghost's link away before TLS, whose state cannot change processes."""
        if peer.node == peer.writer:
            del self._open[link]
            self._owner.on_ghost(link)

    def on_peer(self, link: net.Link) -> None:
        """A comrade has authenticated. The end that dialled decides about the link."""
        self._unmet.pop(link.address, None)
        expected = self.targets.get(link.address)
        # A virtual machine's link comes from its host, which may have its own comrade.
        if expected is not None and (link.is_dialled or expected not in self.links):
            self.targets[link.address] = link.node
        if link.is_dialled and link.node in self.links:
            link.bye()
        elif link.is_dialled:
            self._use(link)
            self.on_contact(link)
        if link in self._trials:
            self._trials.pop(link).resolve(link)

    def on_frame(self, link: net.Link, kind: str, fields: net.Fields) -> object:
        """Pass a frame on. On an accepted link, the first one puts it in use."""
        old = self.links.get(link.node)
        if old is not None and old is not link:
            is_race_won = old.is_dialled and self._me.node < link.node
            if is_race_won:
                # The peer must change to our link before it hears that its own has
                # ended, or it reports this node as lost.
                old.send("HEARTBEAT", {"root": ""})
                old.flush()
            if is_race_won or old.writer != link.writer:
                link.bye()
                return None
            old.close()
        if old is not link:
            self._use(link)
        news = self._owner.take(link.node, kind, fields)
        return news if old is link else None

    def _use(self, link: net.Link) -> None:
        self.links[link.node] = link
        self._choose_address()
        self._core.on_link(link.node, link.writer)
        self._keyring.on_link(link.node)

    def on_ended(self, link: net.Link) -> None:
        """A link or a dial has ended."""
        self._open.pop(link, None)
        if link in self._trials:
            self._trials.pop(link).resolve(link)
        elif self.links.get(link.node) is link:
            del self.links[link.node]
            soon = self._loop.clock() + BROKEN_S
            self._loop.timers.update({self._dial_missing: soon, self._announce: soon})
            self._core.on_lost(link.node, link.how)
        elif link.ended is LinkEnd.SELF:
            self.targets.pop(link.address, None)
        elif link.how in REPORTED or (link.is_dialled and not link.node):
            self._note(link.address, link.how, link.why, link.mismatch)
            if link.ended is LinkEnd.REFUSED:
                self._core.on_dial_refused(self.targets.get(link.address, ""))

    # --- messages for the user --------------------------------------------------------

    def _note(
        self, address: str, how: str, why: LinkProblem, mismatch: Mismatch | None = None
    ) -> None:
        """Remember why an address has no link. Report a node that cannot join, once."""
        former = self._unmet.get(address)
        now = self._loop.clock()
        if former and former.how in REPORTED and now < former.at + UNMET_S:
            if how in UNANSWERED:
                return  # A busy node misses a dial, and is still the same node.
        if former or len(self._unmet) < ADDRESSES_MAX:
            self._unmet[address] = NoLink(now, how, why, mismatch)
            if how in REPORTED and (former is None or former.how not in REPORTED):
                self._owner.tell("%s: %s" % (address, why))

    def _tell_why_alone(self) -> None:
        """Explain why no other comrade may have been found, if one is expected."""
        if self.links:
            return
        reasons = {  # The user has been told the remedies for some.
            address: unmet.why.problem if unmet.how in REPORTED else str(unmet.why)
            for address, unmet in self._unmet.items()
        }
        failed = [
            "%s: %s" % each for each in {**self._peers.failures, **reasons}.items()
        ]
        if self.beacons is not None and not networks():
            self._owner.tell("this machine has no network yet; others are met then")
        elif self.beacons or self.targets or failed:
            self._owner.tell("\n  ".join([ALONE % self._config.port, *failed[:3]]))

    def recently_unmet(self) -> dict[str, NoLink]:
        """Return why some addresses have no link."""
        since = self._loop.clock() - UNMET_S
        return {a: unmet for a, unmet in self._unmet.items() if unmet.at >= since}

    def health(self) -> Health:
        """Return who is linked, who cannot join, and which dials fail."""
        recent = self.recently_unmet()
        strange = {a: unmet.why for a, unmet in recent.items() if unmet.how in REPORTED}
        unresolved = {
            name: LinkProblem(text) for name, text in self._peers.failures.items()
        }
        return Health(
            strange={**unresolved, **strange},
            hears=sorted(self.links),
            failing=[
                (a, unmet.how) for a, unmet in recent.items() if self._is_missed(a)
            ],
            port=self._config.port,
            sought=[a for a in self.targets if not self._is_linked(a)],
        )
