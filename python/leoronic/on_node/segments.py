"""On a node: makes multiprocessing treat this process as a child of the script."""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder
from typing import TYPE_CHECKING, Sequence

from ..pickling.process_state import AfterImport

if TYPE_CHECKING:
    from multiprocessing.shared_memory import SharedMemory  # novermin

MODULE, KIND = "multiprocessing.shared_memory", "shared_memory"
PROCESS = "multiprocessing.process"


class AsChild:
    """A finder for sys.meta_path, since importing these at every start is slow."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        """Have a module adapted as soon as it is imported."""
        adapt = {MODULE: _guard_segments, PROCESS: _name_process}.get(name)
        spec = adapt and PathFinder.find_spec(name, path)
        if spec and adapt:
            spec.loader = AfterImport(spec, adapt)  # type: ignore[assignment]
        return spec


def _name_process() -> None:
    module = sys.modules[PROCESS]
    end = os.environ.get("LEORONIC_TASK_ID", "").split("-")[-1]
    own = module.current_process()
    number = int(end) if end.isdigit() else os.getpid()
    own.name = f"ClusterProcess-{number}"
    own._identity = (number,)
    if hasattr(module, "_ParentProcess"):  # A pipe that stays open keeps it alive.
        parent = module._ParentProcess("MainProcess", os.getppid(), os.pipe()[0])
        vars(module)["_parent_process"] = parent


def _guard_segments() -> None:
    """Keep this process from removing the script's shared memory.

    Python's resource tracker removes every segment that its processes have opened. The
    children of the script share its tracker, but this process has its own.
    """
    from multiprocessing.resource_tracker import register, unregister

    cls = sys.modules[MODULE].SharedMemory
    usual_init = cls.__init__
    usual_unlink = cls.unlink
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

    cls.__init__ = init
    cls.unlink = unlink
