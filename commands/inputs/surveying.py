"""What a call's tasks need besides the chosen files. Blocks, so it runs in a thread."""

from __future__ import annotations

import os
import re
from itertools import chain, islice
from typing import Iterable, Mapping, Sequence

from commands.inputs import slurm_scripts, spelled_servers, unkept_status
from commands.inputs.directory_listing import with_index
from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import UNLISTED, InputPart, InputRequest
from commands.inputs.outside_paths import OutsidePaths
from commands.inputs.secret_use import small_texts, with_secrets
from commands.port.remote_work import WorkSite
from commands.port.wording import quoted, typed_path
from commands.software import code_variables
from commands.software.searches import once_per_text
from commands.software.survey import Shell, Survey, Surveyor
from leoronic.shared.file_choice import Reason
from leoronic.shared.file_status import has_exact_times
from leoronic.shared.tree import Tree, view_root
from node.software.probing import ENVIRONMENT_MARKS, find_program
from node.view.caller.indexing import VIEWLESS_ENTRIES_MAX

ROWS_TRIED = 20  # rows searched for servers' addresses; the others are probably alike
# A compiler's index has at most this many entries, and that of a call that waits has so
# many aside from its files' folders. Listing so few costs less than answering a view's
# requests for them.
LEAN_ENTRIES_MAX = 200
SETTINGS_MAX = 100  # files that are searched for paths
_SETTINGS = re.compile(r"(?i)(?:\.(?:ya?ml|json|toml|ini|cfg|env|txt)|conf(?:ig)?|rc)$")


def survey_of(
    site: WorkSite,
    tree: Tree,
    request: InputRequest,
    plan: FilePlan,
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
    environ = request.environ(site)
    if request.no_send:
        survey = _with_secrets(survey, site, request, plan, code, environ)
        return survey._replace(submitter=survey.submitter._replace(serves_views=False))
    large = _large_folders(parts)
    sent = {path for part in parts for path in part.paths}
    claims = plan.claims(sent, large)
    others = code_variables.other_code(tree, request.commands[0], code, environ)
    if code.is_run and request.stdin and not code.commands:  # It may be the script.
        others["-"] = request.stdin
    code = code._replace(texts={**code.texts, **others})
    for path, text in others.items():
        plan.read_by_others.update(
            dict.fromkeys(code_variables.looked_up_in(text), path)
        )
    survey = _with_local_ties(survey, request, code, environ)._replace(
        warnings=slurm_scripts.ignored_directives(request.commands[0], code.texts)
    )
    survey = _with_secrets(survey, site, request, plan, code, environ)
    if UNLISTED not in given:  # Snakemake's jobs check their own paths.
        outside = plan.outside_paths(code, environ)
        outside.add_repositories(sent.union(f"{path}/" for path in large), environ)
        outside.add_settings(() if request.can_mount else _settings(tree, parts[0]))
        survey = _with_outside(survey, outside, plan, parts)
        claims = claims._replace(spelled=outside.in_code)
    submitter = survey.submitter._replace(lacks_neighbours=plan.is_lean)
    has_view = request.can_mount and submitter.serves_views
    if plan.may_use_unsent(has_other_code=bool(others)):
        texts = {**code.texts, "": " ".join([*request.commands, *large])}
        words = {word for path, text in texts.items() for word in _words_in(path, text)}
        claims = claims._replace(words=words)
        if plan.is_lean and has_exact_times(os.stat(tree.top)):
            claims = claims._replace(entries_max=LEAN_ENTRIES_MAX)
        if not has_view:
            claims = claims._replace(entries_max=VIEWLESS_ENTRIES_MAX)
    is_served = has_view and site.serves_views and not view_root(tree.top)
    if request.lists_on_use and is_served and has_exact_times(os.stat(tree.top)):
        claims = claims._replace(aside_max=LEAN_ENTRIES_MAX)
    claims = claims._replace(keeps_names=stores and site.serves_views)
    survey = survey._replace(submitter=submitter)
    return with_index(survey, site, tree, claims, environ, stores)


def _large_folders(parts: Sequence[InputPart]) -> set[str]:
    """Return the folders that were left out for their size."""
    omitted = (omission for part in parts for omission in part.omitted)
    return {each.path for each in omitted if each.reason is Reason.LARGE_DIRECTORY}


def _settings(tree: Tree, shared: InputPart) -> Iterable[str]:
    """Return the texts that may hold paths, whose use a copy would not notice."""
    paths = islice(filter(_SETTINGS.search, shared.paths), SETTINGS_MAX)
    return map(os.fsdecode, small_texts(map(tree.full, paths)))


def _with_secrets(
    survey: Survey,
    site: WorkSite,
    request: InputRequest,
    plan: FilePlan,
    code: code_variables.Code,
    environ: Mapping[str, str],
) -> Survey:
    """Add the secret variables and the private files that the tasks seem to need."""
    rows = request.chosen_rows[plan.portion.start : plan.portion.stop]
    values = "\n".join(value for index in rows for value in request.rows[index])
    names = {*Shell(*request.shell or ()).referred, *code.variables, *request.variables}
    texts = [*request.commands, values, request.stdin, *code.texts.values(), *names]
    texts += [environ.get(name, "") for name in names]  # They may be evaluated.
    programs = (find_program(name, environ) for name, _ in survey.submitter.builds)
    paths = chain(plan.named_paths(), programs)
    if plan.named_secret and not survey.submitter.home_only:
        # A view would notice too, but perhaps only after the run has had an effect.
        word = plan.named_secret
        why = f"it names {quoted(word)}, which is private"
        why += f". To use others, add: --send {typed_path(word)}"
        survey = survey._replace(submitter=survey.submitter._replace(home_only=why))
    return with_secrets(survey, site.state, request.variables, texts, paths)


def _with_outside(
    survey: Survey, outside: OutsidePaths, plan: FilePlan, parts: Sequence[InputPart]
) -> Survey:
    omitted = (omission for part in parts for omission in part.omitted)
    outputs = (each.path for each in omitted if each.reason is Reason.WRITTEN_OUTSIDE)
    return survey._replace(
        submitter=outside.applied_to(survey.submitter),
        needed_above=outside.needed_above,
        written_outside=plan.outside,
        output_outside=next(outputs, ""),
    )


@once_per_text
def _words_in(path: str, text: str) -> tuple[str, ...]:
    return tuple(set(re.findall(r"[\w.+-]+", text)))


def _with_local_ties(
    survey: Survey,
    request: InputRequest,
    code: code_variables.Code,
    environ: Mapping[str, str],
) -> Survey:
    """Add what ties the tasks to this machine, since no run may notice it.

    That is a local server, or a part of a file's status that copies lack.
    """
    command = request.commands[0]
    rows = request.rows[:ROWS_TRIED]
    names = {*Shell(*request.shell or ()).referred, *code.variables, *request.variables}
    lines = [*request.commands[:ROWS_TRIED], *(environ.get(n, "") for n in names)]
    lines += [
        command.replace("{}", " ".join(row)) + " " + " ".join(row) for row in rows
    ]
    texts = code.texts.values()
    server = spelled_servers.server_used(lines, texts)
    unkept = unkept_status.first_use([*lines, *texts])
    return survey._replace(server=server, unkept_status=unkept)


def _whole_paths(parts: Sequence[InputPart]) -> set[str]:
    """Return the environments that are sent, and what was left out although named."""
    marks = (p for part in parts for p in part.paths if p.endswith(ENVIRONMENT_MARKS))
    omitted = (omission.path for part in parts for omission in part.omitted)
    return {*map(os.path.dirname, marks), *omitted}
