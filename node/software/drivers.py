"""The libraries of this machine's graphics driver, for a full view. Blocks on the disk.

They must match the kernel's module, so the caller's would not do. Without them, most
programs use the processor instead, and say nothing.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from functools import lru_cache

FOLDER = "/.leoronic/drivers"  # in the view, first on LD_LIBRARY_PATH
_LIBRARY = re.compile(r"lib(?:cuda|nvcuvid|nvoptix|nvidia-[\w-]+)\.so[.0-9]*")


@lru_cache(maxsize=1)  # A new driver takes a reboot.
def libraries() -> dict[str, str]:
    """Return the real path of each, by name."""
    own = "/usr/lib/" + getattr(sys.implementation, "_multiarch", "")
    given = os.environ.get("LD_LIBRARY_PATH", "").split(os.pathsep)
    found: dict[str, str] = {}
    for folder in (*given, own, "/usr/lib64", "/usr/lib", "/usr/lib/wsl/lib"):
        with suppress(OSError):
            for name in filter(_LIBRARY.fullmatch, os.listdir(folder)):
                if os.path.isfile(f"{folder}/{name}"):
                    found.setdefault(name, os.path.realpath(f"{folder}/{name}"))
    return found if "libcuda.so.1" in found else {}


def steps(stage: str, root: str) -> list[list[str]]:
    """Return the steps that fill FOLDER, while this machine's root is at `root`."""
    folders = sorted(set(map(os.path.dirname, libraries().values())))
    links = f"{stage}/drivers"
    if folders and not os.path.exists(links):
        for number in range(len(folders)):
            os.makedirs(f"{links}/{number}")
        for name, path in libraries().items():
            folder, real = os.path.split(path)
            os.symlink(f"{folders.index(folder)}/{real}", f"{links}/{name}")
    inner = [["bind", root + f, f"{FOLDER}/{n}"] for n, f in enumerate(folders)]
    return [["bind", root + os.path.realpath(links), FOLDER], *inner] if inner else []
