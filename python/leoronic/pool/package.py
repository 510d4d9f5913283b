"""This package's own source, which goes with every task.

The modules that only a script needs are sent too, for pools inside calls.
"""

from __future__ import annotations

import functools
from pathlib import Path

PACKAGE = Path(__file__).absolute().parent.parent
# An update from version 1.2 leaves that version's modules beside these.
TOP_MODULES = (
    *("__init__", "calls", "classes", "control", "executor", "joblib"),
    *("messages", "modules", "restore", "settings", "source", "task_options"),
)


@functools.lru_cache(maxsize=None)
def package_files() -> dict[str, bytes]:
    """Return the files by path. They are read once, as an update may replace them."""
    paths = [*(PACKAGE / f"{name}.py" for name in TOP_MODULES), *PACKAGE.glob("*/*.py")]
    return {f"leoronic/{p.relative_to(PACKAGE)}": p.read_bytes() for p in paths}
