"""Keeps a worker from removing the script's shared memory.

Python's resource tracker removes every segment that its processes have opened, when the
last of them ends. The processes of a process pool share the script's tracker, but a
worker has its own. So a worker may track only the segments that it has created.
"""

from __future__ import annotations

import sys
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING, Sequence

from ..pickling.process_state import AfterImport

if TYPE_CHECKING:
    from multiprocessing.shared_memory import SharedMemory  # novermin

MODULE, KIND = "multiprocessing.shared_memory", "shared_memory"


class SegmentGuard:
    """A finder for sys.meta_path, since importing the module at every start is slow."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        """Have the module adapted as soon as it is imported."""
        spec = PathFinder.find_spec(name, path) if name == MODULE else None
        if spec is not None:
            spec.loader = AfterImport(spec, _adapt)  # type: ignore[assignment]
        return spec


def _adapt() -> None:
    from multiprocessing.resource_tracker import register, unregister

    cls = sys.modules[MODULE].SharedMemory
    usual_init, usual_unlink = cls.__init__, cls.unlink
    created: set[str] = set()
    untracked: set[str] = set()

    def init(
        self: SharedMemory,
        name: str | None = None,
        create: bool = False,
        size: int = 0,
        **more: bool,
    ) -> None:
        usual_init(self, name, create, size, **more)
        if create:
            created.add(self.name)
        elif self.name not in created and more.get("track", True):
            untracked.add(self.name)
            unregister("/" + self.name, KIND)

    def unlink(self: SharedMemory) -> None:
        if self.name in untracked:  # The tracker complains of a name that it lacks.
            register("/" + self.name, KIND)
        usual_unlink(self)
        created.discard(self.name)

    cls.__init__, cls.unlink = init, unlink
