"""Finding the programs that were replaced during a job. Blocks on the disk.

A worker keeps the version that it has fetched, while the caller's machine and a worker
that comes later have the new one. Looking once, afterwards, costs the tasks nothing.
"""

from __future__ import annotations

import os
from contextlib import suppress

from commands.port.remote_work import Json, WorkSite
from leoronic.shared.file_status import is_touched_since
from node.contents.filesystem import status_of
from node.software import likeness, probing, profile
from node.view.caller.fetch_notes import FetchNotes
from node.view.places import is_within


def replaced_programs(site: WorkSite, request: Json) -> Json:
    """A remote function: return what a job calls or has fetched, and has changed."""
    job, directory, since_ns, builds, variables = request
    environ = dict(site.environ)
    if variables:
        with suppress(OSError, ValueError):  # They have been evicted.
            environ.update(profile.read_variables(site.contents.path(variables)).values)
    found = ((probing.find_program(name, environ), build) for name, build in builds)
    paths = [
        path for path, build in found if path and not likeness.is_build(path, build)
    ]
    paths += FetchNotes(site.state).varied(job)
    top = os.path.realpath(directory)
    replaced = set()
    for path in paths:
        real = os.path.realpath(path)
        found_now = filter(None, map(status_of, (path, real)))
        is_new = any(is_touched_since(each, since_ns) for each in found_now)
        if is_new and not is_within(real, top):
            replaced.add(real)
    return sorted(replaced)
