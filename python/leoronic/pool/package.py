"""This package as a zip file, which goes with every task.

The modules that only a script needs are sent too, for pools inside calls.
"""

from __future__ import annotations

import functools
import io
import marshal
import zipfile
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER
from pathlib import Path

PACKAGE = Path(__file__).absolute().parent.parent
# What every worker imports is sent compiled too. Another Python takes the source.
COMPILED = (
    *("on_node/", "classes", "messages", "modules", "restore", "source", "__init__"),
    *("inputs/states", "pickling/process_state", "shared/__init__", "shared/control"),
    *("shared/file_status", "shared/handover"),
)
UNCHECKED = b"\1" + bytes(11)  # the header of bytecode that is valid for any source


@functools.lru_cache(maxsize=None)
def package_archive() -> bytes:
    """Return the zip file. It is made once, as an update may replace the modules."""
    if PACKAGE.parent.is_file():  # This is a worker.
        return PACKAGE.parent.read_bytes()
    paths = [*PACKAGE.glob("*.py"), *PACKAGE.glob("*/*.py")]
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for path in sorted(paths):
            name = str(path.relative_to(PACKAGE))
            archive.writestr(zipfile.ZipInfo(f"leoronic/{name}"), path.read_bytes())
            if name.startswith(COMPILED):
                code = SourceFileLoader(name, str(path)).get_code(name)
                data = MAGIC_NUMBER + UNCHECKED + marshal.dumps(code)
                archive.writestr(zipfile.ZipInfo(f"leoronic/{name}c"), data)
    return buffer.getvalue()
