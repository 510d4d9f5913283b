"""On a node: keeps a module that is imported again from repeating its effects.

A fork of the script would not run the module's top level, which may empty a log or
remove a folder of results. Python 3.7 has no means of noticing that.
"""

from __future__ import annotations

import functools
import os
import sys
from traceback import walk_stack
from typing import Sequence

from .. import modules, restore
from ..messages import Need

EFFECTS = frozenset(
    "os.remove os.rename os.rmdir os.truncate os.system os.posix_spawn os.spawn "
    "shutil.rmtree subprocess.Popen".split()
)


class ImportGuard:
    """Gives up before such an effect, while it is entered as a context."""

    def __init__(self) -> None:
        self._hook: functools.partial[None] | None = None
        self._depth = 0

    def __enter__(self) -> None:
        if self._hook is None:
            self._hook = functools.partial(self._on_event)
            getattr(sys, "addaudithook", id)(self._hook)
        self._step(1)

    def __exit__(self, *_: object) -> None:
        self._step(-1)

    def _step(self, step: int) -> None:
        """A hook cannot be removed, so it becomes one that costs calls very little."""
        self._depth += step
        function = self._on_event if self._depth else {"": None}.get
        getattr(self._hook, "__setstate__")((function, (), {}, None))  # noqa: B009

    def _on_event(self, event: str, arguments: Sequence[object]) -> None:
        if event in EFFECTS or (event == "open" and _replaces(*arguments)):
            frames = (frame for frame, _ in walk_stack(sys._getframe(1)))
            tops = (f.f_globals for f in frames if f.f_code.co_name == "<module>")
            module = next(tops, {}).get("__name__")
            if modules.is_own(module) and module not in modules.MAIN_NAMES:
                why = f"importing {module} changes files or starts a program"
                remedy = "To use other machines, do that in the script"
                restore.context.give_up(Need.FORK, f"{why}. {remedy}")


def _replaces(path: object, mode: object = None, flags: object = 0) -> bool:
    is_file = not isinstance(path, int) and not str(path).startswith("/dev/")
    return is_file and isinstance(flags, int) and bool(flags & os.O_TRUNC)
