"""The remote generator that chooses and stores the input files of a call's tasks.

It runs in a thread on the caller's machine, once for each call. file_plan.py decides
which files those are.

Choosing takes longer than a user should wait for the first task of a library. So a long
map that waits is taken in *portions* of rows, each with a survey and an index of its
own, as if it had been added later. The files that all tasks share are read only once.
"""

from __future__ import annotations

import os
import time
from contextlib import suppress
from functools import partial
from typing import Generator, Iterator, Mapping, Sequence, cast

from commands.bash import compilers
from commands.inputs import own_logs
from commands.inputs.copy_plan import CopyPlan
from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import (
    UNSENDABLE,
    ChosenInputs,
    InputPart,
    InputRequest,
)
from commands.inputs.job_disks import disks_of_directory
from commands.inputs.outside_versions import SpelledPaths
from commands.inputs.portions import portions_of, with_disks
from commands.inputs.surveying import ROWS_TRIED, survey_of
from commands.port.remote_work import Json, SiteUnreachable, WorkSite
from commands.port.wording import quoted
from commands.software.survey import Shell
from leoronic.shared.file_choice import Omission, Reason
from leoronic.shared.tree import Outside, Tree, view_root
from node.software.probing import find_program
from node.workspace.snapshot import Inputs
from records.compat import NamedTuple
from records.needs import File
from records.noted_disks import Disks


def choose_in_batches(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: choose and store the files for an InputRequest.

    For each portion, it yields a Survey if the request has a shell, then ChosenInputs
    with the first batch of inputs, and then each further batch.
    """
    request = InputRequest(*fields)
    chosen_at = time.time()
    tree = tree_of(site, request)
    first, *later = portions_of(request)
    plan = plan_for(site, tree, request, first)
    disks = yield from _answer(site, tree, request, plan, chosen_at)
    rows = cast("list[Sequence[str]]", request.rows)

    def answer(portion: range) -> Iterator[Json]:
        plan.choose(portion)
        return _answer(site, tree, request, plan, chosen_at)

    if later:  # The machines' first tasks need this node's time; see growing.py.
        site.await_reader()
    for portion in later:
        site.contents.first.give_way()
        yield from with_disks(disks, partial(answer, portion))
        if request.only is None:  # They are no longer needed.
            rows[ROWS_TRIED : portion.stop] = [()] * (portion.stop - ROWS_TRIED)


def tree_of(site: WorkSite, request: InputRequest) -> Tree:
    """Return the directory of a request. Raises SiteUnreachable."""
    try:
        return Tree(request.directory, site.is_protected)
    except OSError as error:
        message = f"cannot read {quoted(request.directory)}: {error.strerror}"
        raise SiteUnreachable(message) from None


def _answer(
    site: WorkSite, tree: Tree, request: InputRequest, plan: FilePlan, chosen_at: float
) -> Generator[Json, None, Disks]:
    """Yield the replies for the portion of a plan, and return its disks."""
    shared = plan.shared_part()
    parts = list(plan.parts)
    code = plan.code()
    surveys = []
    disks = (
        disks_of_directory(site, tree) if request.no_send or not request.shell else ()
    )
    if request.shell is not None:
        surveys.append(survey_of(site, tree, request, plan, code))
        disks = disks or surveys[0].disks
        # With an index of the directory, a task can still get any sendable file later.
        if surveys[0].is_listed and not request.is_dry_run:
            shared, *parts = (part.omitting(UNSENDABLE) for part in (shared, *parts))
        # If a program is absent, the call may be refused, so the survey goes at once.
        # Otherwise it goes with the inputs, which wakes the event loop only once.
        if surveys[0].absent:
            yield surveys.pop()
    if request.is_dry_run:
        stored = _measure(site, tree, plan, shared, parts)
    else:
        stored = _store(site, plan, shared, parts, request.may_split)
    yield from surveys
    has_targets = request.shell is not None and not view_root(tree.top)
    yield ChosenInputs(
        roots=tree.roots,
        shared=stored.shared,
        parts=parts,
        inputs=stored.first_batch,
        indexes=plan.indexes,
        size=stored.size,
        small_files=list(plan.nearby),
        versions=stored.versions if request.wants_versions else {},
        variables_read={**code.variables, **plan.read_by_others},
        chosen_at=chosen_at,
        outside=plan.outside,
        spellings=plan.spellings if request.wants_versions else SpelledPaths(),
        copies=stored.copies._replace(in_place=()),
        logs=own_logs.logs_of(request.shell_pid),
        targets=plan.finish_targets(site.state) if has_targets else (),
        disks=disks,
        nearby=stored.nearby,
    )
    yield from stored.later_batches
    return disks


class _Stored(NamedTuple):
    """The outcome of storing the chosen files, as far as the first batch."""

    shared: InputPart  # with an omission for each file that kept changing
    first_batch: list[Inputs]
    later_batches: Iterator[list[Inputs]]  # Each is stored when it is asked for.
    size: int  # of all files, in bytes
    versions: Mapping[str, str]  # by path
    copies: CopyPlan
    nearby: File | None = None  # see Needs


def _store(
    site: WorkSite,
    plan: FilePlan,
    shared: InputPart,
    parts: Sequence[InputPart],
    may_split: bool,
) -> _Stored:
    """Store the first batch of the chosen files; without `may_split`, that is all."""
    own = [part.paths for part in parts]
    snapshot, copies = plan.snapshot(site, [shared.paths, *own])
    batches = snapshot.take_in_batches(shared.paths, own, may_split)
    first_batch = next(batches)
    skipped = [Omission(path, Reason.CHANGING, False) for path in snapshot.skipped]
    return _Stored(
        shared=shared._replace(omitted=[*shared.omitted, *skipped]),
        first_batch=first_batch,
        later_batches=batches,
        size=snapshot.size,
        versions=snapshot.versions,
        copies=copies,
        nearby=snapshot.nearby,
    )


def _measure(
    site: WorkSite,
    tree: Tree,
    plan: FilePlan,
    shared: InputPart,
    parts: Sequence[InputPart],
) -> _Stored:
    """For a dry run: find the sizes of the chosen files, and store nothing."""
    paths = set(shared.paths).union(*(part.paths for part in parts))
    sizes = {path: tree.locate("./" + path).size for path in paths}
    return _Stored(
        shared=shared,
        first_batch=[Inputs((), (), "")] * len(parts),
        later_batches=iter(()),
        size=sum(sizes.values()),
        versions={},
        copies=plan.copies(site, sizes),
    )


def plan_for(
    site: WorkSite, tree: Tree, request: InputRequest, rows: range
) -> FilePlan:
    """Choose the files for the first portion of a request.

    A compiler is sent only the files that it names, if a view can show it the rest.
    """
    has_view = request.can_mount and site.serves_views and not request.no_send
    has_view &= request.trusts_views and tree.top != "/" and not view_root(tree.top)
    if has_view and request.shell is not None:
        environ = {
            **site.environ,
            **Shell(*request.shell).variables,
            **request.variables,
        }
        programs = compilers.programs_if_compiling(request.commands[0])
        if programs and all(find_program(name, environ) for name in programs):
            plan = FilePlan(request, tree, has_views=True, is_lean=True)
            plan.choose(rows)
            if not tree.followed:  # Only an index shows what is behind such a link.
                return plan
    plan = FilePlan(request, tree, site.serves_views)
    plan.choose(rows)
    return plan


def plain_paths(site: WorkSite, request: Json) -> Json:
    """A remote function: map the paths that exist to their form without links.

    Those outside the directory become absolute.
    """
    directory, paths = request
    existing = {}
    with suppress(OSError):
        tree = Tree(directory, site.is_protected)
        for path in paths:
            try:
                location = tree.locate(path)
            except Outside:
                full = os.path.join(tree.top, path)
                if "\0" not in full and os.path.exists(full):
                    existing[path] = os.path.realpath(full)
            else:
                if location.status is not None and location.path:
                    existing[path] = location.path
    return existing
