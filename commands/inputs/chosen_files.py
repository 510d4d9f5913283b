"""The caller's end of the generator in choosing.py: receiving the chosen files."""

from __future__ import annotations

from contextlib import closing
from typing import Iterable

from commands.inputs import choosing
from commands.inputs.input_request import (
    ChosenInputs,
    InputRequest,
    parse_inputs,
    parse_reply,
)
from commands.port import remote_work
from commands.port.call import Call
from commands.software.survey import Survey, parse_survey
from records.needs import File


class InputReading:
    """Choosing and storing input files on a node ('' is this one), in batches."""

    reply: ChosenInputs  # of the portion for which `begin` has last returned

    def __init__(
        self,
        call: Call,
        node: str,
        request: InputRequest,
        choose: remote_work.RemoteGenerator = choosing.choose_in_batches,
    ) -> None:
        self.copies_here = True  # Otherwise the files stay on that node.
        self._call = call
        self._node = node
        self._replies = remote_work.Replies(call, node, choose, request)

    async def survey(self) -> Survey:
        """Wait for the look at the caller's software, if the request has a shell."""
        times = self._call.control.listed_ns.setdefault(self._call, [])
        times.append(0)
        try:
            survey = parse_survey(await self._replies.next())
        finally:
            times.remove(0)
        if survey.submitter.listed_us:
            times.append(survey.submitter.listed_us * 1000)
        await self._fetch(survey.files)
        return survey

    async def begin(self) -> None:
        """Wait for a portion's choice of files, and until its first batch is here."""
        answer = await self._replies.next()
        self.reply = await self._call.in_thread(parse_reply, answer)
        await self._fetch(file for each in self.reply.inputs for file in each.files)

    async def advance(self) -> None:
        """Wait until more inputs are on this node, and append them to the reply's."""
        batch = parse_inputs(await self._replies.next())
        missing = len(self.reply.parts) - len(self.reply.inputs)
        # A ghost's take time to come.
        while self._replies.has_next and len(batch) < missing and not self._node:
            batch += parse_inputs(await self._replies.next())
        await self._fetch(file for each in batch for file in each.files)
        self.reply.inputs.extend(batch)

    async def _fetch(self, files: Iterable[File]) -> None:
        if self.copies_here:
            await remote_work.fetch(self._call, self._node, files)

    def close(self) -> None:
        """Stop reading."""
        self._replies.close()


async def choose_inputs(
    call: Call, node: str, request: InputRequest
) -> tuple[ChosenInputs, Survey | None]:
    """Choose and store all input files on a node ('' is this one), and fetch them."""
    with closing(InputReading(call, node, request)) as reading:
        survey = None if request.shell is None else await reading.survey()
        await reading.begin()
        return reading.reply, survey
