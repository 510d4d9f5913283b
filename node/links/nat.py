"""Whether a comrade is behind NAT, as in WSL2 or a virtual machine.

It asks each comrade that it has dialled from which address the link comes. It is behind
NAT if no peer sees it at its own. The others then leave the dialling to it.
"""

from __future__ import annotations

from typing import Callable, Mapping

import net
from node.links.services import Service
from node.links.streams import Stream, Streams

ANSWER_S = 60.0  # A peer that is merging a long queue answers late.


class NatDetector:
    """Asks and answers. `on_verdict` gets whether this comrade is behind NAT."""

    def __init__(
        self,
        streams: Streams,
        links: Mapping[str, net.Link],
        on_verdict: Callable[[bool], object],
    ) -> None:
        self._streams = streams
        self._links = links
        self._on_verdict = on_verdict
        self._is_translated: dict[str, bool] = {}  # by the name of a dialled link
        streams.handlers[Service.ORIGIN] = self._tell_origin

    async def examine(self, link: net.Link) -> None:
        """Find out whether a link that this end has dialled passes through NAT."""
        answer = await self._streams.ask(link.node, Service.ORIGIN, ANSWER_S)
        if answer and link.ended is None:
            self._is_translated[link.name] = answer["address"] != link.here
            self.judge()

    def judge(self) -> None:
        """Give a verdict on the present links. Without any, the last one stands."""
        known = self._is_translated
        self._is_translated = {
            link.name: known.get(link.name, False)
            for link in self._links.values()
            if link.name in known or not link.is_dialled
        }
        if self._is_translated:
            self._on_verdict(all(self._is_translated.values()))

    async def _tell_origin(self, stream: Stream) -> net.Fields:
        return {"address": self._links[stream.to].address}
