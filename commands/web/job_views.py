"""The page's views of jobs: their progress, their failures and their images."""

from __future__ import annotations

from collections import Counter
from itertools import islice

from commands.following import fetches, lookup, reasons
from commands.following.job_period import period_of
from commands.overview.tally import Tally, tally_jobs
from commands.port.call import Call
from commands.tasks import jobs
from commands.web.job_colours import colour_of
from commands.web.job_reports import report_of
from commands.web.task_search import search
from commands.web.task_views import (
    SQUARES_MAX,
    attempts,
    failed_on,
    label_of,
    number,
    rows,
    squares,
    stall_of,
)
from node.contents.manifest import BadManifest, Kind, Source
from node.legacy.loading import load_manifest
from records.record import Record, State

FAILURES_SHOWN = 50
FAILURES_EXAMINED = 200  # of one job, for the names of their machines
TASKS_PER_IMAGE = 4  # that are examined for each image that is asked for
IMAGE_BYTES_MAX = 100 << 20  # of all of a task's results, which a thumbnail fetches
IMAGE_SUFFIXES = (".png", ".jpg", ".jpeg", ".gif", ".webp", ".bmp")


async def recent_jobs(call: Call, most: str = "30") -> object:
    """List the newest jobs as leoronic_jobs does: running, waiting, finished."""
    labels = _newest(call, jobs.current_labels(call), number("most", most))
    found = (await tally_jobs(call, labels))[::-1]
    found.sort(key=lambda x: (not x.count(State.RUNNING), not x.count(State.WAITING)))
    return [await describe(call, tally, 1) for tally in found]


async def job(call: Call, name: str, reported: str = "") -> object:
    """Describe the newest job of a name.

    With more tasks than `reported`, the report is null, since it has to read them all.
    """
    label = label_of(call, name)
    tally = Tally.of_job(call.core, label)
    keys = await search(call, label, "")
    report: list[str] | None = []
    if not tally.is_active:
        is_long = bool(reported) and len(keys) > number("reported", reported)
        report = None if is_long else await report_of(call, label)
    shown = await squares(call, keys[:SQUARES_MAX])
    return await describe(call, tally, FAILURES_SHOWN, squares=shown, report=report)


async def describe(
    call: Call, tally: Tally, most_failures: int, **more: object
) -> dict[str, object]:
    """Add to a job's summary whose it is, when it ran, and where it failed."""
    core = call.core
    summary = jobs.summary_of(call, tally)
    counts = core.scheduler.jobs.counts.get(tally.label)  # It may have been cleaned.
    failed = list(islice(counts.failed, FAILURES_EXAMINED)) if counts else []
    failures = sorted(await lookup.load(call, failed))
    first = core.queue.records.get(tally.first, Record())
    stuck = None if summary.running else tally.first_waiting
    starts = (attempt.at for attempt in attempts(first))
    period = period_of(core, tally.label)
    stalls = Counter(stall_of(call, record) for record in tally.running)
    return {
        **summary._asdict(),
        "failures": rows(call, failures[:most_failures]),
        **more,
        "command": first.command[:200],
        "reason": reasons.reason(core, stuck) if stuck else "",
        "owner": first.owner,
        "directory": first.home.directory or None,
        "added": first.added,
        "started": min(filter(None, starts), default=None),
        "finished": None if tally.is_active else period.end,
        "colour": colour_of(call, summary.name),
        "failed_on": sorted({node for one in failures for node in failed_on(one)}),
        "failures_unread": summary.failed - len(failures),
        "unfinished_owners": sorted({record.owner for record in tally.samples}),
        "is_newest": core.queue.last_under(summary.name) == tally.label,
        "fetch_note": fetches.sentence(fetches.fetchers_for(core, tally.samples)),
        "template": first.template or None,
        "duration_text": period.text,
        "paused": stalls["paused"],  # These and the next are among the running tasks.
        "silent": stalls["suspect"] + stalls["lost"],
    }


async def images(call: Call, name: str, most: str = "6") -> object:
    """List so many images among a job's results, in the order of its tasks."""
    count = number("most", most)
    keys = await search(call, label_of(call, name), "")
    records = call.core.queue.records
    done = (
        key for key in keys if key in records and records.head(key)[2] is State.DONE
    )
    found: list[tuple[str, str]] = []
    for key in islice(done, TASKS_PER_IMAGE * count):
        if len(found) >= count:
            break
        record = records[key]
        found += [(record.shown, path) for path in await _images_of(call, record)]
        await call.checkpoint()
    return found[:count]


async def _images_of(call: Call, record: Record) -> list[str]:
    size, digest = record.result_manifest()
    if not digest or size > IMAGE_BYTES_MAX:
        return []
    run = record.runs[record.telling_run() or ""]
    if call.is_passed_through(record, run):
        manifest: Source | None = await call.role.files.read(digest, call.ghost)
    else:
        manifest = await call.role.files.find(digest, size, run.worker)
    if manifest is None:
        return []
    return await call.role.store.disk.submit(_images_in, manifest)


def _newest(call: Call, labels: set[str], most: int) -> set[str]:
    """Keep the unfinished jobs and the ones that were added last."""
    active = jobs.active_labels(call)
    in_order = [label for label in call.core.queue.labels if label in labels][::-1]
    return set(sorted(in_order, key=lambda label: label not in active)[:most])


def _images_in(manifest: Source) -> list[str]:
    try:
        entries = load_manifest(manifest).entries.values()
    except (BadManifest, OSError):
        return []
    files = [entry for entry in entries if entry.kind is Kind.FILE]
    if sum(entry.size for entry in files) > IMAGE_BYTES_MAX:
        return []
    return sorted(f.path for f in files if f.path.lower().endswith(IMAGE_SUFFIXES))
