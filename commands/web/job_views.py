"""The page's views of jobs: their progress, their failures and their images."""

from __future__ import annotations

from commands.following import fetches, lookup, reasons
from commands.port.call import Call
from commands.port.errors import Refused
from commands.port.wording import quoted
from commands.tasks import jobs
from commands.web.job_colours import colour_of
from commands.web.job_reports import report_of
from commands.web.outcomes import Outcomes
from commands.web.task_views import (
    SQUARES_MAX,
    attempts,
    failed_on,
    number,
    rows,
    squares,
)
from node.contents.manifest import BadManifest, Kind, Source, read_manifest
from records.record import Label, Record, State

FAILURES_SHOWN = 50
FAILURES_EXAMINED = 200  # of one job, for the names of their machines
IMAGES_MAX = 48
IMAGE_BYTES_MAX = 16 << 20  # of all of a task's results, which a thumbnail fetches
IMAGE_SUFFIXES = (".png", ".jpg", ".jpeg", ".gif", ".webp", ".bmp")


async def recent_jobs(call: Call, most: str = "30") -> object:
    """List the newest jobs as leoronic_jobs does: running, waiting, finished."""
    labels = _newest(call, jobs.current_labels(call), number("most", most))
    found = list((await summaries(call, labels)).items())[::-1]
    found.sort(key=lambda pair: (not pair[1].running, not pair[1].waiting))
    outcomes = await Outcomes.read(call)
    return [await describe(call, label, job, outcomes, 1) for label, job in found]


async def job(call: Call, name: str) -> object:
    """Describe the newest job of a name."""
    label = _label_of(call, name)
    summary = (await summaries(call, {label})).get(label)
    if summary is None:
        raise Refused(f"the job {quoted(name)} has been cleaned")
    keys = call.core.queue.labels.get(label, [])[:SQUARES_MAX]
    tries = await lookup.load(call, lookup.newest_tries(call, keys).keys)
    outcomes = await Outcomes.read(call)
    report = [] if summary.waiting or summary.running else await report_of(call, label)
    return await describe(
        call,
        label,
        summary,
        outcomes,
        FAILURES_SHOWN,
        squares=squares(tries),
        report=report,
    )


async def summaries(call: Call, labels: set[str]) -> dict[str, jobs.Job]:
    """Summarize jobs by label. A summary has only a name, so namesakes take turns."""
    found = {}
    while labels:
        by_name = {Label(label).name: label for label in sorted(labels)}
        for summary in await jobs.summarize(call, set(by_name.values())):
            found[by_name[summary.name]] = summary
        labels = labels.difference(by_name.values())
    return found


async def describe(
    call: Call,
    label: str,
    summary: jobs.Job,
    outcomes: Outcomes,
    most_failures: int,
    **more: object,
) -> dict[str, object]:
    """Add to a job's summary whose it is, when it ran, and where it failed."""
    failed = outcomes.failed_keys(label)
    failures = await lookup.load(call, failed[:FAILURES_EXAMINED])
    is_over = not (summary.waiting or summary.running)
    end = await outcomes.end(label) if is_over else None
    queue = call.core.queue
    keys = outcomes.keys(label)
    first = queue.records[keys[0]] if keys else Record()  # It has just been cleaned.
    live = list(filter(None, map(queue.records.live.get, keys)))
    waiting = next((record for record in live if record.state is State.WAITING), None)
    stuck = None if summary.running else waiting
    starts = (attempt.at for attempt in attempts(first))
    return {
        **summary._asdict(),
        "failures": rows(call, failures[:most_failures]),
        **more,
        "command": first.command[:200],
        "reason": reasons.reason(call.core, stuck) if stuck else "",
        "owner": first.owner,
        "directory": first.home.directory or None,
        "added": first.added,
        "started": min(filter(None, starts), default=None),
        "finished": end,
        "colour": colour_of(call, summary.name),
        "failed_on": sorted({node for one in failures for node in failed_on(one)}),
        "failures_unread": len(failed) - len(failures),
        "unfinished_owners": sorted({record.owner for record in live}),
        "is_newest": queue.last_under(summary.name) == label,
        "fetch_note": fetches.sentence(fetches.fetchers_for(call.core, live)),
        "template": first.template or None,
    }


async def images(call: Call, name: str, most: str = "6") -> object:
    """List the first image among the results of a job's first finished tasks."""
    count = min(number("most", most), IMAGES_MAX)
    keys = call.core.queue.labels[_label_of(call, name)][: 2 * count]
    tries = lookup.newest_tries(call, keys)
    found = []
    for record in [record for record in tries if record.state is State.DONE][:count]:
        size, digest = record.result_manifest()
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


def _first_image(manifest: Source) -> str:
    try:
        entries = read_manifest(manifest).entries.values()
    except (BadManifest, OSError):  # A result of format 2 has no manifest.
        return ""
    files = [entry for entry in entries if entry.kind is Kind.FILE]
    if sum(entry.size for entry in files) > IMAGE_BYTES_MAX:
        return ""
    return next((f.path for f in files if f.path.lower().endswith(IMAGE_SUFFIXES)), "")
