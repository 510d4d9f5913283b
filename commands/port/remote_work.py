"""Running a blocking function on the machine where the caller's files are.

That is this machine, or a ghost's, or for a retry the one that added the task. A
*remote function* turns a request into a reply, both made of what JSON can hold. It runs
in a thread, since a user's directory may be on a file server that hangs, and it handles
all the files of a call, so their number costs no round trips. A *remote generator*
yields several replies, which the caller can use while it goes on.

The stream names the function in its argument `job`. commands/remote_functions.py lists
the functions that another node may name.
"""

from __future__ import annotations

import json
from contextlib import closing
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator, Mapping

from commands.port.errors import Refused, UsageError
from commands.port.wording import amount, quoted
from node.config.cookie import cookie_places
from node.contents.protected import Protected
from node.errors import InputError
from node.futures import NEVER, LoopFuture, from_callback, spawn
from node.links.services import Service
from node.running.environment import task_environ
from node.transfer import piped_contents
from records.compat import NamedTuple
from records.digests import is_in_place
from records.needs import File

if TYPE_CHECKING:
    from commands.port.call import Call, CallContext
    from commands.port.role import Role
    from node.contents.content_store import ContentStore
    from node.view.directory_index import ParentTask

Json = Any
AHEAD_BYTES = 256 << 10
_task_environ = lru_cache(maxsize=1)(task_environ)


class WorkSite(NamedTuple):
    """What a remote function may use of the node that it runs on."""

    contents: ContentStore
    is_protected: Callable[[str], bool]  # recognises Leoronic's own files
    environ: Mapping[str, str]  # the variables that its tasks start with
    lasting_id: str
    system: str
    site: str = ""  # see Offer
    state: str = ""  # its state directory
    serves_views: bool = False
    parent_at: Callable[[str], ParentTask | None] = lambda root: None  # by view_root
    # For a generator that runs on its caller's node: wait until a reply is wanted.
    await_reader: Callable[[], None] = lambda: None
    receipts: str = ""  # the folder of its receipts


RemoteFunction = Callable[[WorkSite, Json], Json]
RemoteGenerator = Callable[[WorkSite, Json], Iterator[Json]]


class SiteUnreachable(Refused):
    """The machine, or the directory on it, cannot be reached."""


def _site_of(role: Role) -> WorkSite:
    config = role.config
    protected = Protected(config.program, config.home, cookie_places(config))
    environ = _task_environ(config.home, config.program)
    offer = role.core.executor.offer

    def parent_at(root: str) -> ParentTask | None:
        return role.task_files.parent_at(root)

    return WorkSite(
        contents=role.store.contents,
        is_protected=protected.covers,
        environ=environ,
        lasting_id=offer["lasting_id"],
        system=offer["system"],
        site=offer["site"],
        state=config.home,
        receipts=config.receipts,
        serves_views=config.view,
        parent_at=parent_at,
    )


def perform(function: RemoteFunction, role: Role, request: bytes) -> bytes:
    """Run a remote function, and return its reply or its error as JSON. Blocks."""
    try:
        return _encode("reply", function(_site_of(role), json.loads(request)))
    except (UsageError, SiteUnreachable, OSError) as error:
        return _encode_error(error)


def perform_long(
    function: RemoteGenerator,
    role: Role,
    request: bytes,
    await_reader: Callable[[], None] = lambda: None,
) -> Iterator[bytes]:
    """Run a remote generator, and yield a line for each reply or error. Blocks."""
    try:
        site = _site_of(role)._replace(await_reader=await_reader)
        for reply in function(site, json.loads(request)):
            yield _encode("reply", reply)
            yield b""  # So the stream sends it now.
    except (UsageError, SiteUnreachable, OSError) as error:
        yield _encode_error(error)


def _encode(kind: str, value: Json) -> bytes:
    return json.dumps({kind: value}).encode("ascii") + b"\n"


def _encode_error(error: UsageError | SiteUnreachable | OSError) -> bytes:
    if isinstance(error, InputError):
        problem = f"cannot send {quoted(error.filename)}: {error.strerror}"
        return _encode("usage", problem)
    if isinstance(error, OSError):
        return _encode("refused", error.strerror or str(error))
    kind = "usage" if isinstance(error, UsageError) else "unavailable"
    return _encode(kind, str(error))


def _decode(line: bytes) -> Json:
    """Return a remote function's reply, or raise its error."""
    outcome = json.loads(line)
    if "usage" in outcome:
        raise UsageError(outcome["usage"])
    if "unavailable" in outcome:
        raise SiteUnreachable(outcome["unavailable"])
    if "refused" in outcome:
        raise Refused(outcome["refused"], nothing_added=True)
    return outcome["reply"]


def _unreachable(why: object) -> SiteUnreachable:
    return SiteUnreachable(f"the machine with the files: {why}", nothing_added=True)


async def run_on(
    call: Call | CallContext, node: str, function: RemoteFunction, request: Json
) -> Json:
    """Run a remote function on a node ('' is this one) and return its reply."""
    data = json.dumps(request).encode("ascii")
    if not node:
        role = call.role
        return _decode(await role.loop.in_thread(perform, function, role, data))
    stream = call.role.streams.open(node, Service.INPUTS, NEVER, job=function.__name__)
    with closing(stream):
        stream.end(data)
        try:
            return _decode(await stream.read_all())
        except OSError as error:
            raise _unreachable(error) from None


class Replies:
    """A remote generator on a node ('' is this one). It works ahead until closed.

    After AHEAD_BYTES of replies, it pauses until the reader waits for more. That bounds
    the memory, and two threads that compute at once would lose a quarter of their time.
    """

    def __init__(
        self, call: Call, node: str, function: RemoteGenerator, request: Json
    ) -> None:
        self._call = call
        self._received = bytearray()
        self._arrival: LoopFuture[None] = LoopFuture()
        self._end: Exception | None = None  # why nothing more will arrive
        self._is_closed = self._is_awaited = False
        self._on_room: Callable[[None], object] | None = None  # lets it go on
        data = json.dumps(request).encode("ascii")
        self._work = spawn(self._run(node, function, data))

    @property
    def has_next(self) -> bool:
        """Whether a further reply has been received."""
        return b"\n" in self._received

    async def next(self) -> Json:
        """Wait for the next reply, or raise the generator's error."""
        while not self.has_next:
            if self._end is not None:
                raise self._end
            self._arrival = LoopFuture()
            self._is_awaited = True
            self._go_on()
            await self._arrival
        self._is_awaited = False
        line, _, self._received = self._received.partition(b"\n")
        return _decode(bytes(line))

    def close(self) -> None:
        """Stop the generator, unless it has ended."""
        self._is_closed = True
        self._go_on()
        self._work.cancel()

    def _go_on(self) -> None:
        is_wanted = self._is_awaited and not self.has_next
        if self._on_room is not None and (self._is_closed or is_wanted):
            then, self._on_room = self._on_room, None
            then(None)

    async def _run(self, node: str, function: RemoteGenerator, request: bytes) -> None:
        try:
            if node:
                await self._ask(node, function, request)
            else:
                await self._do(function, request)
            self._end = _unreachable("its answer is incomplete")
        except Exception as error:  # The caller is waiting, so it must learn of it.
            self._end = _unreachable(error) if isinstance(error, OSError) else error
        self._arrival.settle()

    async def _do(self, function: RemoteGenerator, request: bytes) -> None:
        loop = self._call.role.loop

        def await_reader() -> None:
            loop.wait(self._await_room)

        def work() -> None:
            size = 0  # since it has last asked for room
            lines = perform_long(function, self._call.role, request, await_reader)
            for line in filter(None, lines):
                loop.call_soon(partial(self._take, line))
                size += len(line)
                if size >= AHEAD_BYTES:
                    size = 0
                    await_reader()
                if self._is_closed:
                    break

        await self._call.in_thread(work)

    async def _ask(self, node: str, function: RemoteGenerator, request: bytes) -> None:
        streams = self._call.role.streams
        stream = streams.open(node, Service.LONG_INPUTS, NEVER, job=function.__name__)
        with closing(stream):
            stream.end(request)
            data = await stream.read()
            while data:
                self._take(data)
                if len(self._received) >= AHEAD_BYTES:
                    await from_callback(self._await_room)
                data = await stream.read()
            if stream.error:
                raise OSError(stream.error)

    def _take(self, data: bytes) -> None:
        self._received += data
        self._arrival.settle()

    def _await_room(self, then: Callable[[None], object]) -> None:
        self._on_room = then
        self._go_on()


async def store(call: Call, ghost: str, name: str, read: piped_contents.Read) -> File:
    """Store all that `read` returns as an input, on a ghost or on this node ('')."""
    role = call.role
    try:
        content = await piped_contents.store(
            role.streams, role.store.contents, ghost, read
        )
    except OSError as error:
        raise Refused(error.strerror or str(error), nothing_added=True) from None
    return File(name, content.digest, content.size, 0o600)


async def fetch(call: Call, node: str, files: Iterable[File]) -> None:
    """Copy contents that a remote function has stored on another node to this one."""
    copied = (file for file in files if not is_in_place(file.digest))
    distinct = {file.digest: file for file in copied} if node else {}
    total = sum(file.size for file in distinct.values())
    done = 0
    for file in distinct.values():
        call.progress(f"sending the input files: {amount(done)} of {amount(total)}")
        if await call.role.files.find(file.digest, file.size, node, True) is None:
            raise Refused(
                f"{quoted(file.shown)} could not be copied to the comrade. "
                "See: leoronic_doctor",
                nothing_added=True,
            )
        done += file.size
