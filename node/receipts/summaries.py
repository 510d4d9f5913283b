"""A short form of a receipt, which shows at once that none of its files was touched.

Decoding a library's receipts would take several times as long as looking at its files.
A summary can only confirm; after any difference, the receipt itself decides.

NULs separate its fields: the task, two flags, and what is expected at each path.
"""

from __future__ import annotations

import os
import stat

from leoronic.shared.file_status import stamp_of
from node.receipts.receipt import FOLDER, FileVersion, Stage, TaskReceipt

NOTHING, A_FOLDER = "-", "d"
CONVERTED = "c"  # stands before what is expected of such a file


def _expected(version: FileVersion | None) -> str:
    if version is None or version == FOLDER:
        return A_FOLDER if version else NOTHING
    is_plain = version.is_file and version.changed_ns and not version.link
    return "%d %d %d %d" % version[:4] if is_plain else ""


def summary_of(receipt: TaskReceipt) -> bytes:
    """Return a receipt's summary, or b'' if it is not so simple."""
    if receipt.stage is not Stage.DONE or receipt.searches:
        return b""
    results = receipt.results
    versions = {**receipt.files, **{path: r.version for path, r in results.items()}}
    fields = [receipt.task, "%d%d" % (receipt.sees_nearby, receipt.has_large_output)]
    for path, version in versions.items():
        expected = _expected(version)
        if not expected:
            return b""
        is_converted = path in results and results[path].is_converted
        fields += CONVERTED * is_converted + expected, path
    return "\0".join(fields).encode("utf-8", "surrogatepass")


def found_at(full: str) -> str:
    """Return what is at a path, as a summary would expect it. May block."""
    try:
        now = os.lstat(full)
    except (FileNotFoundError, NotADirectoryError):
        return NOTHING
    except OSError:
        return ""
    if stat.S_ISDIR(now.st_mode):
        return A_FOLDER
    return "%d %d %d %d" % stamp_of(now)
