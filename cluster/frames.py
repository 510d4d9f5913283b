"""The frames that cores exchange: their fields, and a parser for each. Pure (D6).

A frame is parsed once, by the handler that receives it. A parser raises ValueError, and
that ends the link (D9). links.md lists who sends what to whom; node/wire.py
encodes and authenticates frames.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Iterable, Mapping, Sequence, TypeVar

from conditions import Condition, valid_among
from records.checks import (
    DIGEST,
    NUMBER,
    Parser,
    T,
    canonical,
    field,
    flag,
    many,
    mapping,
    number_to,
    real,
    sequence,
    string,
    text_to,
)
from records.compat import NamedTuple, TypedDict
from records.ended import MadeTrace
from records.estimates import BASES_MAX, Estimate, Estimates
from records.features import parse_features
from records.needs import RESOURCES_MAX, parse_path, parse_resource
from records.noted_disks import NotedDisk, parse_disk, parse_fault
from records.record import Content

Fields = Mapping[str, object]  # a frame as it was decoded from JSON

MEMBERS_MAX = 1000  # nodes known at once
COUNTS_MAX = 200  # start times that a comrade reports: the soonest ones
TERM_MAX = 1 << 50  # far more than elections can reach
HOPS_MAX = 8  # an order is dropped after this many, in case routes form a loop
TEXTS_BYTES_MAX = 200 << 10  # of a node's tags, and of the conditions that hold there
CLIPPED_BYTES_MAX = 190 << 10  # of those that a node sends; peers accept a little more

_word = text_to(1000)

Text = TypeVar("Text", bound=str)


def clipped(texts: Iterable[Text]) -> list[Text]:
    """Return the first texts, in sorted order, that fit into a frame.

    A condition that is left out counts as false until earlier ones are not needed.
    """
    kept = []
    size = 0
    for text in sorted(texts):
        size += len(canonical(text)) + 1
        if size >= CLIPPED_BYTES_MAX:
            break
        kept.append(text)
    return kept


def _list_of(parse_item: Parser[T]) -> Parser[list[T]]:
    """Make a parser for a list that only the size of a frame limits."""
    return lambda value: [parse_item(item) for item in sequence(value)]


def _dict_of(parse_value: Parser[T]) -> Parser[dict[str, T]]:
    return lambda value: {k: parse_value(v) for k, v in mapping(value).items()}


def _ids(value: object) -> list[str]:
    return list(many(_word, MEMBERS_MAX)(value))


def _texts(value: object) -> list[str]:
    texts = _list_of(text_to(TEXTS_BYTES_MAX))(value)
    if len(canonical(texts)) > TEXTS_BYTES_MAX:
        raise ValueError("too long")
    return texts


def _resources(value: object) -> dict[str, int]:
    return dict(many(parse_resource, RESOURCES_MAX)(list(mapping(value).items())))


def _content(value: object) -> Content:
    size, digest = sequence(value)
    return Content(NUMBER(size), DIGEST(digest))


def _optional_number(value: object) -> int | None:
    return None if value is None else NUMBER(value)


# --- nodes ----------------------------------------------------------------------------


class Ballot(NamedTuple):
    """A claim to lead. The highest term wins, then the lowest node id."""

    term: int
    leader: str  # its node id
    writer: str


NO_BALLOT = Ballot(0, "", "")


def _ballot(value: object) -> Ballot:
    term, leader, writer = sequence(value)
    return Ballot(number_to(TERM_MAX)(term), _word(leader), _word(writer))


def _made_trace(value: object) -> MadeTrace:
    task, run, base, content = sequence(value)
    earlier = None if base is None else _content(base)
    return MadeTrace(_word(task), _word(run), earlier, _content(content))


class Processor(NamedTuple):
    """What a node has found out about its processor at its start."""

    model: str = ""
    pace: float = 1.0  # the time for some fixed work; about 1 on a recent one
    share: float = 1.0  # of a core for each task, if a quota allows less than a whole
    features: str = ""  # see records/features.py


def _processor(value: object) -> Processor:
    model, pace, share, features = sequence(value)
    return Processor(
        pace=_measure(pace),
        share=_measure(share),
        model=_word(model),
        features=parse_features(features),
    )


def _measure(value: object) -> float:
    """Parse a figure by which estimates may be divided."""
    return min(max(real(value), 1e-3), 1e12)


class Offer(TypedDict):
    """What a worker offers to tasks. Sizes are in bytes."""

    name: str
    address: str
    behind_nat: bool  # no peer sees this comrade at its address, so none can dial it
    version: str  # of its program
    cores: int
    memory: int
    free_memory: int | None  # None: all that it offers
    free_disk: int
    free_state: int  # the same on the disk of its state, which may be another
    disk_faults: Sequence[tuple[NotedDisk, str]]  # of its disks that tasks have noted
    reserve: int  # the part of `free_disk` that spare copies must leave free
    holds: Sequence[str]  # the conditions that hold there, of those that tasks wait for
    meets: Mapping[str, bool]  # requirements that were looked up there (lookups.py)
    tags: list[str]
    awaits: Sequence[str]  # digests of inputs that are slow to arrive
    draining: bool
    paused: str  # why its machine is not available now, or ''
    lease: int  # of a borrowed node: the seconds until it must leave; otherwise 0
    diskless: bool  # what it stores is lost with the power
    stuck: str  # how one of its disks fails, or ''
    whole: bool  # it offers the whole machine, shared with other nodes at its address
    lasting_id: str  # outlasts a ghost's processes; the pilots of one borrow share one
    architecture: str
    system: str  # its operating system, release and architecture
    viewless: str  # why it cannot mount views, or ''
    site: str  # equal for nodes of one user that see the same files
    user: str  # the account that runs it, and so may call it
    packs: Mapping[str, Sequence[Content]]  # of the latest jobs added there, by label
    traces: Sequence[MadeTrace]  # the latest traces that it has made
    resources: Mapping[str, int]  # counted ones, such as gpu
    fetching: Sequence[str]  # keys of its runs that wait for their callers' files
    fetched: int  # bytes received since it began to fetch files; 0 once that is over
    # Run key -> seconds, for runs that mostly wait for files.
    waits: Mapping[str, float]
    resting: Sequence[str]  # runs of its own tasks that hardly use the processor
    securing: bool  # an add waits there until its inputs have a spare copy
    attended: Sequence[str]  # names of jobs whose users stay; see precautions.py
    growing: Sequence[str]  # names of jobs to which it is still adding tasks
    processor: Processor
    round_trip: float  # in seconds, to its nearest peer
    rates: Mapping[str, float]  # bytes a second that it has sent to some nodes, by id


def parse_offer(value: object) -> Offer:
    """Parse the fields of an Offer, and ignore any others."""
    fields = mapping(value)
    return Offer(
        name=field(fields, "name", _word),
        address=field(fields, "address", _word),
        behind_nat=field(fields, "behind_nat", flag),
        version=field(fields, "version", _word),
        cores=field(fields, "cores", NUMBER),
        memory=field(fields, "memory", NUMBER),
        free_memory=field(fields, "free_memory", _optional_number),
        free_disk=field(fields, "free_disk", NUMBER),
        free_state=field(fields, "free_state", NUMBER),
        disk_faults=field(fields, "disk_faults", _list_of(parse_fault)),
        reserve=field(fields, "reserve", NUMBER),
        holds=field(fields, "holds", _texts),
        meets=field(fields, "meets", _dict_of(flag)),
        tags=field(fields, "tags", _texts),
        awaits=field(fields, "awaits", _ids),
        draining=field(fields, "draining", flag),
        paused=field(fields, "paused", _word),
        lease=field(fields, "lease", NUMBER),
        diskless=field(fields, "diskless", flag),
        stuck=field(fields, "stuck", _word),
        whole=field(fields, "whole", flag),
        lasting_id=field(fields, "lasting_id", _word),
        architecture=field(fields, "architecture", _word),
        system=field(fields, "system", _word),
        viewless=field(fields, "viewless", _word),
        site=field(fields, "site", _word),
        user=field(fields, "user", _word),
        packs=field(fields, "packs", _dict_of(_list_of(_content))),
        traces=field(fields, "traces", _list_of(_made_trace)),
        resources=field(fields, "resources", _resources),
        fetching=field(fields, "fetching", _ids),
        fetched=field(fields, "fetched", NUMBER),
        waits=field(fields, "waits", _dict_of(real)),
        resting=field(fields, "resting", _ids),
        securing=field(fields, "securing", flag),
        attended=field(fields, "attended", _texts),
        growing=field(fields, "growing", _texts),
        processor=field(fields, "processor", _processor),
        round_trip=field(fields, "round_trip", real),
        rates=field(fields, "rates", _dict_of(_measure)),
    )


class StartCount(NamedTuple):
    """How long a start time was still away when it was reported; see countdowns.py."""

    left_s: float
    is_exact: bool


def _count(value: object) -> StartCount:
    left_s, is_exact = sequence(value)
    return StartCount(real(left_s), flag(is_exact))


class Facts(Offer):
    """MEMBER: who a node is, what it offers, whom it hears and whom it follows."""

    id: str  # lasts across restarts; a ghost's is its writer
    writer: str
    starts: int  # of this node; a ghost counts its attachments
    seq: int  # counts changes of these facts
    at: str  # of a ghost: the writer of its clairvoyant, or '' while it has none
    links: Sequence[str]  # ids of the comrades that it hears
    joins: int  # how many links it has made
    ballot: Ballot  # which it has promised to follow
    stopping: bool
    dead: Sequence[str]  # writers of processes that it knows to be dead
    countdowns: Mapping[str, StartCount]  # by StartTime.name


def first_facts(offer: Offer, node_id: str, writer: str, starts: int) -> Facts:
    """Return the facts of a node that has no links, which includes every ghost."""
    return {
        **offer,
        "id": node_id,
        "writer": writer,
        "starts": starts,
        "seq": 0,
        "at": "",
        "links": [],
        "joins": 0,
        "ballot": NO_BALLOT,
        "stopping": False,
        "dead": [],
        "countdowns": {},
    }


def parse_facts(fields: Fields) -> Facts:
    """Parse MEMBER."""
    return {
        **parse_offer(fields),
        "id": field(fields, "id", _word),
        "writer": field(fields, "writer", _word),
        "starts": field(fields, "starts", NUMBER),
        "seq": field(fields, "seq", NUMBER),
        "at": field(fields, "at", _word),
        "links": field(fields, "links", _ids),
        "joins": field(fields, "joins", NUMBER),
        "ballot": field(fields, "ballot", _ballot),
        "stopping": field(fields, "stopping", flag),
        "dead": field(fields, "dead", _ids),
        "countdowns": field(fields, "countdowns", _dict_of(_count)),
    }


# --- ghosts ---------------------------------------------------------------------------


class GhostOffer(TypedDict):
    """OFFER: what a ghost offers. The first one on a link attaches it."""

    offer: Offer
    session: int  # counts its links
    term: int  # the highest that it knows
    former: Sequence[str]  # the writers of its earlier processes


def parse_ghost_offer(fields: Fields) -> GhostOffer:
    """Parse OFFER."""
    return GhostOffer(
        offer=parse_offer(field(fields, "offer", mapping)),
        session=field(fields, "session", NUMBER),
        term=field(fields, "term", NUMBER),
        former=field(fields, "former", _ids),
    )


class News(TypedDict):
    """NEWS: what a ghost needs to know about the cluster."""

    name: str  # of its clairvoyant
    addresses: Sequence[str]  # of all comrades
    term: int
    conditions: Sequence[Condition]  # the `worker:` conditions that tasks wait for
    requirements: Sequence[str]  # of the unfinished tasks
    disks: Sequence[NotedDisk]  # of its own machine, which unfinished tasks have noted
    on: bool  # whether any task waits


def parse_news(fields: Fields) -> News:
    """Parse NEWS."""
    return News(
        name=field(fields, "name", string),
        addresses=field(fields, "addresses", _list_of(string)),
        term=field(fields, "term", NUMBER),
        conditions=valid_among(field(fields, "conditions", _list_of(string))),
        requirements=field(fields, "requirements", _list_of(string)),
        disks=field(fields, "disks", _list_of(parse_disk)),
        on=field(fields, "on", flag),
    )


# --- replication ----------------------------------------------------------------------


def parse_number(fields: Fields) -> int:
    """Parse the number of a frame: GOT has nothing else."""
    return field(fields, "n", NUMBER)


def parse_heartbeat(fields: Fields) -> str:
    """Parse HEARTBEAT: the root hash of the sender's queue, or ''."""
    return field(fields, "root", string)


def parse_records(fields: Fields) -> list[str]:
    """Parse RECORDS: JSON texts, which the queue decodes one by one."""
    return field(fields, "r", _list_of(string))


def parse_purged(fields: Fields) -> dict[str, list[list[int]]]:
    """Parse PURGED: intervals of task numbers by writer."""
    return field(fields, "w", _dict_of(_list_of(_list_of(NUMBER))))


def parse_tree(fields: Fields) -> list[str]:
    """Parse TREE: the hash of each branch."""
    return field(fields, "t", _list_of(string))


def parse_leaves(fields: Fields) -> dict[int, dict[str, str]]:
    """Parse LEAF: the hashes of the leaves of some branches."""
    branches = field(fields, "k", _dict_of(_dict_of(string)))
    return {int(branch): leaves for branch, leaves in branches.items()}


class Mark(NamedTuple):
    """MARK: do you have everything before this frame, and these files, on disk?"""

    n: int  # 0: not a question yet, because more files follow
    files: tuple[str, ...] = ()  # digests


def parse_mark(fields: Fields) -> Mark:
    """Parse MARK."""
    return Mark(parse_number(fields), tuple(field(fields, "files", _list_of(DIGEST))))


def parse_marked(fields: Fields) -> tuple[int, bool, bool]:
    """Parse MARKED: a mark's number, the answer, and if that holds only in memory."""
    in_memory = flag(fields.get("in_memory", False))
    return parse_number(fields), field(fields, "ok", flag), in_memory


# --- large contents -------------------------------------------------------------------


class Presence(IntEnum):
    """Where a content is, with respect to one node."""

    GONE = 0  # it was deleted, or its transfer failed
    COMING = 1
    HERE = 2


class Holding(NamedTuple):
    """A process's newest report about one content."""

    number: int
    presence: Presence
    source: str  # the id of the node that sent or sends it; '' if it originated here
    estimates: Estimates = ()  # by the node on which it originated
    changed: str = ""  # if it is GONE because a user's file has changed: that file


def _holding(value: object) -> Holding:
    number, presence, source, estimates, changed = sequence(value)
    return Holding(
        number=NUMBER(number),
        presence=Presence(NUMBER(presence)),
        source=_word(source),
        estimates=tuple(map(_estimate, sequence(estimates)[: 1 + BASES_MAX])),
        changed=parse_path(changed),
    )


def _estimate(value: object) -> Estimate:
    size, base = sequence(value)
    return Estimate(NUMBER(size), _base(base))


def _base(value: object) -> str:
    return "" if value == "" else DIGEST(value)


def parse_holds(fields: Fields) -> tuple[str, dict[str, Holding]]:
    """Parse HOLDS: a writer, and some of its holdings by digest."""
    holdings = field(fields, "h", _dict_of(_holding))
    return field(fields, "w", _word), {DIGEST(d): one for d, one in holdings.items()}


class Order(NamedTuple):
    """FETCH: the leader tells a node to copy a content, or to stop copying it."""

    to: str  # its writer
    digest: str
    size: int
    source: str  # a node id; '' cancels the copy
    spare: bool  # no run waits for it
    direct: bool = False  # from ghost to ghost, not through their clairvoyants
    hops: int = HOPS_MAX  # how often it may still be passed on
    base: str = ""  # a content that both nodes have, from which it differs little
    stray: bool = False  # A copy that is cancelled goes even if it is complete.


def parse_order(fields: Fields) -> Order:
    """Parse FETCH."""
    return Order(
        to=field(fields, "to", _word),
        digest=field(fields, "digest", DIGEST),
        size=field(fields, "size", NUMBER),
        source=field(fields, "source", _word),
        spare=field(fields, "spare", flag),
        direct=field(fields, "direct", flag),
        hops=field(fields, "hops", number_to(HOPS_MAX)),
        base=field(fields, "base", _base),
        stray=field(fields, "stray", flag),
    )
