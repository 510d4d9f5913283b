"""Which paths belong to a repository of a version control system. Pure."""

from __future__ import annotations

import re
from typing import Sequence

from records.compat import NamedTuple


class RepositoryKind(NamedTuple):
    """Some names in the top folder, the *root*, of one system's repositories."""

    required: Sequence[str]  # Without one of these, it is no repository.
    store: str  # the folder with the history, to which the other files refer
    caches: Sequence[str] = ()  # commands that only read fill these folders


KINDS = {
    ".git": RepositoryKind(("HEAD", "objects", "refs"), "objects"),
    ".hg": RepositoryKind(("requires", "store"), "store", ("cache", "wcache")),
    ".svn": RepositoryKind(("wc.db", "pristine"), "pristine"),
}
_STORES = tuple(f"{name}/{kind.store}" for name, kind in KINDS.items())
_ROOT = re.compile(r"(?:^|/)\.(?:git|hg|svn)(?=/|\Z)")
_BARE_ROOT = re.compile(r"\.git(?=/|\Z)")


def root_of(path: str) -> str:
    """Return the root at or above a path, going by the names alone; or ''."""
    found = _ROOT.search(path) or _BARE_ROOT.search(path)
    return path[: found.end()] if found else ""


def kind_of(root: str) -> RepositoryKind:
    """Return the kind of the repository at a root."""
    return KINDS[root[root.rindex(".") :]]


def is_store(path: str) -> bool:
    """Return whether a path is named like a repository's store."""
    return path.endswith(_STORES)
