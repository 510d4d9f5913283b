"""The remote generator that chooses and stores the input files of a call's tasks.

It runs in a thread on the caller's machine, once for each call. A map's command is
analysed once: what it names without placeholders is shared by all tasks, and only the
rest is looked up for each row.
"""

from __future__ import annotations

import glob
import os
import re
import time
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Collection, Iterable, Iterator, Mapping, Sequence

from commands.bash import compilers, syntax
from commands.bash.known_programs import looks_like_code
from commands.bash.mentions import Extent, Mention, Mentions, find_mentions
from commands.bash.placeholders import Fields, RowKind, Template
from commands.bash.scanner import MARKER
from commands.inputs import local_ties, own_logs, slurm_scripts, unkept_status
from commands.inputs.copy_plan import CallFiles, Copying, CopyPlan, plan_copies
from commands.inputs.directory_listing import with_index
from commands.inputs.job_disks import disks_of_directory
from commands.inputs.outside_paths import OutsidePaths
from commands.inputs.outside_targets import TargetCollector
from commands.inputs.outside_versions import (
    SpelledPaths,
    SpellingCollector,
    note_versions,
    without_outputs,
)
from commands.inputs.selection import Selector
from commands.port.errors import UsageError, invalid_argument
from commands.port.remote_work import Json, SiteUnreachable, WorkSite
from commands.port.wording import quoted
from commands.software import code_variables
from commands.software.searches import once_per_text
from commands.software.survey import Shell, Survey, Surveyor
from leoronic.inputs.file_choice import FileChoice, Omission, Reason
from leoronic.inputs.file_status import has_exact_times, is_touched_since
from leoronic.inputs.privacy import (
    Consent,
    PrivacyFilter,
    credentials_around,
    is_private_umask,
)
from leoronic.inputs.tree import Outside, Tree, view_root
from node.software.job_setting import OF_ONE_MACHINE
from node.software.probing import ENVIRONMENT_MARKS, find_program
from node.view.caller.indexing import VIEWLESS_ENTRIES_MAX, Claims
from node.workspace.snapshot import Inputs, Snapshot
from records.compat import NamedTuple
from records.needs import File, Layer
from records.noted_disks import Disks, parse_disks
from records.targets import OutsideTarget, Sharing

# A task with --after lists at most this many names to look for among the results of
# earlier tasks. If it has more, it takes all those results.
NAMED_MAX = 500
# The Snakemake plugin sets these two variables with --env.
UNLISTED = "leoronic_unlisted"  # a path that the tasks are not to see
GUESSED = "leoronic_guessed"  # how many of the last --send options are its guesses
# Variables that begin like this describe the run, so their values name no input.
RUN_VARIABLES = ("LEORONIC_", "PWD", "OLDPWD", "TMP")
UNSENDABLE = [reason for reason in Reason if not reason.can_be_sent]
ROWS_TRIED = 20  # rows searched for servers' addresses; the others are probably alike
# A compiler's index has at most this many entries. Listing so few costs less than
# answering a view's requests for them.
LEAN_ENTRIES_MAX = 200
INDEX_FROM_ROWS = 200  # from here on, one listing is cheaper than a lookup for each row


class InputRequest(NamedTuple):
    """A request to choose the input files for the tasks of one call.

    It has either one command with placeholders, or one command for each row.
    """

    directory: str
    commands: Sequence[str]
    rows: Sequence[Sequence[str]]
    is_map: bool = False  # whether the command has placeholders
    columns: int = 0  # as in Fields
    names: Mapping[str, int] = {}
    row_kind: RowKind = RowKind.COLUMNS
    sends: Sequence[str] = ()  # --send
    no_send: bool = False
    variables: Mapping[str, str] = {}
    stdin: str = ""  # if it is short; it may list files
    other_values: Sequence[str] = ()  # of the same map, besides `rows`
    has_after: bool = False
    is_dry_run: bool = False
    wants_versions: bool = False
    may_split: bool = False  # whether the inputs may be stored in several batches
    shell: Shell | None = None  # None: the tasks have their nodes' software, as it is
    staged: str = ""  # the folder in which a pool has put its own choice
    umask: int | None = None  # the caller's, if it is known
    can_mount: bool = True  # whether the caller's own machine has views
    copying: Copying = Copying.ALWAYS
    trusts_views: bool = False  # whether the tasks can do without weaker ways
    shell_pid: str = ""  # of a map's caller; see own_logs.py

    def known_variables(self) -> dict[str, str]:
        """Return the variables with which the command's words are expanded."""
        shell = Shell(*self.shell or ())
        exported = shell.variables if shell.sends_variables else {}
        names = (name for name in shell.referred if not OF_ONE_MACHINE.fullmatch(name))
        return {**{n: exported[n] for n in names if n in exported}, **self.variables}


class InputPart(NamedTuple):
    """The files that all tasks of a call get, or that one task gets in addition."""

    paths: Sequence[str]  # every entry
    named: Sequence[str]  # the files and whole directories that were asked for
    omitted: Sequence[Omission]
    # Names to look for among the results of earlier tasks; None: it takes all of them.
    wanted: Sequence[str] | None

    def omitting(self, reasons: Sequence[Reason]) -> InputPart:
        """Return a copy that keeps only the omissions with one of these reasons."""
        return self._replace(omitted=[o for o in self.omitted if o.reason in reasons])


_NOTHING = InputPart((), (), (), ())


class ChosenInputs(NamedTuple):
    """The files chosen for a call. Rows with equal inputs share one of `parts`."""

    roots: Sequence[str]  # the absolute paths that lead to the caller's directory
    shared: InputPart
    parts: Sequence[InputPart]
    inputs: list[Inputs]  # for each part that is stored so far, with the shared one
    indexes: Sequence[int]  # for each row, into `parts` and `inputs`
    size: int  # of all files, in bytes
    small_files: Sequence[str]  # sent only because the command runs code
    versions: Mapping[str, str]  # by path, if the request asked for them
    variables_read: Mapping[str, str]  # variable -> a sent file whose code reads it
    chosen_at: float  # by the wall clock of the caller's machine
    outside: Sequence[str]  # directories outside that the command may write to
    spellings: SpelledPaths = SpelledPaths()  # if the request asked for versions
    copies: CopyPlan = CopyPlan()  # without the paths that are in place
    logs: Sequence[str] = ()  # the files to which the call's own output goes
    targets: Sequence[Sequence[OutsideTarget]] = ()  # by row, if any row has some
    outside_results: Collection[str] = ()  # the paths of those that are results
    disks: Disks = ()


def choose_in_batches(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: choose and store the files for an InputRequest.

    It yields a Survey if the request has a shell, then ChosenInputs with the first
    batch of inputs, and then each further batch.
    """
    request = InputRequest(*fields)
    chosen_at = time.time()
    try:
        tree = Tree(request.directory, site.is_protected)
    except OSError as error:
        message = f"cannot read {quoted(request.directory)}: {error.strerror}"
        raise SiteUnreachable(message) from None
    plan = _plan_for(site, tree, request)
    shared = plan.shared_part()
    parts = list(plan.parts)
    code = plan.code()
    surveys = []
    disks = (
        disks_of_directory(site, tree) if request.no_send or not request.shell else ()
    )
    if request.shell is not None:
        surveys.append(_survey(site, tree, request, plan, code))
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
        small_files=[p for p in plan.small_files if os.path.isfile(tree.full(p))],
        versions=stored.versions if request.wants_versions else {},
        variables_read={**code.variables, **plan.read_by_others},
        chosen_at=chosen_at,
        outside=plan.outside,
        spellings=plan.spellings if request.wants_versions else SpelledPaths(),
        copies=stored.copies._replace(in_place=()),
        logs=own_logs.logs_of(request.shell_pid),
        targets=plan.targets.finish(site.state, request.is_map) if has_targets else (),
        disks=disks,
    )
    yield from stored.later_batches


class _Stored(NamedTuple):
    """The outcome of storing the chosen files, as far as the first batch."""

    shared: InputPart  # with an omission for each file that kept changing
    first_batch: list[Inputs]
    later_batches: Iterator[list[Inputs]]  # Each is stored when it is asked for.
    size: int  # of all files, in bytes
    versions: Mapping[str, str]  # by path
    copies: CopyPlan


def _store(
    site: WorkSite,
    plan: _Plan,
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
    )


def _measure(
    site: WorkSite,
    tree: Tree,
    plan: _Plan,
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


def _plan_for(site: WorkSite, tree: Tree, request: InputRequest) -> _Plan:
    """Choose the files for a request.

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
            plan = _Plan(request, tree, has_views=True, is_lean=True)
            if not tree.followed:  # Only an index shows what is behind such a link.
                return plan
    return _Plan(request, tree, site.serves_views)


def _survey(
    site: WorkSite,
    tree: Tree,
    request: InputRequest,
    plan: _Plan,
    code: code_variables.Code,
) -> Survey:
    """Find what the tasks need of the caller's software and of files not sent.

    This includes the paths outside the directory, and the directory's index.
    """
    parts = [plan.shared_part(), *plan.parts]
    shell = Shell(*request.shell or ())
    given = request.variables
    stores = not request.is_dry_run
    surveyor = Surveyor(site, tree, shell, given, _whole_paths(parts[:2]))
    survey = surveyor.survey(request.commands, code, stores)
    if request.no_send:
        return survey._replace(submitter=survey.submitter._replace(serves_views=False))
    omitted = (omission for part in parts for omission in part.omitted)
    large = {each.path for each in omitted if each.reason is Reason.LARGE_DIRECTORY}
    sent = {path for part in parts for path in part.paths}
    claims = plan.claims(sent, large)
    environ = {**site.environ, **shell.variables, **given}
    others = code_variables.other_code(tree, request.commands[0], code, environ)
    if code.is_run and request.stdin and not code.commands:  # It may be the script.
        others["-"] = request.stdin
    code = code._replace(texts={**code.texts, **others})
    for path, text in others.items():
        plan.read_by_others.update(
            dict.fromkeys(code_variables.looked_up_in(text), path)
        )
    survey = _with_local_ties(survey, tree, request, code, environ)._replace(
        warnings=slurm_scripts.ignored_directives(request.commands[0], code.texts)
    )
    submitter = survey.submitter._replace(lacks_neighbours=plan.is_lean)
    if UNLISTED not in given:  # Snakemake's jobs check their own paths.
        outside = plan.outside_paths(code, environ)
        outside.add_repositories(sent.union(f"{path}/" for path in large), environ)
        submitter = outside.applied_to(submitter)
        claims = claims._replace(spelled=outside.in_code)
    if plan.may_use_unsent(has_other_code=bool(others)):
        texts = {**code.texts, "": " ".join([*request.commands, *large])}
        words = {word for path, text in texts.items() for word in _words_in(path, text)}
        claims = claims._replace(words=words)
        if plan.is_lean and has_exact_times(os.stat(tree.top)):
            claims = claims._replace(entries_max=LEAN_ENTRIES_MAX)
        if not (request.can_mount and submitter.serves_views):
            claims = claims._replace(entries_max=VIEWLESS_ENTRIES_MAX)
    claims = claims._replace(keeps_names=stores and site.serves_views)
    survey = with_index(
        survey._replace(submitter=submitter), site, tree, claims, environ, stores
    )
    if request.is_map or request.other_values:  # A later map may continue this one.
        plan.find_spellings(code, [name for name, _ in submitter.builds], environ)
        if stores:
            note_versions(site.state, survey.submitter.listed_us, plan.spellings)
    return survey


@once_per_text
def _words_in(path: str, text: str) -> tuple[str, ...]:
    return tuple(set(re.findall(r"[\w.+-]+", text)))


def _with_local_ties(
    survey: Survey,
    tree: Tree,
    request: InputRequest,
    code: code_variables.Code,
    environ: Mapping[str, str],
) -> Survey:
    """Add what ties the tasks to this machine, since no view can show it to them.

    That is a local server, a held lock, or a part of a file's status that copies lack.
    """
    command = request.commands[0]
    rows = request.rows[:ROWS_TRIED]
    names = {*Shell(*request.shell or ()).referred, *code.variables, *request.variables}
    lines = [*request.commands[:ROWS_TRIED], *(environ.get(n, "") for n in names)]
    lines += [
        command.replace("{}", " ".join(row)) + " " + " ".join(row) for row in rows
    ]
    texts = code.texts.values()
    submitter = survey.submitter._replace(server=local_ties.server_used(lines, texts))
    locked = local_ties.lock_held([*lines, *texts], tree.top, environ.get("HOME", ""))
    unkept = unkept_status.first_use([*lines, *texts])
    return survey._replace(submitter=submitter, locked=locked, unkept_status=unkept)


def _whole_paths(parts: Sequence[InputPart]) -> set[str]:
    """Return the environments that are sent, and what was left out although named."""
    marks = (p for part in parts for p in part.paths if p.endswith(ENVIRONMENT_MARKS))
    omitted = (omission.path for part in parts for omission in part.omitted)
    return {*map(os.path.dirname, marks), *omitted}


def parse_reply(fields: Json) -> ChosenInputs:
    """Read ChosenInputs from their JSON form."""
    reply = ChosenInputs(*fields)
    reply = reply._replace(spellings=SpelledPaths(*reply.spellings))
    targets = [
        tuple(
            OutsideTarget(path, Sharing(sharing), is_old)
            for path, sharing, is_old in row
        )
        for row in reply.targets
    ]
    results = {each.path for row in targets for each in row if each.is_result}
    reply = reply._replace(targets=targets, outside_results=results)
    reply = reply._replace(
        copies=CopyPlan(*reply.copies), disks=parse_disks(reply.disks)
    )
    shared = _parse_part(reply.shared)
    parts = list(map(_parse_part, reply.parts))
    return reply._replace(shared=shared, parts=parts, inputs=parse_inputs(reply.inputs))


def parse_inputs(fields: Json) -> list[Inputs]:
    """Read a batch of inputs from its JSON form."""
    return [
        Inputs(
            tuple(File(*file) for file in files),
            tuple(Layer(manifest, tuple(only)) for manifest, only in layers),
            *rest,
        )
        for files, layers, *rest in fields
    ]


def _parse_part(fields: Json) -> InputPart:
    paths, named, omitted, wanted = fields
    omissions = [
        Omission(path, Reason(why), is_named) for path, why, is_named in omitted
    ]
    return InputPart(paths, named, omissions, wanted)


def existing_paths(site: WorkSite, request: Json) -> Json:
    """A remote function: map the paths that exist in a directory to their plain form.

    If a time is given, only what has not changed since then counts. Otherwise those
    outside the directory count too, and become absolute.
    """
    directory, paths, since = request
    existing = {}
    with suppress(OSError):
        tree = Tree(directory, site.is_protected)
        for path in paths:
            try:
                location = tree.locate(path)
            except Outside:
                full = os.path.join(tree.top, path)
                if since is None and "\0" not in full and os.path.exists(full):
                    existing[path] = os.path.realpath(full)
                continue
            status = location.status
            if status is not None and location.path:
                if not (since and is_touched_since(status, int(since * 1e9))):
                    existing[path] = location.path
    return existing


class _Plan:
    """The choice of files for all rows of a request."""

    def __init__(
        self,
        request: InputRequest,
        tree: Tree,
        has_views: bool = False,
        is_lean: bool = False,
    ) -> None:
        self.is_lean = is_lean  # Neither neighbours nor whole folders are sent.
        self._request = request
        self._tree = tree
        self._has_views = has_views
        shell = Shell(*request.shell or ())
        home = shell.variables.get("HOME") or os.path.expanduser("~")
        consent = Consent(ignores_modes=is_private_umask(request.umask))
        self.privacy = PrivacyFilter(credentials_around(tree.top, home), consent)
        is_guarded = request.shell is not None and not request.no_send
        privacy = self.privacy if is_guarded else None
        self._selector = Selector(tree, request.commands, privacy, home, not is_lean)
        self._outside = OutsidePaths(tree, home, request.commands)
        self._spelled = SpellingCollector(tree, home)
        self.spellings = SpelledPaths()
        self.targets = TargetCollector(self._spelled.outside_path)
        self._computes_names = False
        self._shared = FileChoice()
        self._shared_wanted: list[str] | None = []
        self.parts: dict[InputPart, int] = {}  # each distinct part, with its index
        self.indexes: list[int] = []  # for each row, the index of its part
        self.read_by_others: dict[str, str] = {}  # as Code.variables, for awk's scripts
        guessed = request.variables.get(GUESSED, "")
        given = len(request.sends) - (int(guessed) if guessed.isdecimal() else 0)
        for number, path in enumerate(request.sends):
            self._send(path, is_guess=number >= given)
        if request.no_send:
            self._shared_wanted = None
            self.parts[InputPart((), (), (), None)] = 0
            self.indexes = [0] * len(request.rows)
        else:
            self._choose()
        before = set(self._shared.paths)
        self._shared.runs_code |= is_lean
        if self._shared.runs_code and not is_lean:
            self._selector.add_small_files(self._shared, self._value_paths())
        named = before.union(*(part.paths for part in self.parts))
        self.small_files = {path for path in self._shared.paths if path not in named}

    def shared_part(self) -> InputPart:
        """Return what every task gets."""
        return _part_of(self._shared, self._shared_wanted)

    @property
    def outside(self) -> list[str]:
        """The directories outside the tree that the command may write to."""
        return list(self._selector.outside)

    def claims(self, sent: set[str], too_large: set[str]) -> Claims:
        """Return what the directory's index must know about this choice of files.

        `too_large` are the named directories that were left out for their size.
        """
        return Claims(
            outside=self._selector.named_outside,
            sent=sent,
            unignored=too_large | self._selector.unsent_folders,
            unlisted=self._request.variables.get(UNLISTED, ""),
            consent=self.privacy.consent,
            withheld=self.withheld(),
        )

    def withheld(self) -> set[str]:
        """Return the files that some task would have been sent, but for the filter."""
        omitted = (
            o for part in (self.shared_part(), *self.parts) for o in part.omitted
        )
        return {
            path
            for path, reason, is_named in omitted
            if reason is Reason.CREDENTIAL or (reason is Reason.PRIVATE and is_named)
        }

    def outside_paths(
        self, code: code_variables.Code, environ: Mapping[str, str]
    ) -> OutsidePaths:
        """Return the outside paths that the call, its lists and its code contain."""
        for path in self._request.sends:
            self._outside.add_mention(Mention(path))
        self._outside.is_reading_line = False
        for mention in self._selector.listed_outside:
            self._outside.add_mention(mention)
        for path, text in code.texts.items():
            self._outside.add_code(path, text)
        for mention in _in_variables(code.variables, environ):
            self._outside.add_mention(mention)
        return self._outside

    def find_spellings(
        self, code: code_variables.Code, called: list[str], environ: Mapping[str, str]
    ) -> None:
        """Complete `spellings`, given the programs that the line calls."""
        self._spelled.add_shared(map(Mention, self._request.sends))
        self._spelled.add_shared(self._selector.listed_outside)
        texts = [without_outputs(*each) for each in code.texts.items()]
        read = [name for name in code.variables if any(name in text for text in texts)]
        self._spelled.add_shared(_in_variables(read, environ))
        self.spellings = self._spelled.finish(code.texts, called, environ)

    def may_use_unsent(self, has_other_code: bool) -> bool:
        """Return whether a task may use files of the directory that it is not sent."""
        shared = self.shared_part()
        for part in (shared, *self.parts):
            reasons = (each.reason for each in part.omitted if each.is_named)
            if any(each.can_be_sent and not each.is_withheld for each in reasons):
                return True
        has_all = "." in shared.named or all("." in part.named for part in self.parts)
        runs_code = self._shared.runs_code or has_other_code
        return (runs_code or self._computes_names) and not has_all

    def copies(self, site: WorkSite, sizes: Mapping[str, int]) -> CopyPlan:
        """Decide which of the chosen files, with these sizes, are copied."""
        request = self._request
        top = self._tree.top
        shared = set(self._shared.paths)
        common: set[str] = set()
        if len(request.rows) > 1:
            first, *others = (part.paths for part in self.parts)
            common = shared.union(set(first).intersection(*others))
        is_forced = self._selector.is_forced
        files = CallFiles(top, sizes, shared, common, self.small_files, is_forced)
        # The files in another task's view end with that task.
        copying = Copying.ALWAYS if view_root(top) else Copying(request.copying)
        return plan_copies(site.contents, files, copying)

    def snapshot(
        self, site: WorkSite, lists: Sequence[Sequence[str]]
    ) -> tuple[Snapshot, CopyPlan]:
        """Return a Snapshot for these lists of paths, and which files it will copy."""
        tree = self._tree
        runs_code = self._shared.runs_code
        reach = partial(self._selector.reach, runs_code=runs_code)
        snapshot = Snapshot(
            site.contents, tree.top, tree.followed, self.small_files, reach
        )
        copies = self.copies(site, snapshot.sizes(lists))
        if copies.in_place:
            from node.workspace.inputs_in_place import InputsInPlace

            paths = set(copies.in_place)
            has_after = self._request.has_after
            snapshot.in_place = InputsInPlace(
                site.contents, site.lasting_id, paths, has_after
            )
        return snapshot, copies

    def code(self) -> code_variables.Code:
        """Search the code among the chosen files for variables, paths and commands."""
        if not self._shared.runs_code:
            return code_variables.Code()
        own = (path for part in self.parts for path in part.named)
        named = islice(chain(self._shared.named, own), code_variables.FILES_MAX)
        command = self._request.commands[0]
        nearby = sorted(self.small_files)
        first = islice(self.parts, 1)  # A named folder may have code too.
        others = set(self._shared.paths).union(*(part.paths for part in first))
        nearby += sorted(filter(looks_like_code, others - self.small_files))
        if all(map(compilers.programs_if_compiling, self._request.commands)):
            return code_variables.includes(self._tree, named, nearby)
        return code_variables.search(self._tree, command, named, nearby)

    def _send(self, path: str, is_guess: bool) -> None:
        try:
            if not self._selector.force(self._shared, path or "/", is_guess):
                raise UsageError(
                    f"cannot --send {quoted(path)}: No such file or directory"
                )
        except Outside:
            full = os.path.join(self._tree.top, os.path.expanduser(path))
            if self._has_views and (os.path.exists(full) or glob.glob(full)):
                return self._selector.force_outside(path)
            remedy = "Name something in this directory, or link to it from here"
            if self._has_views:
                remedy = "There is no such file or directory"
            raise invalid_argument("--send", path, remedy) from None
        for omission in self._shared.omitted:
            if (
                omission.path == os.path.normpath(path)
                and not omission.reason.is_withheld
            ):
                raise UsageError(
                    f"cannot --send {quoted(path)}: {omission.reason.value}"
                )
        if self._shared_wanted is not None:
            self._shared_wanted += self._wanted([Mention(path)]) or ()

    def _choose(self) -> None:
        if len(self._request.rows) >= INDEX_FROM_ROWS:
            self._tree.index()
        for mentions in self._mentions_by_row():
            self._spelled.add_row(mentions.paths)
            part = self._part_for(mentions)
            self.targets.add_row(mentions.paths, part.named)
            self.indexes.append(self.parts.setdefault(part, len(self.parts)))

    def _part_for(self, mentions: Mentions) -> InputPart:
        self._note(mentions)
        paths = [
            mention
            for mention in mentions.paths
            if mention.is_pattern or not self._tree.cannot_exist(mention.path)
        ]
        wanted = None if mentions.reads_lists else self._wanted(mentions.paths)
        if not (paths or mentions.runs_code or mentions.reads_lists or wanted != []):
            return _NOTHING
        choice = FileChoice()
        self._apply(choice, mentions._replace(paths=paths))
        self._shared.runs_code |= choice.runs_code
        return _part_of(choice, None if choice.runs_code else wanted)

    def _mentions_by_row(self) -> Iterator[Mentions]:
        """Yield what each row names for itself, after choosing what all rows name."""
        request = self._request
        variables = self._request.known_variables()
        if len(request.commands) > 1 or not request.is_map:
            for command, row in zip(request.commands, request.rows):
                mentions = find_mentions(syntax.parse(command), variables)
                yield mentions._replace(paths=[*mentions.paths, *_values_as_paths(row)])
            return
        fields = Fields(request.columns, request.names, kind=RowKind(request.row_kind))
        template = Template(request.commands[0], fields)
        mentions = find_mentions(template.lines[0], variables)
        varying = [each for each in mentions.paths if MARKER.search(each.path)]
        fixed = [each for each in mentions.paths if not MARKER.search(each.path)]
        self._note(mentions._replace(paths=fixed))
        self._spelled.add_shared(fixed)
        self._apply(self._shared, mentions._replace(paths=fixed))
        self.targets.add_shared(fixed, self._shared.named)
        wanted = None if self._shared.runs_code else self._wanted(fixed)
        if wanted is None or self._shared_wanted is None:
            self._shared_wanted = None
        else:
            self._shared_wanted += wanted
        for number, row in enumerate(request.rows, 1):
            paths = _bind(varying, template, number, row)
            yield Mentions(
                paths=[*paths, *_values_as_paths(row, paths)],
                runs_code=False,
                reads_lists=mentions.reads_lists,
            )

    def _note(self, mentions: Mentions) -> None:
        self._computes_names |= mentions.reads_lists
        for mention in mentions.paths:
            self._outside.add_mention(mention)

    def _apply(self, choice: FileChoice, mentions: Mentions) -> None:
        choice.runs_code |= mentions.runs_code
        for mention in mentions.paths:
            self._selector.add(choice, mention)
        if mentions.reads_lists:
            self._selector.add_listed(choice, list(choice.named))
            self._selector.add_names(choice, self._request.stdin)

    def _value_paths(self) -> set[str]:
        """Return the paths that the values of the map name."""
        paths = set()
        for row in (*self._request.rows, self._request.other_values):
            for value in row:
                with suppress(Outside):
                    paths.add(os.path.normpath(self._tree.relative(value)))
        return paths

    def _wanted(self, mentions: Iterable[Mention]) -> list[str] | None:
        """Return the names to look for among earlier results; None for all results."""
        if not self._request.has_after:
            return []
        names = []
        for mention in mentions:
            try:
                name = os.path.normpath(self._tree.relative(mention.path))
            except Outside:
                continue
            is_everything = name == "." and mention.extent is Extent.WHOLE
            if is_everything or (mention.is_code and "/" in mention.path):
                return None
            if name != "." and not name.startswith(("-", "../")):
                names.append(name)
        return names if len(names) <= NAMED_MAX else None


def _in_variables(
    names: Iterable[str], environ: Mapping[str, str]
) -> Iterator[Mention]:
    """Yield the values of the variables that code reads, as paths."""
    for name in environ.keys() & names:
        if not OF_ONE_MACHINE.fullmatch(name) and not name.startswith(RUN_VARIABLES):
            yield Mention(environ[name], Extent.ENTRY)


def _part_of(choice: FileChoice, wanted: Sequence[str] | None) -> InputPart:
    names = None if wanted is None else tuple(dict.fromkeys(wanted))
    paths = tuple(sorted(choice.paths))
    # The line may name a file after the directory that it is in.
    omitted = tuple(
        o
        for o in choice.omitted
        if not (o.reason.is_withheld and o.path in choice.paths)
    )
    return InputPart(paths, tuple(choice.named), omitted, names)


def _values_as_paths(
    row: Sequence[str], known: Sequence[Mention] = ()
) -> list[Mention]:
    """Return the values as paths, unless the command already uses them as such."""
    covered = {mention.path for mention in known if mention.extent is Extent.WHOLE}
    return [
        Mention(value) for value in row if value.strip("./") and value not in covered
    ]


def _bind(
    mentions: Sequence[Mention], template: Template, number: int, row: Sequence[str]
) -> list[Mention]:
    """Replace the markers in some mentions by the parts of one row."""
    slots = template.slots.items()
    texts = {ord(m): template.fields.texts(slot, number, row) for m, slot in slots}
    bound: dict[Mention, None] = {}
    # With several columns, {} is a word for each of them.
    for column in range(max(map(len, texts.values()), default=0)):
        plain = {code: parts[column % len(parts)] for code, parts in texts.items()}
        for mention in mentions:
            table = plain
            if mention.is_pattern:
                table = {code: glob.escape(part) for code, part in plain.items()}
            path = mention.path.translate(table)
            if path:
                bound[Mention(path, *mention[1:])] = None
    return list(bound)
