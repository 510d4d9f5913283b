"""Connects the commands that print outputs with the store and with other nodes.

The stream services are:

    piece    digest, offset: a piece of a large output and its `size`, or `is_missing`
    unread   (comrades) the `keys` of the tasks that commands here have yet to print
    ended    (comrades) keys: those `keys` whose tasks have ended, as far as it knows
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from net import Fields
from node.contents.hashing import DIGEST
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.store import Store
from node.transfer.serving import piece_of

if TYPE_CHECKING:
    from cluster.core import Core


def serve_pieces(streams: Streams, store: Store) -> None:
    """Register any node's part. A reader with little disk space stores no copy."""

    async def piece(stream: Stream, digest: str, offset: int) -> Fields:
        if not DIGEST.fullmatch(digest):
            raise ValueError("that is not a digest")
        try:
            answer = await piece_of(store.contents.path(digest), offset, store.disk)
        except FileNotFoundError:
            return {"is_missing": True}
        if answer["body"] and offset + len(answer["body"]) == answer["size"]:
            store.contents.use.on_served([digest])
        return answer

    streams.handlers[Service.PIECE] = piece


def serve_readers(streams: Streams, store: Store, core: Core) -> None:
    """Register a comrade's part, and have its store keep what is unread."""

    async def unread(stream: Stream) -> Fields:
        return {"keys": list(core.readers.tasks())}

    async def ended(stream: Stream, keys: list[str]) -> Fields:
        return {"keys": [key for key in keys if key in core.queue.records.packed]}

    streams.handlers[Service.UNREAD] = unread
    streams.handlers[Service.ENDED] = ended
    store.keep_unread(core.readers.digests, core.readers.need_a_worker)
