"""This node's working directory, as other nodes collect it and send files to it.

Most nodes never need the tar modules, so the threads that use them import them.
"""

from __future__ import annotations

import json
import os
from contextlib import closing
from typing import TYPE_CHECKING

from net import Fields
from node.contents.filesystem import PART_PREFIX
from node.contents.protected import Protected
from node.futures import NEVER
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop
from records.compat import NamedTuple

if TYPE_CHECKING:
    from node.delivery.tar_reader import Unpacker

SILENCE_S = 60.0  # a node, or its disk, that sends nothing for this long hangs


class Receipt(NamedTuple):
    """What a node did with a file that was sent to it."""

    problems: list[str]
    backups: list[str]


class WorkingDirectory:
    """Serves the working `directory`, and asks other nodes for theirs."""

    def __init__(
        self, loop: Loop, streams: Streams, directory: str, protected: Protected
    ) -> None:
        self._loop = loop
        self._streams = streams
        self._directory = directory
        self._protected = protected
        loop.in_thread(self._clean)
        streams.handlers[Service.COLLECT] = self._serve_directory
        streams.handlers[Service.RECEIVE] = self._receive

    async def collect(self, node: str, into: str) -> Unpacker:
        """Copy what is new in a node's working directory. Raises OSError."""

        def begin() -> Unpacker:
            from node.delivery.tar_reader import Unpacker
            from node.delivery.tar_writer import COLLECTED

            return Unpacker(into, COLLECTED, self._protected)

        copy = await self._loop.in_thread(begin)
        known = await self._loop.in_thread(copy.known)
        with closing(self._streams.open(node, Service.COLLECT, SILENCE_S)) as stream:
            stream.end(known)
            await self._loop.in_thread(copy.take, stream.pieces())
        return copy

    async def send(self, node: str, path: str) -> Receipt:
        """Put a file into a node's working directory. Raises OSError."""

        def pack() -> None:
            from node.delivery.tar_writer import pack_file

            stream.send(pack_file(path, os.path.basename(path)))

        with closing(self._streams.open(node, Service.RECEIVE, NEVER)) as stream:
            await self._loop.in_thread(pack)
            answer = json.loads(await stream.read_all())
        return Receipt(answer["problems"], answer["backups"])

    def _clean(self) -> None:
        """Remove the files that were being received when this node was killed."""
        for name in os.listdir(self._directory):
            # A result's temporary files have a number after the random part.
            if name.startswith(PART_PREFIX) and "_" not in name[len(PART_PREFIX) :]:
                os.unlink(os.path.join(self._directory, name))

    async def _serve_directory(self, stream: Stream) -> None:
        def pack() -> None:
            from node.delivery.tar_writer import pack_directory

            stream.send(pack_directory(self._directory, known, self._protected))

        known = json.loads(await stream.read_all())
        await self._loop.in_thread(pack)

    async def _receive(self, stream: Stream) -> Fields:
        def receive() -> Fields:
            from node.delivery.tar_reader import SENT, Unpacker

            unpacker = Unpacker(self._directory, SENT, self._protected)
            unpacker.take(stream.pieces())
            return {"problems": unpacker.missing, "backups": unpacker.backups}

        return await self._loop.in_thread(receive)
