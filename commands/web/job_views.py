"""The page's views of jobs: their progress, their failures and their images."""

from __future__ import annotations

from commands.following import lookup, reasons
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import quoted
from commands.tasks import get_queue, jobs
from commands.web.task_views import SQUARES_MAX, number, rows, squares
from node.contents.manifest import BadManifest, Kind, Source, read_manifest
from records.record import Record, State

FAILURES_SHOWN = 50
IMAGES_MAX = 48
IMAGE_BYTES_MAX = 16 << 20  # of all of a task's results, which a thumbnail fetches
IMAGE_SUFFIXES = (".png", ".jpg", ".jpeg", ".gif", ".webp", ".bmp")


async def recent_jobs(call: Call, most: str = "30") -> object:
    """List the newest jobs as leoronic_jobs does: running, waiting, finished."""
    labels = _newest(call, jobs.current_labels(call), number("most", most))
    summaries = (await jobs.summarize(call, labels))[::-1]
    summaries.sort(key=lambda job: (not job.running, not job.waiting))
    failures = await _failures(call, labels, 1)
    return [
        {
            **job._asdict(),
            "failures": rows(call, failures.get(job.name, [])),
            **_details(call, job),
        }
        for job in summaries
    ]


def _details(call: Call, job: jobs.Job) -> dict[str, str]:
    """Return a job's first command, and why it waits if none of its tasks runs."""
    table = call.core.queue
    keys = table.labels.get(table.last_under(job.name), [])
    first = table.records.get(keys[0]) if keys else None
    reason = ""
    if job.waiting and not job.running:
        live = filter(None, map(table.records.live.get, keys))
        waiting = next((r for r in live if r.state is State.WAITING), None)
        reason = reasons.reason(call.core, waiting) if waiting else ""
    return {"command": first.command[:200] if first else "", "reason": reason}


async def job(call: Call, name: str) -> object:
    """Describe the newest job of a name."""
    label = _label_of(call, name)
    summaries = await jobs.summarize(call, {label})
    if not summaries:
        raise Refused(f"the job {quoted(name)} has been cleaned")
    failures = await _failures(call, {label}, FAILURES_SHOWN)
    keys = call.core.queue.labels.get(label, [])[:SQUARES_MAX]
    tries = await lookup.load(call, lookup.newest_tries(call, keys).keys)
    return {
        **summaries[0]._asdict(),
        "failures": rows(call, failures.get(name, [])),
        "squares": squares(tries),
        **_details(call, summaries[0]),
    }


async def images(call: Call, name: str, most: str = "6") -> object:
    """List the first image among the results of a job's first finished tasks."""
    count = min(number("most", most), IMAGES_MAX)
    keys = call.core.queue.labels[_label_of(call, name)][: 2 * count]
    tries = lookup.newest_tries(call, keys)
    found = []
    for record in [record for record in tries if record.state is State.DONE][:count]:
        size, digest = record.left()
        if not digest or size > IMAGE_BYTES_MAX:
            continue
        worker = record.runs[record.telling_run() or ""].worker
        manifest = await call.role.files.find(digest, size, worker)
        if manifest is not None:
            path = await call.role.store.disk.submit(_first_image, manifest)
            if path:
                found.append((record.shown, path))
    return found


def _label_of(call: Call, name: str) -> str:
    label = call.core.queue.last_under(name)
    if not label:
        raise Refused(f"there is no job {quoted(name)}. See: leoronic_jobs")
    return label


def _newest(call: Call, labels: set[str], most: int) -> set[str]:
    """Keep the unfinished jobs and the ones that were added last."""
    active = jobs.active_labels(call)
    in_order = [label for label in call.core.queue.labels if label in labels][::-1]
    return set(sorted(in_order, key=lambda label: label not in active)[:most])


async def _failures(call: Call, labels: set[str], most: int) -> dict[str, list[Record]]:
    """Return some tasks of each job that failed and were not retried, by job name."""
    table = call.core.queue
    failed = {key for _, key, state in table.records.heads() if state is State.FAILED}
    failed.update(record.key for record in await get_queue.load_undelivered(call))
    found: dict[str, list[Record]] = {}
    for label in labels:
        keys = [key for key in table.labels.get(label, ()) if key in failed]
        for record in filter(None, map(table.records.get, keys)):
            listed = found.setdefault(record.label.name, [])
            if len(listed) >= most:
                break
            is_retried = lookup.retry_of(call.core, record) is not None
            if reasons.is_unsuccessful(record) and not is_retried:
                listed.append(record)
            await call.checkpoint()
    return found


def _first_image(manifest: Source) -> str:
    try:
        entries = read_manifest(manifest).entries.values()
    except (BadManifest, OSError):  # A result of format 2 has no manifest.
        return ""
    files = [entry for entry in entries if entry.kind is Kind.FILE]
    if sum(entry.size for entry in files) > IMAGE_BYTES_MAX:
        return ""
    return next((f.path for f in files if f.path.lower().endswith(IMAGE_SUFFIXES)), "")
