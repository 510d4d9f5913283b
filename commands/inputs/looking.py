"""The remote generator that looks at the input files of a long map, and reads none.

It makes the same choice as choosing.py, but stores nothing. So --resume can find the
rows that need no task (commands/submit/screening.py). Each file gets the version that
it would have in place, which follows from its status.
"""

from __future__ import annotations

import os
import stat
import time
from contextlib import suppress
from functools import lru_cache, partial
from typing import Callable, Iterator

from commands.inputs import own_logs
from commands.inputs.choosing import plan_for, tree_of
from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import ChosenInputs, InputRequest
from commands.inputs.job_disks import disks_of_directory
from commands.inputs.outside_versions import SpelledPaths
from commands.inputs.portions import portions_of, with_disks
from commands.inputs.surveying import survey_of
from commands.port.remote_work import Json, WorkSite
from leoronic.shared.file_status import stamp_of
from leoronic.shared.tree import Tree
from node.contents.manifest import link_version
from node.contents.sqlite_files import LOGS, logs_beside
from node.workspace.inputs_in_place import name_in_place

UNKNOWN = "unknown"  # a version that equals no other


def look_at_inputs(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: answer an InputRequest with the versions of its files.

    It yields a Survey if the request has a shell, and ChosenInputs for each portion.
    """
    request = InputRequest(*fields)._replace(is_dry_run=True, may_split=True)
    tree = tree_of(site, request)
    first, *later = portions_of(request)
    plan = plan_for(site, tree, request, first)
    is_bare = request.no_send or not request.shell
    disks = disks_of_directory(site, tree) if is_bare else ()
    if request.shell is not None:
        survey = survey_of(site, tree, request, plan, plan.code())
        disks = disks or survey.disks
        yield survey
    logs = own_logs.logs_of(request.shell_pid)
    yield _looked(site, tree, plan, plan.spellings)._replace(logs=logs, disks=disks)

    def answer(portion: range) -> Iterator[Json]:
        plan.choose(portion)
        yield _looked(site, tree, plan, plan.spelled_by_rows())

    for portion in later:
        yield from with_disks(disks, partial(answer, portion))


def _looked(
    site: WorkSite, tree: Tree, plan: FilePlan, spellings: SpelledPaths
) -> ChosenInputs:
    shared = plan.shared_part()
    paths = set(shared.paths).union(*(part.paths for part in plan.parts))
    has_logs = lru_cache(maxsize=None)(_has_logs)
    versions = ((path, _version(site, tree, path, has_logs)) for path in paths)
    return ChosenInputs(
        roots=tree.roots,
        shared=shared,
        parts=list(plan.parts),
        inputs=[],
        indexes=plan.indexes,
        size=0,
        small_files=list(plan.small_files),
        versions={path: version for path, version in versions if version},
        variables_read={},
        chosen_at=time.time(),
        outside=(),
        spellings=spellings,
    )


def _has_logs(folder: str) -> bool:
    """Return False if no database in a folder has a log. That spares many looks."""
    with suppress(OSError):
        return any([name.lower().endswith(LOGS) for name in os.listdir(folder)])
    return True


def _version(
    site: WorkSite, tree: Tree, path: str, has_logs: Callable[[str], bool]
) -> str:
    """Return the version of a file or a link; '' for a directory."""
    full = os.path.join(tree.top, path)
    with suppress(OSError):
        status = os.stat(full) if path in tree.followed else os.lstat(full)
        if stat.S_ISDIR(status.st_mode):
            return ""
        if stat.S_ISLNK(status.st_mode):
            return link_version(os.readlink(full))
        real = os.path.realpath(full) if path in tree.followed else full
        has_log = has_logs(real.rpartition("/")[0]) and logs_beside(real)
        if stat.S_ISREG(status.st_mode) and not has_log:
            return name_in_place(site.lasting_id, full, stamp_of(status))
    return UNKNOWN
