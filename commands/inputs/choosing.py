"""The remote generator that chooses and stores the input files of a call's tasks.

It runs in a thread on the caller's machine, once for each call. file_plan.py decides
which files those are.

Choosing takes longer than a user should wait for the first task of a library. So a long
map that waits is taken in *portions* of rows, each with a survey and an index of its
own, as if it had been added later. The files that all tasks share are read only once.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Generator, Iterator, Mapping, Sequence, cast

from commands.bash import compilers
from commands.inputs.copy_plan import CopyPlan
from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import (
    UNSENDABLE,
    ChosenInputs,
    InputPart,
    InputRequest,
)
from commands.inputs.job_disks import disks_of_directory
from commands.inputs.portions import portions_of, with_disks
from commands.inputs.surveying import ROWS_TRIED, survey_of
from commands.port.remote_work import Json, SiteUnreachable, WorkSite
from commands.port.wording import quoted
from leoronic.shared.file_choice import Omission, Reason
from leoronic.shared.tree import Tree, view_root
from node.errors import FileChanged
from node.software.probing import find_program
from node.workspace.snapshot import Inputs
from records.compat import NamedTuple
from records.digests import is_in_place
from records.needs import File
from records.noted_disks import Disks

if TYPE_CHECKING:
    from commands.inputs.promising import Promiser


def choose_in_batches(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: choose and store the files for an InputRequest.

    For each portion, it yields a Survey if the request has a shell, then ChosenInputs
    with the first batch of inputs, and then each further batch.
    """
    request = InputRequest(*fields)
    began_ns = time.time_ns()
    tree = tree_of(site, request)
    first, *later = portions_of(request)
    plan = plan_for(site, tree, request, first)
    promiser = None
    if request.receipts is not None and request.chosen_rows and not request.is_dry_run:
        from commands.inputs.promising import Promiser

        promiser = Promiser(site, tree, request, began_ns)
    disks = yield from _answer(site, tree, request, plan, promiser)
    rows = cast("list[Sequence[str]]", request.rows)

    def answer(portion: range) -> Iterator[Json]:
        plan.choose(portion)
        return _answer(site, tree, request, plan, promiser)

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
    site: WorkSite,
    tree: Tree,
    request: InputRequest,
    plan: FilePlan,
    promiser: Promiser | None,
) -> Generator[Json, None, Disks]:
    """Yield the replies for the portion of a plan, and return its disks."""
    shared = plan.shared_part()
    parts = list(plan.parts)
    code = plan.code()
    survey = None
    surveys = []
    disks = (
        disks_of_directory(site, tree) if request.no_send or not request.shell else ()
    )
    if request.shell is not None:
        survey = survey_of(site, tree, request, plan, code)
        surveys.append(survey)
        disks = disks or survey.disks
        # With an index of the directory, a task can still get any sendable file later.
        if survey.is_listed and not request.is_dry_run:
            shared, *parts = (part.omitting(UNSENDABLE) for part in (shared, *parts))
        # If a program is absent, the call may be refused, so the survey goes at once.
        # Otherwise it goes with the inputs, which wakes the event loop only once.
        if survey.absent:
            yield surveys.pop()
    if request.is_dry_run:
        stored = _measure(site, tree, plan, shared, parts)
    else:
        stored = _store(site, plan, shared, parts, request.may_split)
    count = len(stored.first_batch)
    if promiser is not None:
        promiser.promise(plan, survey, stored.versions, count)
    yield from surveys
    yield ChosenInputs(
        roots=tree.roots,
        shared=stored.shared,
        parts=parts,
        inputs=stored.first_batch,
        indexes=plan.indexes,
        size=stored.size,
        small_files=list(plan.nearby),
        variables_read={**code.variables, **plan.read_by_others},
        outside=plan.outside,
        copies=stored.copies._replace(in_place=()),
        disks=disks,
        nearby=stored.nearby,
    )
    for batch in stored.later_batches:
        count += len(batch)
        if promiser is not None:
            promiser.promise(plan, survey, stored.versions, count)
        yield batch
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
        first_batch=[Inputs((), ())] * len(parts),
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
        environ = request.environ(site)
        programs = compilers.programs_if_compiling(request.commands[0])
        if programs and all(find_program(name, environ) for name in programs):
            plan = FilePlan(request, tree, has_views=True, is_lean=True)
            plan.choose(rows)
            if not tree.followed:  # Only an index shows what is behind such a link.
                return plan
    plan = FilePlan(request, tree, site.serves_views)
    plan.choose(rows)
    return plan


def first_changed(site: WorkSite, files: Json) -> Json:
    """A remote function: return the path of a file in place that has changed, or ''.

    `files` has the names of some tasks' inputs, by their digests.
    """
    originals = site.contents.originals
    for digest, name in files.items():
        unlisted = originals.table.owned_by(digest) if digest in originals.sizes else []
        for each in filter(is_in_place, [digest, *(r.digest for r in unlisted)]):
            try:
                originals.locate(each)
            except FileChanged as error:
                return name if each == digest else error.path
            except FileNotFoundError:
                return name
    return ""
