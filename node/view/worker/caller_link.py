"""A worker's requests to the machine that added a job; file_service.py answers them."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from itertools import accumulate
from typing import Awaitable, Callable

from leoronic.shared.tree import as_task_sees, view_root
from node.futures import LoopFuture, spawn
from node.links.services import Service
from node.links.streams import Streams
from node.loop import Loop
from node.view import entries, places
from node.view.caller.file_service import CHUNKS_MAX, SEVERAL_MAX
from node.view.directory_index import DirectoryIndex
from node.view.entries import AWAY
from node.view.view_frames import Head, split_message, take_messages
from records.checks import sequence, string
from records.compat import NamedTuple
from records.keys import LASTING
from records.needs import File
from records.noted_disks import Disks

SILENCE_S = 20.0  # A broken link is noticed much sooner.
STORING_S = 3600.0  # The caller is silent while it stores whole files.
PEER_S = 10.0
NO_ANSWER: Head = {"denied": AWAY, "path": ""}


class JobClaim(NamedTuple):
    """The fields by which every request to the caller identifies its job."""

    index_file: File
    job: str
    since_ns: int
    is_outer: bool = False  # It is about what the job has inherited; see NestedLink.
    disks: Disks = ()
    nearby: str = ""  # the digest of `Needs.nearby`
    basis: str = ""  # see Ticket


class CallerLink:
    """Sends one job's requests to its caller.

    `at_home` answers them if this node is the caller. Once one has failed, they go to
    the caller's `lasting_id`, since a ghost comes back with another id.
    """

    def __init__(
        self,
        loop: Loop,
        streams: Streams,
        claim: JobClaim,
        lasting_id: str,
        at_home: Callable[[bytes], Awaitable[bytes]] | None,
    ) -> None:
        self.node = ""  # the caller's id, as the latest grant has it
        self._lasting_id = lasting_id
        self._has_failed = False
        self._loop = loop
        self._streams = streams
        self._at_home = at_home
        self._gathered: list[tuple[Head, LoopFuture[tuple[Head, bytes]]]] = []
        self._referred: dict[str, tuple[list[str], LoopFuture[list[bytes]]]] = {}
        self.is_here = at_home is not None
        self._about = {
            "index": (claim.index_file.size, claim.index_file.digest),
            "job": claim.job,
            "since": claim.since_ns,
            "outer": claim.is_outer,
            "disks": claim.disks,
            "nearby": claim.nearby,
            "basis": claim.basis,
        }

    async def ask(self, request: Head) -> tuple[Head, bytes]:
        """Return the answer to a request; NO_ANSWER if there is none."""
        try:
            ask = self._gather if request.get("is_small") else self._ask
            head, body = await ask({**request, "may_refer": True})
            if head.get("referred"):
                return await self._follow(request, head, body)
            return head, body
        except (KeyError, OSError, ValueError):
            return NO_ANSWER, b""

    async def _gather(self, request: Head) -> tuple[Head, bytes]:
        """Send the small requests of one turn as one, to save streams and threads."""
        answer: LoopFuture[tuple[Head, bytes]] = LoopFuture()
        if not len(self._gathered) % SEVERAL_MAX:
            self._loop.call_soon(lambda: spawn(self._ask_several()))
        self._gathered.append((request, answer))
        return await answer

    async def _ask_several(self) -> None:
        batch = self._gathered[:SEVERAL_MAX]
        del self._gathered[:SEVERAL_MAX]
        try:
            requests = [request for request, _ in batch]
            _, body = await self._ask({"ask": "several", "requests": requests})
            answers = list(take_messages(bytearray(body)))
        except (KeyError, OSError, ValueError):
            answers = []
        for _, future in batch:
            future.resolve(answers.pop(0) if answers else (NO_ANSWER, b""))

    async def _ask(self, request: Head) -> tuple[Head, bytes]:
        data = json.dumps({**self._about, **request}).encode("ascii")
        if self._at_home is not None:
            return split_message(await self._at_home(data))
        wait_s = STORING_S if request["ask"] == "take" else SILENCE_S
        node = LASTING + self._lasting_id if self._has_failed else self.node
        with closing(self._streams.open(node, Service.VIEW, wait_s)) as stream:
            stream.end(data)
            try:
                return split_message(await stream.read_all())
            except OSError:
                self._has_failed = True
                raise

    async def _follow(
        self, request: Head, head: Head, body: bytes
    ) -> tuple[Head, bytes]:
        """Get chunks from the workers that have them, or else from the caller."""
        key = entries.version_key(
            string(request["path"]), entries.parse_row(request["row"])
        )
        by_node: dict[str, list[int]] = {}
        for number, node in map(sequence, sequence(head["referred"])):
            by_node.setdefault(string(node), []).append(entries.whole(number))
        sizes = list(sequence(head["sizes"]))
        lacking: list[tuple[int, str]] = []
        for node, numbers in by_node.items():
            found = await self._from_peer(node, [f"{key}.{n}" for n in numbers])
            sizes += ((n, len(data)) for n, data in zip(numbers, found) if data)
            lacking += ((n, "") for n, data in zip(numbers, found) if not data)
            body += b"".join(found)
        if lacking:
            head, data = await self._ask(
                {**request, "chunks": lacking, "may_refer": False}
            )
            if "denied" in head:
                return head, b""
            sizes = [*sizes, *sequence(head["sizes"])]
            body = body + data
        return {"sizes": sizes}, body

    async def _from_peer(self, node: str, names: list[str]) -> list[bytes]:
        """Return chunks, or b'' for each. Those of one turn share a stream."""
        batch, answer = self._referred.get(node) or ([], LoopFuture())
        if not batch or len(batch) + len(names) > CHUNKS_MAX:
            batch, answer = self._referred[node] = [], LoopFuture()
            self._loop.call_soon(lambda: spawn(self._ask_peer(node, batch, answer)))
        start = len(batch)
        batch += names
        return (await answer)[start:][: len(names)]

    async def _ask_peer(
        self, node: str, names: list[str], answer: LoopFuture[list[bytes]]
    ) -> None:
        self._referred.pop(node, None)
        chunks = []
        with suppress(KeyError, OSError, ValueError):
            streams = await self._streams.shortest_to(node)
            stream = streams.open(node, Service.CHUNKS, PEER_S, names=names)
            head, body = split_message(await stream.read_all())
            ends = [0, *accumulate(map(entries.whole, sequence(head["sizes"])))]
            chunks = [body[start:end] for start, end in zip(ends, ends[1:])]
        answer.resolve(chunks + [b""] * len(names))


class NestedLink:
    """The requests of a job that was added inside a view.

    The `parent`'s node has the job's directory and its own, with all that it has
    written there. The `first` caller has the rest, even after the parent has ended.
    """

    def __init__(
        self, parent: CallerLink, first: CallerLink, index: DirectoryIndex
    ) -> None:
        assert index.outer is not None
        self._parent = parent
        self._first = first
        self._root = view_root(index.scope.directory)
        self._folders = as_task_sees(index.scope.directory), index.outer.directory

    async def ask(self, request: Head) -> tuple[Head, bytes]:
        """Like CallerLink.ask."""
        if request["ask"] in (
            "confirm",
            "note",
        ):  # Neither of the two can vouch for all of it.
            return {}, b""
        if "path" in request:
            path = string(request["path"])
            if not places.is_within_any(path, self._folders):
                return await self._first.ask(request)
            request = {**request, "path": self._root + path.rstrip("/")}
        head, body = await self._parent.ask(request)
        if head.get("path"):
            head = {**head, "path": as_task_sees(string(head["path"]))}
        return head, body
