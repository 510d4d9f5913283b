"""Tasks that are added inside a view. Blocks, so it runs in a thread.

Their directory is that of their parent's view, and so is served by the parent's node.
Their programs are the parent's too, so its caller is their submitter.
"""

from __future__ import annotations

import os

from commands.port.errors import UsageError
from commands.software.survey import Survey
from node.software import probing
from node.view.directory_index import ParentTask
from records.submitter import PROGRAM, split_requirement


def inherited(survey: Survey, parent: ParentTask, root: str, path: str) -> Survey:
    """Return a survey of this node as that of the machine which a running task sees.

    `root` leads into that task's view, and `path` is its PATH.
    """
    texts = (*survey.submitter.required, *survey.absent)
    called = {
        text: name
        for text, (kind, name) in zip(texts, map(split_requirement, texts))
        if kind == PROGRAM and "/" not in name
    }
    folders = [root + folder for folder in probing.path_folders({"PATH": path})]
    names = {n for n in called.values() for f in folders if os.path.lexists(f"{f}/{n}")}
    is_at_home = survey.submitter.node == parent.submitter.node
    if survey.secrets and not is_at_home:
        raise UsageError(
            f"no other machine has ${survey.secrets[0]}. Add: {survey.env_options}"
        )
    submitter = survey.submitter._replace(
        staying=(survey.submitter if is_at_home else parent.submitter).staying,
        node=parent.submitter.node,
        system=parent.submitter.system,
        site=parent.submitter.site,
        required=tuple(text for text, name in called.items() if name in names),
        builds=parent.submitter.builds,
        packages=parent.submitter.packages,
        links=(),
        is_nested=True,
    )
    # The parent may have extended its PATH, so no absence is certain.
    absent = {text: False for text, name in called.items() if name not in names}
    return survey._replace(submitter=submitter, absent=absent)
