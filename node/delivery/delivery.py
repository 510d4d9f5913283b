"""Delivery: fetching a run's result to the machine that added the task, and placing it.

A comrade delivers to itself, or asks one of its ghosts. The contents are first fetched
into the store, several results at once. What does not fit the state disk is instead
read from another node straight into the destination. So are all but a job's first
results, unless they can be moved there from the store (single_copies.py).

Each destination directory has its own thread (directory_thread.py), so one on a file
server that hangs holds up no other.
"""

from __future__ import annotations

import errno
import json
import os
import time
from contextlib import closing, contextmanager, suppress
from enum import Enum
from functools import partial
from typing import Callable, Iterable, Iterator, Mapping, Sequence

from leoronic.shared.tree import real_path
from node.contents.content_store import SMALL_OUTPUT_BYTES, ContentStore
from node.contents.delivery_notes import abridged, join_notes, listed, make_report
from node.contents.disk_presence import DiskAway, DiskHold, may_pass
from node.contents.eviction import FREE_BYTES
from node.contents.filesystem import make_directories, missing_directories
from node.contents.hashing import digest_of
from node.contents.manifest import BadManifest, Manifest, Source
from node.delivery import single_copies
from node.delivery.conflicts import Origin, RunIsVoid
from node.delivery.destination import DeliverySite, located
from node.delivery.directory_thread import DirectoryThread, Steps
from node.delivery.equal_inputs import find_equal_inputs
from node.delivery.outside import gathered, permitted
from node.delivery.placing import ResultPlacement
from node.delivery.staging import (
    ContentUnavailable,
    EqualInput,
    Pieces,
    Staging,
    prefix_of,
)
from node.delivery.stale_temporaries import StaleTemporaries
from node.delivery.syncing import sync_all
from node.disk import free_bytes
from node.errors import words
from node.futures import NEVER
from node.legacy.loading import load_manifest, result_of_full_view
from node.links.services import Service
from node.links.streams import Stream, Streams
from node.loop import Loop
from node.receipts.disk_looks import DiskLooks
from node.receipts.recording import Recorder, RunEnding
from node.transfer.fetching import STALL_S, Transfers
from node.view.directory_index import Scope, parse_index
from records.compat import NamedTuple
from records.ended import HOME_IS_ABSENT, HOME_IS_GONE, RESULT_CHANGED
from records.noted_disks import UNMOUNTED, Disks, NotedDisk, parse_disks
from records.units import format_size

ATTEMPTS = 6  # then the result counts as lost; its worker may be restarting meanwhile
JOBS_MAX = 20  # The delivered bytes are counted for this many recent jobs.
PAUSE_S = 2.0  # between two attempts
REFUSED = "a disk has refused "  # is followed by a path and an error


class DeliveryStatus(Enum):
    """How a delivery ended."""

    DELIVERED = "delivered"
    FAILED = "failed"  # The destination did not take all of it.
    BLOCKED = "blocked"  # A disk is away or full, so it should be tried again later.
    LOST = "lost"  # No node has it.
    VOID = "void"  # It cannot arrive whole, and nothing of it has.
    UNREACHABLE = "unreachable"  # It should be tried again later.


class DeliveryOutcome(NamedTuple):
    """A status, with the report for the user or the reason for the failure."""

    status: DeliveryStatus
    text: str = ""


class DeliveryRequest(NamedTuple):
    """A request to place one result in a directory."""

    directory: str
    # True for a task's home. False for leoronic_get, which replaces no file, creates
    # the directory, and makes only one attempt.
    overwrite: bool
    manifest: tuple[int, str]  # size and digest
    large: Sequence[tuple[int, str]]
    job_index: str  # the digest of the index that has the job's scope, if any
    holders: Sequence[str]  # the nodes that may have these contents; the worker first
    origin: Origin
    # Whether the store may refer to the delivered files instead of keeping copies.
    is_lasting: bool = False
    disks: Disks = ()  # Nothing is written at the mount points of those that are away.
    was_blocked: bool = False
    ending: RunEnding | None = None  # for its receipt, if this is its final result


class Route(NamedTuple):
    """How the large contents of a result reach their places."""

    is_fetched: bool = False  # into the store first
    is_moved: bool = False  # They leave the store with their delivery.
    equal_inputs: Mapping[str, EqualInput] = {}  # These need not travel.


DIRECTLY = Route()


class Deliveries:
    """Places results on this machine, whose id is `node`, or asks a ghost to."""

    def __init__(
        self,
        node: str,
        loop: Loop,
        streams: Streams,
        transfers: Transfers,
        contents: ContentStore,
        site: DeliverySite,
    ) -> None:
        self._node = node
        self._loop = loop
        self._streams = streams
        self._transfers = transfers
        self._contents = contents
        self._site = site
        self._stale = StaleTemporaries(site.journal)
        self._threads: dict[str, DirectoryThread[DeliveryOutcome]] = {}  # by directory
        self._delivered: dict[str, int] = {}  # bytes, by job; the latest is last
        # The latest result of `_scope`, after the digest of the index that it is for.
        self._latest_scope: tuple[str, Scope | None] = ("", None)

    async def deliver(self, node: str, request: DeliveryRequest) -> DeliveryOutcome:
        """Deliver a result on this machine or on a ghost's."""
        for attempt in range(ATTEMPTS if request.overwrite else 1):
            if attempt:
                await self._loop.sleep(PAUSE_S)
            size, digest = request.manifest
            small = None
            if size <= SMALL_OUTPUT_BYTES:
                small = await self._transfers.find(digest, size, request.holders[0])
                if small is None and node == self._node:  # A ghost may just be away.
                    continue
            outcome = await self.attempt(node, request, small)
            if outcome.status is not DeliveryStatus.LOST:
                return outcome
        return DeliveryOutcome(DeliveryStatus.LOST)

    async def attempt(
        self, node: str, request: DeliveryRequest, small: Source | None
    ) -> DeliveryOutcome:
        """Try once. `small` is the manifest, if it is too small for the store."""
        if node == self._node:
            return await self._deliver_here(request, small)
        return await self._ask(node, request, small)

    # --- through a ghost --------------------------------------------------------------

    async def _ask(
        self, node: str, request: DeliveryRequest, small: Source | None
    ) -> DeliveryOutcome:
        head = json.dumps([time.time_ns(), request]).encode("ascii")
        with closing(self._streams.open(node, Service.DELIVER, NEVER)) as stream:
            stream.end(head + b"\n" + (small if isinstance(small, bytes) else b""))
            try:
                status, text = json.loads(await stream.read_all())
            except OSError:
                return DeliveryOutcome(DeliveryStatus.UNREACHABLE)
        return DeliveryOutcome(DeliveryStatus(status), str(text))

    async def serve(self, stream: Stream) -> None:
        """Serve Service.DELIVER."""
        head, _, small = (await stream.read_all()).partition(b"\n")
        their_now_ns, fields = json.loads(head)
        request = DeliveryRequest(*fields)
        origin = Origin(*request.origin)
        added_ns = origin.added_ns + time.time_ns() - their_now_ns  # by our own clock
        request = request._replace(
            origin=origin._replace(added_ns=added_ns), disks=parse_disks(request.disks)
        )
        status, text = await self._deliver_here(request, small or None)
        stream.end(json.dumps([status.value, text]).encode("ascii"))

    # --- on this machine --------------------------------------------------------------

    async def _deliver_here(
        self, request: DeliveryRequest, small: Source | None
    ) -> DeliveryOutcome:
        route = await self._prefetch(request, small)
        if request.directory not in self._threads:
            forget = partial(self._threads.pop, request.directory)
            self._threads[request.directory] = DirectoryThread(self._loop, forget)
        try:
            thread = self._threads[request.directory]
            return await thread.run(
                request.origin.run, self._place(request, small, route)
            )
        except RuntimeError:  # No thread can be started just now.
            return DeliveryOutcome(DeliveryStatus.UNREACHABLE)
        finally:
            contents = [request.manifest, *request.large]
            self._contents.use.release(digest for _, digest in contents)

    async def _prefetch(self, request: DeliveryRequest, small: Source | None) -> Route:
        """Fetch the contents into the store, where that helps."""
        wanted = [*([request.manifest] if small is None else []), *request.large]
        if not wanted:
            return DIRECTLY
        size = sum(size for size, _ in wanted)
        job_bytes = self._count_job_bytes(request, size)

        def choose() -> Route:
            route = Route(*self._choose_route(request, size, job_bytes))
            if small is None or not request.overwrite:
                return route
            manifest = _result_in(small, request)
            equal = find_equal_inputs(request.directory, manifest, request.origin)
            return route._replace(equal_inputs=equal)

        try:
            route = await self._loop.in_thread(choose)
        except (OSError, BadManifest):  # `_place` reports it.
            return DIRECTLY
        for size, digest in wanted if route.is_fetched else ():
            is_delivered = not request.overwrite and self._contents.originals.has(
                digest
            )
            is_equal = digest in route.equal_inputs and not request.origin.is_needed
            if not (is_delivered or is_equal):
                await self._transfers.find(digest, size, request.holders[0], True)
        return route

    def _count_job_bytes(self, request: DeliveryRequest, size: int) -> int:
        """Add a result's size to its job's total, and return that total."""
        job = request.origin.job
        if job and request.overwrite:
            counted = self._delivered.pop(job, 0)
            size = max(counted, size) if request.was_blocked else counted + size
            self._delivered[job] = size
            for oldest in list(self._delivered)[:-JOBS_MAX]:
                del self._delivered[oldest]
        return size

    def _choose_route(
        self, request: DeliveryRequest, size: int, job_bytes: int
    ) -> tuple[bool, bool]:
        """In a thread: return whether to fetch a result, and whether to move it."""
        contents = self._contents
        # The store may be on the destination's disk, where a copy needs as much again.
        has_room = 3 * size < free_bytes(contents.folder)
        most = min(contents.kept_bytes_max(), contents.quick_bytes_max())
        is_kept = has_room and job_bytes <= most
        if is_kept or request.origin.is_needed or not request.overwrite:
            return has_room, False
        if not has_room and contents.eviction.shares_disk_with(request.directory):
            contents.eviction.make_room(size + FREE_BYTES)
        return has_room and contents.eviction.shares_disk_with(request.directory), True

    def _place(
        self, request: DeliveryRequest, source: Source | None, route: Route = DIRECTLY
    ) -> Steps[DeliveryOutcome]:
        """In the directory's thread: place a result, unless a disk is away."""
        try:
            with closing(DiskHold()) as hold:
                hold.add(_disks_of(request, [request.directory]))
                outcome = yield from self._try_placing(request, source, route, hold)
                if outcome.status is DeliveryStatus.DELIVERED:
                    hold.check()
                else:
                    hold.try_out()
        except DiskAway as away:
            is_absent = away.fault == UNMOUNTED and not os.path.isdir(request.directory)
            text = words(away) + (HOME_IS_ABSENT if is_absent else "")
            outcome = DeliveryOutcome(DeliveryStatus.BLOCKED, text)
        if outcome.status is DeliveryStatus.BLOCKED and not request.overwrite:
            return outcome._replace(status=DeliveryStatus.FAILED)
        return outcome

    def _try_placing(
        self,
        request: DeliveryRequest,
        source: Source | None,
        route: Route,
        hold: DiskHold,
    ) -> Steps[DeliveryOutcome]:
        """Place a result, and add the disks that it touches to a hold."""
        purpose = "" if request.overwrite else "get"
        try:
            top = _destination(request)
            with self._staging(request, purpose, hold) as staging:
                source = source or self._manifest(request, staging, top)
                stored = _result_in(source, request)
                paths = (located(top, path) for path in stored.as_one().entries)
                hold.add(_disks_of(request, paths))
                scope = self._scope(request, stored)
                manifest = permitted(stored, top, scope, self._site.protected)
                self._stale.remove_listed(request.directory, request.disks, staging)
                self._stale.remove_of_result(top, manifest, request.origin, staging)
                placement = ResultPlacement(
                    self._site,
                    top,
                    manifest,
                    request.origin,
                    request.overwrite,
                    scope.is_cache if scope else None,
                    self._recorder(request, top),
                )
                staging.equal_inputs = route.equal_inputs
                if route.is_moved:
                    staging.link = partial(single_copies.link_stored, self._contents)
                with self._referring_to_files(request, stored, placement):
                    yield from placement.steps(staging)
        except RunIsVoid as void:
            return DeliveryOutcome(DeliveryStatus.VOID, str(void))
        except ContentUnavailable as error:
            if error.changed and not request.overwrite:
                text = RESULT_CHANGED.format(error.changed)
                return DeliveryOutcome(DeliveryStatus.FAILED, text)
            return DeliveryOutcome(DeliveryStatus.LOST)
        except DiskAway:
            raise
        except (OSError, BadManifest) as error:
            problem = f"{request.directory}: {words(error)}"
            if may_pass(error):
                return DeliveryOutcome(DeliveryStatus.BLOCKED, REFUSED + problem)
            return DeliveryOutcome(DeliveryStatus.FAILED, problem)
        return _outcome_of(placement, request.origin, manifest, top)

    def _recorder(self, request: DeliveryRequest, top: str) -> Recorder | None:
        store = self._site.receipts
        if request.ending is None or store is None:
            return None
        ending = RunEnding(*request.ending)._replace(added_ns=request.origin.added_ns)
        return Recorder(DiskLooks(top, store), self._contents, ending)

    @contextmanager
    def _referring_to_files(
        self, request: DeliveryRequest, manifest: Manifest, placement: ResultPlacement
    ) -> Iterator[None]:
        """After a placement, let the store refer to the delivered files as contents."""
        contents = self._contents
        size, digest = request.manifest
        try:
            yield
        finally:
            if request.is_lasting:
                single_copies.refer_to_files(contents, placement.files.values())
        if request.is_lasting and size > SMALL_OUTPUT_BYTES and not placement.problems:
            paths = {name: file.path for name, file in placement.files.items()}
            single_copies.refer_to_inline(
                contents, digest, manifest, paths, request.directory
            )

    def _scope(self, request: DeliveryRequest, manifest: Manifest) -> Scope | None:
        """Return the job's scope, if a result has a part outside and may have one."""
        is_entitled = request.origin.may_write_outside and not manifest.is_confined
        if not (manifest.outside and is_entitled):
            return None
        digest, scope = self._latest_scope
        if digest == request.job_index:
            return scope
        for copy in self._copies(request.holders, request.job_index):
            with suppress(OSError, ValueError):
                data = b"".join(copy)
                if digest_of(data) == request.job_index:
                    scope = parse_index(data).as_mounted().scope
                    self._latest_scope = request.job_index, scope
                    return scope
        return None

    @contextmanager
    def _staging(
        self, request: DeliveryRequest, purpose: str, hold: DiskHold
    ) -> Iterator[Staging]:
        # No result can contain a name that follows from its own digest.
        name = f"{purpose} {request.origin.run} {request.manifest[1]}"
        journal = self._site.journal
        prefix = prefix_of(name)
        note = partial(journal.note_staging, request.directory, prefix)
        staging = Staging(name, partial(self._copies, request.holders), note)
        try:
            with staging:
                staging.disks = hold
                staging.checks_room = request.was_blocked
                yield staging
            hold.check()
        except BaseException:  # Its files may be out of reach until a disk is back.
            journal.abandon_staging(request.directory, prefix)
            raise
        journal.end_staging(request.directory, prefix)

    def _manifest(self, request: DeliveryRequest, staging: Staging, top: str) -> str:
        """Return the path of a large manifest: in the store, or else staged."""
        digest = request.manifest[1]
        if os.path.exists(self._contents.path(digest)):
            return self._contents.path(digest)
        staging.check_room(request.manifest[0], top)
        path = staging.path(top, -1)
        staging.stage_content(digest, path)
        return path

    def _copies(self, holders: Sequence[str], digest: str) -> Iterator[Pieces]:
        yield self._stored_pieces(digest)
        for node in filter(None, holders):
            yield self._remote_pieces(node, digest)

    def _stored_pieces(self, digest: str) -> Pieces:
        yield from self._contents.pieces(digest)

    def _remote_pieces(self, node: str, digest: str) -> Pieces:
        def open_stream(then: Callable[[Stream], object]) -> None:
            then(
                self._streams.open(
                    node, Service.CONTENT, STALL_S, digest=digest, is_file=True
                )
            )

        stream: Stream = self._loop.wait(open_stream)
        try:
            yield from stream.pieces()
        finally:
            self._loop.call_soon(stream.close)


def _result_in(source: Source, request: DeliveryRequest) -> Manifest:
    manifest = load_manifest(source)
    if request.origin.may_write_outside:
        manifest = result_of_full_view(manifest)
    return manifest if request.overwrite else gathered(manifest)


def _disks_of(request: DeliveryRequest, paths: Iterable[str]) -> set[NotedDisk]:
    """Return the noted disks that some paths lead to."""
    found: set[NotedDisk] = set()
    for path in paths:
        if len(found) == len(request.disks):
            break
        real = real_path(path)
        found.update(disk for disk in request.disks if disk.has(real))
    return found


def _outcome_of(
    placement: ResultPlacement, origin: Origin, manifest: Manifest, top: str
) -> DeliveryOutcome:
    problems = placement.problems + _barred_removals(origin, placement.not_removed)
    if not problems:
        report = make_report(placement.notes, placement.not_removed)
        return DeliveryOutcome(DeliveryStatus.DELIVERED, report)
    first = placement.obstacle or problems[0]
    if first.endswith(os.strerror(errno.ENOSPC)):
        first += _shortage(top, manifest, placement)
    if placement.obstacle:
        return DeliveryOutcome(DeliveryStatus.BLOCKED, REFUSED + first)
    notes = join_notes([first, *problems[1:], *placement.notes])
    return DeliveryOutcome(DeliveryStatus.FAILED, notes)


def _barred_removals(origin: Origin, paths: list[str]) -> list[str]:
    """Return the problem of a result whose removals --mirror may not apply."""
    if not (origin.is_mirror_barred and paths):
        return []
    return [
        f"--mirror could remove the wrong files, so {listed(paths)} stayed here. "
        "Only the task's other changes were made"
    ]


def _shortage(top: str, manifest: Manifest, placement: ResultPlacement) -> str:
    """Say by how much the rest of a result does not fit, if that can be told."""
    rest = [e for path, e in manifest.entries.items() if path not in placement.files]
    with suppress(OSError):
        if any(entry.path.startswith("/") for entry in rest):
            return ""
        lacking = sum(entry.size for entry in rest) - free_bytes(top)
        if lacking > 0:
            return f" (the disk of {abridged(top)} lacks {format_size(lacking)})"
    return ""


def _destination(request: DeliveryRequest) -> str:
    """Return the destination without links.

    The directory of leoronic_get is created, but a task's home that is gone is not.
    """
    if not request.overwrite:
        missing = missing_directories(request.directory)
        make_directories(request.directory, 0o755 & ~request.origin.umask)
        sync_all([os.path.dirname(each) for each in missing])
    try:
        os.stat(request.directory + "/.")
    except (FileNotFoundError, NotADirectoryError):
        raise OSError(HOME_IS_GONE) from None
    return real_path(request.directory)
