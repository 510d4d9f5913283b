"""Finding the large files of a result that are at home already, under another name.

After `mv {} done/` or `cp {} backup/`, the result need not travel back. Only its hash
shows that it equals an input. That costs a reading, so a file is hashed only if it has
the result's size, and either its time too or a line that copies.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress

from leoronic.shared.tree import real_path
from node.contents.manifest import Entry, Kind, Manifest
from node.delivery.conflicts import Origin
from node.delivery.destination import has_entry, has_log, located
from node.delivery.staging import EqualInput

COPIES = re.compile(r"(?<![\w.-])(?:cp|cat|dd|install|rsync)\s")


def find_equal_inputs(
    top: str, manifest: Manifest, origin: Origin
) -> dict[str, EqualInput]:
    """Return such files by their digests. At most one is read for each result."""
    if origin.is_untrusted or manifest.is_confined:
        return {}
    top = real_path(top)
    entries = manifest.as_one().entries.values()
    removed = (located(top, e.path) for e in entries if e.kind is Kind.REMOVED)
    by_size: dict[int, list[EqualInput]] = {}
    for path in dict.fromkeys([*removed, *origin.named]):
        with suppress(OSError):
            status = os.lstat(path)
            if stat.S_ISREG(status.st_mode) and not has_log(path, status):
                by_size.setdefault(status.st_size, []).append(EqualInput(path, status))
    found = {}
    for entry in (e for e in entries if e.is_large and e.size in by_size):
        likeliest = _likeliest(entry, by_size[entry.size])
        is_likely = likeliest.status.st_mtime_ns == entry.time_ns
        if is_likely or COPIES.search(origin.line):
            with suppress(OSError):
                if has_entry(likeliest.path, entry):
                    found[entry.digest] = likeliest
    return found


def _likeliest(entry: Entry, files: list[EqualInput]) -> EqualInput:
    def likeness(file: EqualInput) -> tuple[bool, bool]:
        has_name = os.path.basename(file.path) == os.path.basename(entry.path)
        return file.status.st_mtime_ns == entry.time_ns, has_name

    return max(files, key=likeness)
