"""The verb through which the page reads the cluster, as JSON.

    GET /api/output/ID?at=9  ->  leoronic_view output ID at=9  ->  task_views.output

A view changes no task, and its answer is about as short with 100,000 tasks as with 100.
Times are seconds since 1970. Programs rely on the fields, so only ever add to them.
"""

from __future__ import annotations

import json
from typing import Awaitable, Callable

from commands.port.call import Call
from commands.port.errors import Refused


def all_views() -> dict[str, Callable[..., Awaitable[object]]]:
    """Return the views by name. Only a node that serves the page loads them."""
    from commands.web import job_views, node_views, overview, task_views

    return {
        "images": job_views.images,
        "job": job_views.job,
        "jobs": job_views.recent_jobs,
        "memory": node_views.memory,
        "nodes": node_views.nodes,
        "now": node_views.now,
        "output": task_views.output,
        "overview": overview.overview,
        "results_version": task_views.results_version,
        "task": task_views.task,
        "tasks": task_views.tasks,
        "timeline": node_views.timeline,
        "usage": node_views.usage,
        "waits": task_views.waits,
    }


async def view(call: Call) -> None:
    """leoronic_view WHAT [ID] [NAME=VALUE...]: print what the page shows, as JSON."""
    from commands.web import job_colours

    name, *words = call.parse(1, 9)[1]
    options = dict(word.split("=", 1) for word in words if "=" in word)
    arguments = [word for word in words if "=" not in word]
    await job_colours.update(call)
    try:
        answer = all_views()[name](call, *arguments, **options)
    except (KeyError, TypeError):
        raise Refused("there is no such view") from None
    await call.print_all([json.dumps(await answer)])
