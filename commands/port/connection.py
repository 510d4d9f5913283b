"""One client of the control port, from its request to the end of the answer.

control.py describes the protocol. A Connection does no I/O: its owner passes received
bytes to `feed` and sends what collects in `outbox`.
"""

from __future__ import annotations

import hmac
import os
from typing import Awaitable, Callable, Optional

from commands.port.bookmark import VERB, ReattachNeeded
from commands.port.call import Call, CallContext
from commands.port.channel import Channel
from commands.port.errors import CommandError
from node.errors import last_traceback
from node.futures import Activity, spawn

REQUEST_BYTES_MAX = 256 << 20  # a million long values
HEADER_FIELDS = 4  # argc, cwd, columns, caller


class Connection:
    """Reads a request, runs its verb, and ends the answer whatever the verb does."""

    def __init__(
        self, context: CallContext, token: bytes, dispatch: Dispatch, channel: Channel
    ) -> None:
        self.outbox = channel.outbox
        self.inbox = channel.inbox
        self.has_token = False
        self.is_leaving = False  # its ghost is about to restart
        self.call: Call | None = None  # None until the request is complete
        self.header: list[str] = []
        self._context = context
        self._token = token + b"\0"
        self._dispatch = dispatch
        self._channel = channel
        self._received = bytearray()
        self._fields_received = 0
        self._fields_expected: int | None = None
        self._activity: Activity | None = None

    def feed(self, data: bytes) -> None:
        """Take bytes from the client. Raise ValueError if they are no valid request."""
        if self.call is not None:
            self.inbox.put(data)
            return
        self._received += data
        if not self.has_token:
            size = len(self._token)
            if len(self._received) < size:
                return  # Refusing a wrong first byte would reveal the right one.
            if not hmac.compare_digest(bytes(self._received[:size]), self._token):
                raise ValueError("wrong token")
            self.has_token = True
            del self._received[:size]
            data = bytes(self._received)
        if len(self._received) > REQUEST_BYTES_MAX:
            raise ValueError("the request is too long")
        self._fields_received += data.count(b"\0")
        if self._is_request_complete():
            self._start()

    def _is_request_complete(self) -> bool:
        if not self._fields_received:
            return False
        if self._fields_expected is None:
            argc = int(self._received[: self._received.index(0)][:20])
            if argc < 1:
                raise ValueError("the request has no verb")
            self._fields_expected = HEADER_FIELDS + argc
        return self._fields_received >= self._fields_expected

    def _start(self) -> None:
        fields = os.fsdecode(bytes(self._received)).split("\0")[: self._fields_expected]
        self._received = bytearray()
        self.header = fields[1:HEADER_FIELDS]
        words = fields[HEADER_FIELDS:]
        self.call = Call(self._context, self._channel, self.header, words)
        self._activity = spawn(self._run(self.call))

    async def _run(self, call: Call) -> None:
        try:
            code = await self._dispatch(self, call) or 0
        except CommandError as error:
            call.err(str(error))
            code = error.code
        except ReattachNeeded as released:
            call.put("T", str(released))
            self.outbox.is_ended = True
            return
        except Exception:  # A bug must cost one call, not the node.
            call.role.log.write(last_traceback())
            call.err("this is a bug in Leoronic; the node's log has the details")
            code = 1
        call.put("X", str(code))
        self.outbox.is_ended = True

    def encode_request(self, call: Call) -> bytes:
        """Return the request for a call, without a token, to pass it on."""
        words = [call.name, *call.args]
        cwd, columns, description = self.header
        header = cwd, columns, f"{description}\n{call.caller.screened}"
        return os.fsencode("\0".join([str(len(words)), *header, *words, ""]))

    def release(self) -> None:
        """End the call if it is waiting and can attach again after a restart."""
        call = self.call
        if call is None or call.is_over or not call.caller.can_ask:
            return
        if call.bookmark.place is None or self._activity is None:
            return
        workers = call.core.scheduler.workers.values()
        saved = call.bookmark.save([w.lasting_id for w in workers if w.is_permanent])
        if saved is not None:
            call.on_interrupt("the tasks continue. See: leoronic_get_queue")
            self._activity.cancel(ReattachNeeded(f"{VERB} {saved.encode()}"))

    def close(self) -> None:
        """Cancel the verb, because the client has gone."""
        self.outbox.is_ended = True
        self.outbox.take()
        if self._activity is not None:
            self._activity.cancel()


Dispatch = Callable[[Connection, Call], Awaitable[Optional[int]]]
