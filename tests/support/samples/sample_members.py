"""Sample processes, offers and membership facts."""

from cluster.frames import Processor, first_facts

A, B, C, D = (letter * 16 for letter in "abcd")
GHOST, F = "e" * 16, "f" * 16
OFFER = dict(
    name="old9", address="10.0.0.9", cores=2, memory=1 << 30, tags=[], holds=[]
)
OFFER.update(free_memory=None, free_disk=1 << 30, draining=False, stuck="", whole=False)
OFFER.update(packs={}, traces=[])
OFFER.update(awaits=[], paused="", lease=0, version="1.2")
OFFER.update(reserve=0, free_state=1 << 40, disk_faults=[])
OFFER.update(attended=[], growing=[])
OFFER.update(waits={}, resting=[], securing=False, round_trip=0.0, rates={})
OFFER.update(diskless=False, behind_nat=False)
OFFER.update(processor=Processor())
OFFER.update(meets={}, lasting_id="", architecture="x86_64", system="")
OFFER.update(viewless="it has no views", site="", user="user", resources={})
OFFER.update(fetching=[], fetched=0)


def process(node, n=1):
    """Return the writer of a node's nth process."""
    return (node[0] + str(n)) * 8


def facts(node, **more):
    """Return the facts that a comrade gossips about itself."""
    return {**first_facts(OFFER, node, process(node), 1), **more}
