"""Which new files outside a job's directory come home from a full view. Pure.

The worker applies these rules to make a result, and the home applies them again.
"""

from __future__ import annotations

from node.view import places
from node.view.directory_index import Scope
from node.view.places import descent, is_within


class OutsideWrites:
    """Decides which of a run's writes outside its directory are dropped.

    Paths are absolute and without links.
    """

    def __init__(self, scope: Scope) -> None:
        self.scope = scope

    def is_dropped(self, path: str) -> bool:
        """Return whether a write stays in the view: to programs, settings or caches."""
        scope = self.scope
        if scope.is_system(path) and not is_within(path, scope.home):
            return True
        return self._is_incidental(path) and not self._is_named(path)

    def may_create(self, path: str) -> bool:
        """Return whether a task of this job can have a new entry for a path."""
        scope = self.scope
        if is_within(path, scope.directory):
            return False
        for folder in places.NODES_FOLDERS:
            if is_within(path, folder):  # A view has only what the job refers to there.
                first = next((p for p in descent(path) if len(p) > len(folder)), path)
                own = scope.directory, scope.home, *scope.prefixes
                known = *own, *scope.named, *scope.written, *scope.spelled
                if not any(is_within(each, first) for each in known):
                    return False
        return not self.is_dropped(path)

    def _is_incidental(self, path: str) -> bool:
        return places.is_hidden_in(path, self.scope.home) or self.scope.is_cache(path)

    def _is_named(self, path: str) -> bool:
        """Naming ~ or a project does not ask for the settings and caches in it."""
        named = *self.scope.named, *self.scope.written
        return any(
            is_within(each, path)
            or (is_within(path, each) and self._is_incidental(each))
            for each in named
        )
