"""Giving a call's tasks the index of their directory. Blocks, so it runs in a thread.

With it, a task gets what the choice of files has left out: through a view, or in the
place of a dummy.
"""

from __future__ import annotations

import os
import time
from typing import Iterator, Mapping

from commands.inputs.job_disks import disks_of_job
from commands.inputs.nested_calls import inherited
from commands.port.remote_work import WorkSite
from commands.software.survey import Survey, keep_profile
from leoronic.shared.tree import Tree, as_task_sees, view_root
from node.view.caller.indexing import Claims, make_index
from node.view.directory_index import Scope, pack_index
from node.view.places import is_within
from records.submitter import DIRECTORY_NAME


def with_index(
    survey: Survey,
    site: WorkSite,
    tree: Tree,
    claims: Claims,
    environ: Mapping[str, str],
    stores: bool,
) -> Survey:
    """Return a survey with the index among its files. A dry run `stores` nothing."""
    listed_us = time.time_ns() // 1000
    root = view_root(tree.top)
    parent = site.parent_at(root) if root else None
    survey = survey._replace(submitter=survey.submitter._replace(site=site.site))
    if parent is not None:
        survey = inherited(survey, parent, root, environ.get("PATH", ""))
        claims = claims._replace(outer=parent.outer)
    index = make_index(tree, claims, environ, site.state)
    can_be_mounted = as_task_sees(tree.top) != "/" and (parent is not None or not root)
    serves = survey.submitter.serves_views and site.serves_views and can_be_mounted
    files = list(survey.files)
    if stores and (serves or index.is_complete or index.withheld):
        files.append(keep_profile(site.contents, DIRECTORY_NAME, pack_index(index)))
    submitter = survey.submitter._replace(
        serves_views=serves,
        listed_us=listed_us,
        outside=next(filter(_may_be_written, _data_outside(index.scope)), ""),
        is_unlisted=claims.words is not None and not index.is_complete,
    )
    return survey._replace(
        submitter=submitter,
        files=files,
        is_listed=index.is_complete,
        disks=disks_of_job(site, tree, claims, index.scope),
    )


def _data_outside(scope: Scope) -> Iterator[str]:
    for path in (
        *scope.written,
        *filter(scope.is_data, (*scope.named, *scope.spelled)),
    ):
        if not (scope.is_nodes(path) or is_within(path, scope.directory)):
            yield path


def _may_be_written(path: str) -> bool:
    """Words such as the `/x/d` of sed name nothing in a folder that exists."""
    while not os.path.lexists(path):
        path = os.path.dirname(path)
    return path != "/" and os.access(path, os.W_OK)
