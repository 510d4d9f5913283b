"""Serving the remote functions that read a user's files, when another node asks.

Every node has this, since a call made on a ghost's machine is carried out by its
clairvoyant. It is kept apart so that an idle node loads none of the functions.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

from node.links.services import Service
from node.links.streams import Stream

if TYPE_CHECKING:
    from commands.port.role import Role
    from net import Fields
    from node.view.caller.kept_versions import Span


def install(role: Role) -> None:
    """Let other nodes run remote functions here. On the wire, `job` is their name."""

    role.streams.handlers[Service.KEEP] = partial(_serve_keep, role)
    role.streams.handlers[Service.KEPT] = partial(_serve_kept, role)
    role.streams.handlers[Service.INPUTS] = partial(_serve, role)
    role.streams.handlers[Service.LONG_INPUTS] = partial(_serve_long, role)


async def _serve(role: Role, stream: Stream, job: str) -> None:
    from commands.inputs import (
        caller_clock,
        choosing,
        continued_rows,
        job_disks,
        output_writing,
        seven_field_files,
        stored_successes,
    )
    from commands.port import remote_work
    from commands.submit import unknown_program, values

    functions = [
        seven_field_files.store_files,
        seven_field_files.existing_files,
        caller_clock.seconds_until,
        choosing.first_changed,
        continued_rows.judge_rows,
        continued_rows.leads_to_disk,
        continued_rows.record_ends,
        continued_rows.remove_receipts,
        output_writing.apply_draft,
        output_writing.drop_draft,
        output_writing.extend_draft,
        output_writing.locate_output,
        job_disks.examine_disks,
        stored_successes.write_receipts,
        unknown_program.is_file,
        values.first_existing,
    ]
    function = {each.__name__: each for each in functions}[job]
    request = await stream.read_all()
    stream.end(await role.loop.in_thread(remote_work.perform, function, role, request))


async def _serve_long(role: Role, stream: Stream, job: str) -> None:
    from commands.inputs import choosing, file_pieces
    from commands.pool import staged_inputs
    from commands.port import remote_work

    generators = (
        choosing.choose_in_batches,
        file_pieces.cut_file,
        staged_inputs.store_staged,
    )
    function = {each.__name__: each for each in generators}[job]
    lines = remote_work.perform_long(function, role, await stream.read_all())
    await role.loop.in_thread(stream.send, lines)


async def _serve_keep(role: Role, stream: Stream) -> Fields:
    from node.transfer import piped_contents

    return await piped_contents.serve(role.streams, role.store.contents, stream)


async def _serve_kept(
    role: Role, stream: Stream, spans: list[Span] | None = None, before_ns: int = 0
) -> Fields:
    from node.view.caller.kept_versions import KeptVersions

    kept = KeptVersions(role.config.home)
    if spans is not None:
        await role.loop.in_thread(kept.sweep, spans, before_ns)
    return {
        "has_any": await role.loop.in_thread(kept.has_any),
        "lasting_id": role.core.executor.offer["lasting_id"],
        "now_ns": time.time_ns(),
    }
