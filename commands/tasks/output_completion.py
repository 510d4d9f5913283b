"""leoronic_get_output --complete: giving a map's output file what it still lacks."""

from __future__ import annotations

import os
from binascii import b2a_base64
from contextlib import suppress
from shlex import quote

from commands.following import causes, lookup, printing, reasons, tagging
from commands.following.gaps import DROPPED, OutputUnavailable
from commands.following.task_list import TaskList
from commands.following.unread_outputs import unread_tasks
from commands.inputs.output_writing import (
    BLOCK_BYTES,
    apply_draft,
    drop_draft,
    extend_draft,
)
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.remote_work import run_on
from commands.tasks import output_files
from commands.tasks.output_files import NotedFile
from commands.tasks.wait import attend
from node.futures import spawn
from records.record import NO_CONTENT, OutputFile


async def complete(call: Call, word: str) -> int:
    """Wait for a job, complete its output files, and return the exit code."""
    tasks, job = await lookup.match(call, word)
    if not job:
        raise call.usage_error("--complete needs the name of a job")
    failures = await attend(call, tasks, ())
    code = await causes.report_failures(call, failures)
    files = output_files.noted(call, [job])
    printing_it = f"To print the output: leoronic_get_output {quote(word)}"
    if not files:
        call.err(f"no file is known to lack output of {word}. {printing_it}")
        first = call.core.queue.records.get(job.partition("/")[2])
        return code if first and first.output.serial else 1  # 0 if it has had one
    for each in files:
        try:
            path = await _complete(call, each)
        except Refused as error:
            advice = "" if isinstance(error, OutputUnavailable) else ". " + printing_it
            raise Refused(
                f"{each.shown(call)} was not completed: {error.problem}{advice}"
            ) from None
        each.settle(call, bool(failures))
        if path == each.file.path:
            call.err(f"{each.shown(call)} has the whole output now")
        else:
            code = 1
            call.err(
                f"{each.shown(call)} has other contents too, so it stays as it is. "
                f"The whole output is beside it, in {os.path.basename(path)}"
            )
    await call.sync()
    return code


async def _complete(call: Call, noted: NotedFile) -> str:
    """Complete one file; return the path that has the output."""
    file = noted.file
    tasks = noted.tasks(call)
    workers = call.core.scheduler.workers.values()
    node = next((w.node_id for w in workers if w.lasting_id == file.node), None)
    if node is None:
        raise Refused("that machine is not connected")
    if file.is_filtered:
        raise Refused("it was written by a program in your pipe")
    if len(tasks) < file.tasks:
        raise Refused("some of its tasks are not in the job any more")
    if any(lookup.is_open(call.core, key) for key in tasks.keys):
        raise Refused("a task has been retried meanwhile")
    if not (await unread_tasks(call)).isdisjoint(tasks.keys):
        raise Refused("a running command is still printing that output")
    node = "" if node == call.core.me.node_id else node
    name = ".leoronic-output-" + os.urandom(6).hex()
    draft = os.path.join(os.path.dirname(file.path), name)
    try:
        await _send(call, node, file, draft, tasks)
        return str(
            await run_on(call, node, apply_draft, (file.path, draft, file.start))
        )
    finally:
        spawn(_drop(call, node, draft))  # also after Ctrl-C


async def _send(
    call: Call, node: str, file: OutputFile, draft: str, tasks: TaskList
) -> None:
    """Write the outputs of finished tasks into the draft for a file."""
    block = bytearray()
    sent = 0

    async def flush() -> None:
        nonlocal sent
        request = file.path, draft, sent, b2a_base64(block).decode()
        await run_on(call, node, extend_draft, request)
        sent += len(block)
        block.clear()

    for record in tasks:
        run = record.telling_run() or ""
        tag = tagging.tag_of(record) if file.is_tagged else b""
        offset = 0
        is_mid_line = False
        while offset < reasons.detail(record).get("out", NO_CONTENT).size:
            piece, _ = await printing.read_piece(call, record, run, "out", offset)
            if not piece:
                raise OutputUnavailable(record, "out", DROPPED)
            piece = tagging.portion(piece, tag)
            offset += len(piece)
            block += tagging.tagged(piece, tag, is_mid_line)
            is_mid_line = not piece.endswith(b"\n")
            if len(block) >= BLOCK_BYTES:
                await flush()
        await call.checkpoint()
    await flush()


async def _drop(call: Call, node: str, draft: str) -> None:
    with suppress(Refused):
        await run_on(call, node, drop_draft, draft)
