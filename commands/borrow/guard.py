"""What may pass between a pilot and the comrade. This module does no I/O.

A pilot runs on a machine that other people administer. Its credential lets it receive
tasks, read their inputs and report how its own runs ended, and nothing else. The
caller's variables are not among those inputs. Both directions are allow lists, so a new
kind of frame is blocked until it is added here, and a new stream service until its
entry in node/links/services.py allows it. In particular, a new cookie never reaches a
pilot.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Callable, Pattern

from cluster.frames import (
    Offer,
    parse_ghost_offer,
    parse_news,
    parse_order,
    parse_records,
)
from conditions import Condition, ConditionKind, valid_among
from net import Fields
from node.contents.manifest import NOT_INLINE, NUMBER_MAX
from node.links.services import PilotAccess, Service, with_access
from node.transfer.blocks import NO_BASE, BlockReader
from records.compat import NamedTuple
from records.encoding import decode, text_of
from records.lease import BORROWED, JOB_TAG, session_of
from records.record import SMALL_BYTES
from records.submitter import VARIABLES_NAME

RECORDS_MAX = 5000  # remembered for each pilot; a ghost keeps fewer
# How the answer to `chain` names a manifest, and how a manifest names a large file.
# Other digests in either, such as those of an earlier task's inputs, give no right.
MANIFEST = re.compile(rb'"([0-9a-f]{64})"')
LARGE_FILE = re.compile(rb',%d,"([0-9a-f]{64})"' % NOT_INLINE)
# Any other word could be a tag of the user's.
ARCHITECTURE = re.compile(r"x86_64|i[3-6]86|aarch64|armv\dl|ppc64(le)?|riscv64|s390x")
NO_DIGEST = "0" * 64
OVERLAP_BYTES = 80  # more than either, which may be split between two frames
NOT_ALLOWED = "a borrowed node may not do that"
NOT_AVAILABLE = "a borrowed node does not take part in that"

UNCHECKED_FROM_PILOT = {"GOT", "HEARTBEAT", "HOLDS", "MARK", "MORE", "OUTPUT"}
UNCHECKED_FROM_HOME = {"GOT", "HEARTBEAT", "MARKED", "MORE", "RELEASE"}
SERVED_BY_PILOT = with_access(PilotAccess.SERVES)
OPENED_BY_PILOT = with_access(PilotAccess.OPENS)


class Verdict(NamedTuple):
    """What to do with a frame."""

    forward: Fields | None = None  # pass these fields on
    refusal: Fields | None = None  # answer the sender with this END


class Guard:
    """The rights of one pilot. A malformed frame raises ValueError or LookupError.

    `is_taken` says whether a lower-case word is the name or a tag of a node at home.
    """

    def __init__(self, writer: str, is_taken: Callable[[str], bool]) -> None:
        self.job = ""  # as the pilot says
        self.has_worked = False
        self._writer = writer
        self._is_taken = is_taken
        self._term = 0  # the highest that the comrade has mentioned
        self._records: dict[str, str] = {}  # as the comrade sent them, by key
        self._readable: set[str] = set()  # digests
        # A chain's answer names manifests, and those name large files. The streams that
        # carry either, by number: what to look for, and the last bytes so far.
        self._listings: dict[int, tuple[Pattern[bytes], bytes]] = {}
        self._readers: dict[int, BlockReader] = {}  # for those that travel as blocks
        self._manifests: set[str] = set()
        self._produced: set[str] = set()  # the large contents that it has reported

    def from_home(self, kind: str, fields: Fields) -> Verdict:
        """Judge a frame from the comrade, and learn from it what the pilot may do."""
        if kind == "RECORDS":
            texts = list(map(self._learn_record, parse_records(fields)))
            return Verdict({**fields, "r": texts})
        if kind == "FETCH":
            self._readable.add(parse_order(fields).digest)
        elif kind == "NEWS":
            self._term = max(self._term, parse_news(fields)["term"])
            return Verdict({**fields, "addresses": []})  # They are not its to dial.
        elif kind in ("DATA", "END"):
            self._learn_listing(kind, fields)
        elif kind == "OPEN":
            if fields["verb"] not in SERVED_BY_PILOT:
                return _refuse(fields, NOT_AVAILABLE)
            if not self._may_use_base(fields["args"]):
                return _refuse(fields, NO_BASE)
        elif kind not in UNCHECKED_FROM_HOME:
            return Verdict()
        return Verdict(fields)

    def from_pilot(self, kind: str, fields: Fields) -> Verdict:
        """Judge a frame from the pilot."""
        if "by" in fields and fields["by"] != self._writer:
            raise ValueError("it claims to be another node")
        if kind == "RECORDS":
            own = filter(None, map(self._own_part, parse_records(fields)))
            return Verdict({"n": fields["n"], "r": list(own)})
        if kind == "OFFER":
            return Verdict(self._restricted_offer(fields))
        if kind == "OPEN":
            if not self._may_use_base(fields["args"]):
                return _refuse(fields, NO_BASE)
            is_allowed = self._may_open(fields["n"], fields["verb"], fields["args"])
            if fields["verb"] == Service.CHAIN:  # Its rights come from the full answer.
                fields = {**fields, "args": {**fields["args"], "known": []}}
            elif fields["verb"] == Service.SURPLUS:  # It learns nothing of other tasks.
                asked = set(fields["args"]["digests"])
                known = asked & self._readable | asked & self._produced
                fields = {**fields, "args": {"digests": sorted(known)}}
            return Verdict(fields) if is_allowed else _refuse(fields, NOT_ALLOWED)
        if kind in ("DATA", "END"):  # It sends data only in answer to a request.
            return Verdict(fields if fields["n"] < 0 or not fields["body"] else None)
        return Verdict(fields if kind in UNCHECKED_FROM_PILOT else None)

    def _learn_record(self, text: str) -> str:
        """Remember a task, and return it as the pilot may see it."""
        record = decode(text)
        self._records.pop(record.key, None)
        self._records[record.key] = text
        if len(self._records) > RECORDS_MAX:
            del self._records[next(iter(self._records))]
        self.has_worked = True
        for file in record.needs.stored_files:
            if file.name == VARIABLES_NAME:  # A digest is enough to get at a content.
                text = text.replace(file.digest, NO_DIGEST)
            else:
                self._readable.add(file.digest)
        return text

    def _learn_listing(self, kind: str, fields: Fields) -> None:
        number = -fields["n"]
        if number not in self._listings:
            return
        pattern, text = self._listings.pop(number)
        reader = self._readers.pop(number, None)
        if reader is None:
            text += fields["body"]
        else:
            with suppress(OSError):  # The pilot cannot read it either.
                text += b"".join(b.expanded() for b in reader.feed(fields["body"]))
        digests = {digest.decode() for digest in pattern.findall(text)}
        self._readable |= digests
        if pattern is MANIFEST:
            self._manifests |= digests
        if kind == "DATA":
            self._listings[number] = pattern, text[-OVERLAP_BYTES:]
            if reader is not None:
                self._readers[number] = reader

    def _own_part(self, text: str) -> str:
        """Return the comrade's copy of a task with the pilot's own runs updated."""
        claimed = decode(text)
        if claimed.key not in self._records:
            return ""
        record = decode(self._records[claimed.key])
        runs = dict(record.runs)
        for key, run in claimed.runs.items():
            if key in runs and runs[key].worker == run.worker == self._writer:
                runs[key] = run._replace(detail={**run.detail, "borrowed": True})
                self._produced.update(d for n, d in run.outputs if n > SMALL_BYTES)
        record.runs = runs
        return text_of(record)

    def _restricted_offer(self, fields: Fields) -> Fields:
        """Keep the pilot a borrowed node that says nothing about other nodes."""
        frame = parse_ghost_offer(fields)
        offer = frame["offer"]
        jobs = [tag for tag in offer["tags"] if re.fullmatch(JOB_TAG + r"\d+", tag)]
        self.job = self.job or "".join(jobs[:1])[len(JOB_TAG) :]
        offer["tags"] = [BORROWED, *jobs[:1]]
        if ARCHITECTURE.fullmatch(offer["architecture"]):
            offer["tags"].append(offer["architecture"])
        offer["name"] = self._own_name(offer["name"])
        offer["lasting_id"] = session_of(self._writer)  # It is nobody's last resort.
        offer["resources"], offer["packs"], offer["traces"] = {}, {}, []
        offer["attended"] = offer["growing"] = []
        offer["securing"] = offer["diskless"] = offer["behind_nat"] = False
        offer["processor"] = offer["processor"]._replace(model="")
        claimed = valid_among(offer["holds"])
        offer["holds"] = [each for each in claimed if _may_hold(each, offer)]
        offer["lease"], offer["whole"] = max(offer["lease"], 1), False
        return {**frame, "former": [], "term": min(frame["term"], self._term)}

    def _own_name(self, claimed: str) -> str:
        """Return a name that does not attract the tasks that are meant for others."""
        is_usual = re.fullmatch(r"[\w-]+-" + self.job, claimed)
        if is_usual and not self._is_taken(claimed.lower()):
            return claimed
        return "pilot-" + self._writer

    def _may_use_base(self, args: Fields) -> bool:
        """Differences, in either direction, would reveal what their base contains."""
        if "base" not in args or not args["base"]:
            return True
        return args["base"] in self._readable and args["digest"] not in self._manifests

    def _may_open(self, number: int, service: str, args: Fields) -> bool:
        """Allow a service only for the pilot's own tasks and their inputs."""
        if service not in OPENED_BY_PILOT:
            return False
        if service == Service.CHAIN:
            if args["key"] not in self._records:
                return False
            self._listings[number] = MANIFEST, b""
        elif service in (Service.CONTENT, Service.SMALL):
            is_small = service == Service.SMALL
            digests = set(args["digests"]) if is_small else {args["digest"]}
            if digests & self._manifests:
                self._listings[number] = LARGE_FILE, b""
                if args.get("is_packed"):
                    self._readers[number] = BlockReader(NUMBER_MAX)
            return digests <= self._readable
        return True


def _may_hold(condition: Condition, offer: Offer) -> bool:
    """Keep a pilot from claiming the tasks that are meant for nodes with other tags."""
    kind = condition.kind
    argument = condition.argument
    if kind is ConditionKind.TAG:
        return argument in offer["tags"]
    if kind in (ConditionKind.IS, ConditionKind.ON):
        return argument in offer["tags"] or argument.lower() == offer["name"].lower()
    return True


def _refuse(request: Fields, why: str) -> Verdict:
    ends = {"to": request["by"], "by": request["to"], "n": -request["n"]}
    return Verdict(refusal={**ends, "at": 0, "error": why, "body": b""})
