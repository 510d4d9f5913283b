"""Made-up secrets, and searching disks for them."""

import os
import re
import zlib
from contextlib import suppress
from pathlib import Path

ZLIB_HEADER = re.compile(b"\x78[\x01\x5e\x9c\xda]")


def made_up():
    return "Made0up" + os.urandom(12).hex()


def forms_of(data):
    """Yield some bytes, and what each compressed stream in them expands to."""
    yield data
    for header in ZLIB_HEADER.finditer(data):
        with suppress(zlib.error):
            yield zlib.decompressobj().decompress(memoryview(data)[header.start() :])


def files_with(text, tops):
    """Return the files below some folders that have a text, even compressed."""
    paths = (
        Path(folder, name)
        for top in tops
        for folder, _, names in os.walk(str(top))
        for name in names
    )
    found = []
    for path in paths:
        with suppress(FileNotFoundError):  # A workspace is being removed.
            if not path.is_symlink() and path.is_file():
                if any(text.encode() in form for form in forms_of(path.read_bytes())):
                    found.append(path)
    return found
