"""A worker's requests to the machine that added a job; file_service.py answers them."""

from __future__ import annotations

import json
from contextlib import closing
from typing import Awaitable, Callable

from node.links.services import Service
from node.links.streams import Streams
from node.view import entries
from node.view.entries import AWAY
from node.view.view_frames import Head, split_message
from records.checks import sequence, string
from records.needs import File

SILENCE_S = 20.0  # A broken link is noticed much sooner.
STORING_S = 3600.0  # The caller is silent while it stores whole files.
PEER_S = 10.0
NO_ANSWER: Head = {"denied": AWAY, "path": ""}


class CallerLink:
    """The requests of one job. `at_home` answers them if this node is the caller."""

    def __init__(
        self,
        streams: Streams,
        index: File,
        job: str,
        since_ns: int,
        at_home: Callable[[bytes], Awaitable[bytes]] | None,
    ) -> None:
        self.node = ""  # the caller's id, as the latest grant has it
        self._streams, self._at_home = streams, at_home
        self._about = {
            "index": (index.size, index.digest),
            "job": job,
            "since": since_ns,
        }

    async def ask(self, request: Head) -> tuple[Head, bytes]:
        """Return the answer to a request; NO_ANSWER if there is none."""
        try:
            head, body = await self._ask({**request, "may_refer": True})
            if head.get("referred"):
                return await self._follow(request, head, body)
            return head, body
        except (KeyError, OSError, ValueError):
            return NO_ANSWER, b""

    async def _ask(self, request: Head) -> tuple[Head, bytes]:
        data = json.dumps({**self._about, **request}).encode("ascii")
        if self._at_home is not None:
            return split_message(await self._at_home(data))
        wait_s = STORING_S if request["ask"] == "take" else SILENCE_S
        with closing(self._streams.open(self.node, Service.VIEW, wait_s)) as stream:
            stream.end(data)
            return split_message(await stream.read_all())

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
            found, data = await self._from_peer(node, [f"{key}.{n}" for n in numbers])
            sizes += ((number, size) for number, size in zip(numbers, found) if size)
            lacking += ((n, "") for n, size in zip(numbers, found) if not size)
            body += data
        if lacking:
            head, data = await self._ask(
                {**request, "chunks": lacking, "may_refer": False}
            )
            if "denied" in head:
                return head, b""
            sizes, body = [*sizes, *sequence(head["sizes"])], body + data
        return {"sizes": sizes}, body

    async def _from_peer(self, node: str, names: list[str]) -> tuple[list[int], bytes]:
        try:
            stream = self._streams.open(node, Service.CHUNKS, PEER_S, names=names)
            head, body = split_message(await stream.read_all())
            return list(map(entries.whole, sequence(head["sizes"]))), body
        except (KeyError, OSError, ValueError):
            return [0] * len(names), b""
