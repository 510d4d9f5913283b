"""Contents in the simulator: disks of limited size, and links of limited speed.

Small contents arrive after a fixed delay. Large ones flow: in each step, the flows that
cross a machine's uplink or downlink share it equally. A ghost's flows also cross both
links of its clairvoyant, unless they are direct. Flows do not slow frames, as the
product sends those first.
"""

from collections import Counter

from cluster.contents.due_results import Delivery
from records.record import SMALL_BYTES

STEP_S = 0.02
SETUP_S = 0.02  # to open a stream
SOURCE_WAIT_S = 3.0  # for a source that has not begun to receive the content itself
STALL_S = 20.0
RATE = 11.5e6  # bytes a second: the throughput of TCP at 100 Mbit/s
SPARE_SHARE = 0.75  # of a disk, beyond which spare copies are refused
BRING_TRIES = 6


class Flow:
    """A large content on its way to a process. `then` gets whether it has arrived."""

    def __init__(self, digest, source, target, then, is_direct):
        self.is_direct = is_direct
        self.digest, self.source, self.target, self.then = digest, source, target, then
        self.size, self.done = target.world.sizes[digest], 0.0
        self.began = self.moved = target.world.t

    def hops(self):
        """Return the pairs of machines that it crosses; None for a detached ghost."""
        stops = [self.source, self.source.place(), self.target.place(), self.target]
        if None in stops:
            return None
        if self.is_direct:
            stops = [self.source, self.target]
        hosts = list(dict.fromkeys(process.host for process in stops))
        return list(zip(hosts, hosts[1:]))


class Network:
    """All flows of one world."""

    def __init__(self, world):
        self.world, self.flows = world, {}  # by target process and digest
        self.sent, self.received = Counter(), Counter()  # bytes, by machine
        self.moved_at = 0.0  # when the last byte was sent
        self.has_firewalls = False  # which stop direct flows between ghosts
        self._is_stepping = False

    def start(self, digest, source, target, then, is_direct):
        self.flows[target, digest] = Flow(digest, source, target, then, is_direct)
        if not self._is_stepping:
            self._is_stepping = True
            self.world.after(STEP_S, self._step)

    def _step(self):
        routes = {flow: flow.hops() for flow in self.flows.values()}
        rooms = {flow: self._room(flow, hops) for flow, hops in routes.items()}
        uses = Counter()
        for flow in [flow for flow in routes if rooms[flow]]:
            for sender, receiver in routes[flow]:
                uses.update([(sender, "up"), (receiver, "down")])
        for flow, hops in routes.items():
            if rooms[flow]:
                shares = [a.bandwidth / uses[a, "up"] for a, _ in hops]
                shares += [b.bandwidth / uses[b, "down"] for _, b in hops]
                self._move(flow, hops, min(rooms[flow], min(shares) * STEP_S))
            is_stalled = self.world.t - flow.moved > STALL_S
            if flow.done >= flow.size or rooms[flow] is None or is_stalled:
                del self.flows[flow.target, flow.digest]
                flow.target.take(flow.then, flow.done >= flow.size)
        self._is_stepping = bool(self.flows)
        if self.flows:
            self.world.after(STEP_S, self._step)

    def _room(self, flow, hops):
        """Return how many bytes could move now; None if the flow has broken."""
        world, ends = self.world, (flow.source, flow.target)
        if not hops or not all(end.is_alive() for end in ends):
            return None
        if flow.is_direct and self.has_firewalls:
            return None
        if not world.connects(flow.source.place(), flow.target.place()):
            return None
        if any(end.is_paused for end in ends) or world.t < flow.began + SETUP_S:
            return 0
        if flow.digest in flow.source.host.files:
            return flow.size - flow.done
        upstream = self.flows.get((flow.source, flow.digest))
        if upstream is not None:
            return max(upstream.done - flow.done, 0)
        return None if flow.done or world.t > flow.began + SOURCE_WAIT_S else 0

    def _move(self, flow, hops, size):
        flow.done = flow.size if size >= flow.size - flow.done else flow.done + size
        flow.moved = self.moved_at = self.world.t
        for sender, receiver in hops:
            self.sent[sender.name] += size
            self.received[receiver.name] += size
        flow.source.tell(
            flow.source.node.local_contents.on_sent, flow.digest, int(size)
        )


class Store:
    """The content store of a process: a base class of machines.Worker."""

    def report_files(self, node):
        for digest in sorted(self.host.files):
            node.local_contents.on_stored(digest, self.world.sizes[digest])

    def store(self, digest, size):
        self.world.judge.on_store(self, digest)
        self.world.sizes[digest] = size
        self.host.files.add(digest)
        self.tell(self.node.local_contents.on_stored, digest, size)

    def used(self):
        flows = self.world.network.flows.values()
        coming = sum(flow.size for flow in flows if flow.target is self)
        return coming + sum(self.world.sizes[digest] for digest in self.host.files)

    def make_room(self, size, share=1.0):
        """Evict unneeded contents until `size` bytes fit; return whether they do."""
        most = self.host.capacity * share - size
        if self.used() > most:
            for digest in sorted(
                self.host.files - self.node.needed_contents(self.host.files)
            ):
                if self.used() > most:
                    self.host.files.remove(digest)
                    self.tell(self.node.local_contents.on_dropped, digest)
        return self.used() <= most

    def _receive(self, digest, source, then, is_direct=False):
        def on_end(has_arrived):
            if has_arrived:
                self.store(digest, self.world.sizes[digest])
            then(has_arrived)

        self.world.network.start(digest, source, self, on_end, is_direct)

    def do_fetch(self, effect):
        def on_end(has_arrived):
            if not has_arrived:
                self.tell(self.node.local_contents.on_fetch_failed, effect.digest)

        self.world.judge.on_fetch(self, effect)
        sources = [
            p for p in self.world.processes() if p.node.me.node_id == effect.source
        ]
        share = SPARE_SHARE if effect.is_spare else 1.0
        under_way = self.world.network.flows.get((self, effect.digest))
        if under_way is not None:
            first = under_way.then
            under_way.then = lambda has_arrived: (
                first(has_arrived),
                on_end(has_arrived),
            )
        elif sources and self.make_room(effect.size, share):
            self._receive(effect.digest, sources[0], on_end, effect.is_direct)
        else:
            self.world.after(SETUP_S, on_end, False)

    def do_abandon(self, effect):
        flow = self.world.network.flows.pop((self, effect.digest), None)
        if flow is not None:
            self.world.after(0, self.take, flow.then, False)
        if effect.is_stray:
            self.host.files.discard(effect.digest)

    def do_want(self, effect):
        if effect.is_file:  # Outputs are pushed here, never fetched.
            self.world.after(0.1, self._find, effect.digest, 1e9, bool)

    def _find(self, digest, tries, then):
        """Get a content from any node that has it; `then` gets whether that worked."""

        def again(has_arrived=False):
            if has_arrived or tries <= 1:
                then(has_arrived)
            else:
                self.world.after(0.5, self.take, self._find, digest, tries - 1, then)

        world, size = self.world, self.world.sizes[digest]
        holders = [p for p in world.processes() if digest in p.host.files]
        holders = [p for p in holders if world.connects(p.place(), self.place())]
        holders = [p for p in holders if not p.is_paused]
        if not self.is_alive() or digest in self.host.files:
            then(self.is_alive())
        elif (self, digest) in world.network.flows:
            world.after(0.1, self.take, self._find, digest, tries, then)
        elif not holders:
            again()
        elif size <= SMALL_BYTES:
            self.store(digest, size)
            then(True)
        else:
            self._receive(digest, holders[0], again)

    def do_bring(self, effect):
        def on_end(has_arrived):
            outcome = Delivery.DELIVERED if has_arrived else Delivery.LOST
            self.tell(self.node.on_delivery, effect.record.key, effect.run, outcome)

        (file,) = effect.record.runs[effect.run].detail["large"]
        self._find(file.digest, BRING_TRIES, on_end)
