"""Listing the caller's programs for a job. Blocks on the disk, so it runs in a thread.

A machine may have a program of the same name and still not the same program: python
without the active venv, sort without the locale, or gcc on another architecture. The
catalog says what such names depend on, and then they count as missing where that is.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache
from typing import Iterator, Mapping

from commands.bash import compilers
from leoronic.shared.tree import Outside, Tree
from node.software import probing, profile, system
from node.software.job_setting import OF_LOCALE
from records.compat import NamedTuple
from records.submitter import COMPILER, ENVIRONMENT, LOCALE, PATH, requirement

SYSTEM_FOLDER = "/usr/bin"  # an environment that comes after it is not an active one
# Variables that add directories of modules, each with the programs that search them.
MODULE_PATHS = {
    "PYTHONPATH": r"(?:python|pypy)[\d.]*",
    "PERL5LIB": "perl",
    "R_LIBS": "R|Rscript",
    "R_LIBS_USER": "R|Rscript",
    "RUBYLIB": "ruby",
    "NODE_PATH": "node|nodejs",
}
COLLATING = "sort|comm|join"  # their results depend on the locale's order


class ListedCatalog(NamedTuple):
    """A catalog, and the same as a content."""

    catalog: profile.Catalog
    data: bytes

    def needs_of(self, name: str) -> list[str]:
        """Return what a program of the PATH depends on."""
        return [text for text, names in self.catalog.dependent.items() if name in names]


def list_programs(environ: Mapping[str, str], tree: Tree) -> ListedCatalog:
    """Return the catalog for a caller with these variables and this directory."""
    folders = probing.path_folders(environ)
    early = folders[: (folders + [SYSTEM_FOLDER]).index(SYSTEM_FOLDER)]
    parents = (folder[: -len("/bin")] for folder in early if folder.endswith("/bin"))
    locales = {value for name, value in environ.items() if OF_LOCALE.fullmatch(name)}
    return _listed(
        tuple((folder, probing.programs_in(folder)) for folder in folders),
        tuple(filter(probing.is_environment, parents)),
        tuple(sorted(filter(probing.has_locale, locales))),
        tuple(_dependencies(environ, tree)),
    )


def _dependencies(environ: Mapping[str, str], tree: Tree) -> Iterator[tuple[str, str]]:
    """Yield requirements, each with a pattern for the programs that depend on it."""
    yield requirement(COMPILER, system.native_code()), compilers.FOR_OWN_MACHINE
    for name, pattern in MODULE_PATHS.items():
        for path in environ.get(name, "").split(os.pathsep):
            if (
                os.path.isabs(path)
                and not is_inside(tree, path)
                and os.path.exists(path)
            ):
                yield requirement(PATH, path), pattern
    order = environ.get("LC_ALL") or environ.get("LC_COLLATE") or environ.get("LANG")
    if order and order.partition(".")[0] not in ("C", "POSIX"):
        if probing.has_locale(order):
            yield requirement(LOCALE, order), COLLATING


def is_inside(tree: Tree, path: str) -> bool:
    """Return whether a path is in the caller's directory, by its text."""
    try:
        return not os.path.normpath(tree.relative(path)).startswith("../")
    except Outside:
        return False


@lru_cache(maxsize=2)  # Calls come in series, and thousands of names take milliseconds.
def _listed(
    listings: tuple[tuple[str, frozenset[str]], ...],
    environments: tuple[str, ...],
    locales: tuple[str, ...],
    dependencies: tuple[tuple[str, str], ...],
) -> ListedCatalog:
    names: set[str] = set()
    dependent: dict[str, list[str]] = {}
    for folder, programs in listings:
        parent, _, last = folder.rpartition("/")
        if last == "bin" and parent in environments:
            dependent[requirement(ENVIRONMENT, parent)] = sorted(programs - names)
        names |= programs
    for text, pattern in dependencies:
        matching = sorted(filter(re.compile(pattern).fullmatch, names))
        dependent[text] = dependent.get(text, []) + matching
    catalog = profile.Catalog(sorted(names), dependent, environments, locales)
    return ListedCatalog(catalog, profile.encode(catalog))
