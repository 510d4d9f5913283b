"""What the rest of the code may ask about a node, derived from its offer. Pure (D6).

Two kinds of nodes differ from an ordinary one. A *borrowed* node runs in a Slurm
allocation, on a machine that other people administer. A *diskless* node has booted from
a stick, and stores everything in memory. Other modules do not ask for these kinds, but
for a property below, so a further kind of node needs a change only here.
"""

from __future__ import annotations

from typing import Iterable, Mapping, Sequence, cast

from records.lease import BORROWED, JOB_TAG

AnyOffer = Mapping[str, object]  # an Offer of cluster/frames.py


def stays_s(offer: AnyOffer) -> int:
    """Return the seconds until it must leave, or 0 if it has no such limit."""
    return cast(int, offer["lease"])


def is_permanent(offer: AnyOffer) -> bool:
    """Return whether a job can count on it, as on one of the user's own machines."""
    return not offer["lease"]


def is_trusted(offer: AnyOffer) -> bool:
    """Return whether it may see the caller's files and variables, and dial any node.

    Any other node gets only what was sent with a task.
    """
    return not offer["lease"]


def has_durable_storage(offer: AnyOffer) -> bool:
    """Return whether what it stores outlasts a power cut. An unknown node's does."""
    return not offer.get("diskless")


def is_expected_back(offer: AnyOffer) -> bool:
    """Return whether it counts as lost once it has ended, rather than as gone."""
    return is_permanent(offer) and has_durable_storage(offer)


def is_managed(tags: Sequence[str]) -> bool:
    """Return whether the user configures, updates and keeps awake a node.

    This goes by its tags, which every release shows in `leoronic nodes`.
    """
    return not (BORROWED in tags and any(tag.startswith(JOB_TAG) for tag in tags))


def selects_untrusted(tags: Iterable[str]) -> bool:
    """Return whether a task that asks for these tags asks for an untrusted node."""
    return any(tag == BORROWED or tag.startswith(JOB_TAG) for tag in tags)
