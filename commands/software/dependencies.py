"""What a program of the caller needs besides its name. Blocks, so it runs in a thread.

A machine may have a program of the same name and still not the same program: python
without the active venv, sort without the locale, or gcc on another architecture.
"""

from __future__ import annotations

import os
import re
from typing import Iterator, Mapping

from commands.bash import compilers
from leoronic.shared.tree import Outside, Tree
from node.software import probing, system
from node.software.job_setting import MODULE_PATHS
from records.submitter import COMPILER, ENVIRONMENT, LOCALE, PATH, requirement

COLLATING = ("sort", "comm", "join")  # their results depend on the locale's order


def dependencies_of(name: str, environ: Mapping[str, str], tree: Tree) -> Iterator[str]:
    """Yield the requirements that a program of the PATH depends on."""
    found = probing.find_program(name, environ)
    if not found:
        return
    for top in probing.active_environments(environ):
        if found == f"{top}/bin/{name}":
            yield requirement(ENVIRONMENT, top)
    if re.fullmatch(compilers.FOR_OWN_MACHINE, name):
        yield requirement(COMPILER, system.native_code())
    searched = (v for v, pattern in MODULE_PATHS.items() if re.fullmatch(pattern, name))
    for path in (p for each in searched for p in environ.get(each, "").split(":")):
        if os.path.isabs(path) and not is_inside(tree, path) and os.path.exists(path):
            yield requirement(PATH, path)
    order = (
        environ.get("LC_ALL") or environ.get("LC_COLLATE") or environ.get("LANG", "")
    )
    if name in COLLATING and order.partition(".")[0] not in ("", "C", "POSIX"):
        if probing.has_locale(order):
            yield requirement(LOCALE, order)


def is_inside(tree: Tree, path: str) -> bool:
    """Return whether a path is in the caller's directory, by its text."""
    try:
        return not os.path.normpath(tree.relative(path)).startswith("../")
    except Outside:
        return False
