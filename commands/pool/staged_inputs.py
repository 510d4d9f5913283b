"""The remote generator that stores the inputs of a Python pool's tasks.

The pool has chosen them, and copied them at submit; see leoronic/shared/handover.py.
Here they get the links of the real directory, and its index, as a command's inputs do.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from typing import Iterable, Iterator

from commands.inputs.directory_listing import with_index
from commands.inputs.input_request import ChosenInputs, InputPart, InputRequest
from commands.pool.pool_programs import usage_of_pool
from commands.port.errors import UsageError
from commands.port.remote_work import Json, WorkSite
from commands.port.wording import quoted
from commands.software.code_variables import Code
from commands.software.survey import Shell, Survey, Surveyor
from leoronic.shared.handover import DESCRIPTION, FILES, PoolHandover
from leoronic.shared.privacy import Consent, PrivacyFilter, credentials_around
from leoronic.shared.tree import Outside, Tree, join, real_path
from node.contents import sqlite_files
from node.software import exported
from node.store.home_variables import HomeVariables
from node.view.caller.indexing import Claims, signing_key
from node.workspace.run_directory import POOL_COPIES
from node.workspace.snapshot import Snapshot
from records.submitter import IF_ASKED, MISSES_MAX, REMOVE


def store_staged(site: WorkSite, fields: Json) -> Iterator[Json]:
    """A remote generator: answer an InputRequest with a Survey, then ChosenInputs."""
    request = InputRequest(*fields)
    try:
        tree = Tree(request.directory, site.is_protected)
        with open(f"{request.staged}/{DESCRIPTION}", "rb") as file:
            handover = PoolHandover(**json.load(file))
    except OSError as error:
        message = f"cannot read {quoted(error.filename)}: {error.strerror}"
        raise UsageError(message) from None
    except (TypeError, ValueError):
        raise UsageError("the pool is newer than its node. Update that") from None
    sources = _sources(tree, f"{request.staged}/{FILES}")
    survey = _survey(site, tree, request, handover, set(sources))
    snapshot = Snapshot(site.contents, tree.top, tree.followed)
    snapshot.sources = sources
    inputs = snapshot.take(sorted(sources), [()])
    shared = InputPart((), request.sends, (), None)
    own = InputPart((), (), (), None)
    yield survey
    indexes = [0] * len(request.rows)
    yield ChosenInputs(tree.roots, shared, [own], inputs, indexes, 0, (), {}, ())


def _sources(tree: Tree, copies: str) -> dict[str, str]:
    """Return the paths to send, each with its copy; or with '' to take the original."""
    sources: dict[str, str] = {}
    pending = [("", copies)]
    for directory, folder in pending:
        for copy in list(os.scandir(folder)):
            path = join(directory, copy.name)
            is_original = False
            with suppress(Outside):
                found = tree.locate("./" + path)
                if found.is_directory if copy.is_dir() else found.is_file:
                    sources.update((p, "") for p in found.via if p not in sources)
                    path, is_original = found.path, copy.is_dir() or copy.is_symlink()
            source = os.readlink(copy.path) if copy.is_symlink() else copy.path
            sources[path] = "" if is_original else source
            pending += [(path, copy.path)] if copy.is_dir() else []
    sources.pop("", None)
    for path in list(sources):
        database = sqlite_files.database_of(path)
        if database in sources and sqlite_files.is_database(tree.full(database)):
            del sources[path]  # The log is folded in.
    return sources


def _consent(tree: Tree, handover: PoolHandover, home: str, sent: set[str]) -> Consent:
    given = Consent(ignores_modes=handover.ignores_modes)
    privacy = PrivacyFilter(credentials_around(tree.top, home), given)
    for path in handover.sent_outside:
        privacy.allow(path)
    for path in handover.outside:
        privacy.allow_if_private(path)
    # The pool has sent a file from a closed folder only if its calls have opened that.
    for path in filter(os.path.isfile, map(tree.full, sent)):
        privacy.open_way_to(path, real_path(path))
    return privacy.consent


def _located(tree: Tree, paths: Iterable[str]) -> Iterator[str]:
    for path in paths:
        with suppress(Outside):
            yield tree.locate("./" + path).path


def _survey(
    site: WorkSite,
    tree: Tree,
    request: InputRequest,
    handover: PoolHandover,
    sent: set[str],
) -> Survey:
    screened = exported.screen(handover.variables)
    staying = HomeVariables(site.state).keep(screened.staying, signing_key(site.state))
    shell = Shell(screened.travelling, staying=staying)
    survey = Surveyor(site, tree, shell, request.variables, ()).survey((), Code(), True)
    submitter = survey.submitter._replace(
        serves_views=handover.uses_views,
        is_pool=True,
        removals=REMOVE if handover.is_exact else IF_ASKED,
        usage=usage_of_pool(site, request.staged),
        wants_trace=handover.outlives_script,
        is_plain_at_home=handover.is_plain_at_home,
        missed=tuple(handover.missed[-MISSES_MAX:]),
    )
    environ = {**site.environ, **shell.variables, **request.variables}
    environ["PYTHONPATH"] = os.pathsep.join(handover.prefixes)
    claims = Claims(handover.outside, sent, handover.unignored)
    consent = _consent(tree, handover, environ.get("HOME", ""), sent)
    claims = claims._replace(
        consent=consent, withheld=set(_located(tree, handover.withheld))
    )
    survey = survey._replace(submitter=submitter)
    # A user's folder of that name must not add to the pool's copies.
    claims = claims._replace(unlisted=POOL_COPIES)
    return with_index(survey, site, tree, claims, environ, stores=True)
