"""What programs will probably use, before any view has seen them run. May block."""

from __future__ import annotations

import os
import re
import time
from contextlib import suppress
from itertools import islice
from typing import Iterable, Iterator, Mapping, Sequence

from node.software import elf, probing
from node.view.packs.footprint import Footprint, span, widened

SMALL_BYTES = 256 << 10  # of a library; a miss in it would cost about as much
CENTRAL_BYTES = 8 << 20  # of a program itself, of which it uses a good part
LIBRARIES_MAX, FOLDERS_MAX, LINKS_MAX = 500, 1000, 8
USED_S = 7 * 86400.0  # a module that was last read before this is left out
# The C library reads these for nearly every program.
COMMON_FILES = (
    "/etc/ld.so.cache",
    "/etc/nsswitch.conf",
    "/etc/passwd",
    "/etc/locale.alias",
)
HEADERS_BYTES_MAX = 12 << 20
_COMPILER = re.compile(r"/cc1(?:plus)?$|/clang[-\d]*$")
ALL = -1  # as a mask


def complete(
    known: Footprint, programs: Sequence[str], environ: Mapping[str, str]
) -> Footprint:
    """Return a footprint with guesses about the files that are not known."""
    guess = _Guess(known, environ)
    # Each source uses other parts of a compiler, and its assembler ends between looks.
    compilers = list(filter(_COMPILER.search, known.files))
    names = ["bash", *programs]
    if compilers:
        names.append("as")
    for name in names:
        guess.add_binary(probing.find_program(name, environ), CENTRAL_BYTES)
    guess.add_libraries()
    for path in (
        *COMMON_FILES,
        *_modules_beside(known.files),
        *compilers,
        *_headers(compilers),
    ):
        guess.add(path, ALL)
    return guess.footprint


class _Guess:
    """Gathers the files and pages that some programs will probably use."""

    def __init__(self, known: Footprint, environ: Mapping[str, str]) -> None:
        self.footprint = Footprint()
        self.footprint.update(known)
        self._folders = list(filter(os.path.isdir, probing.library_folders(environ)))
        self._needed: list[tuple[str, str]] = []  # names, with the folders of users
        self._names: set[str] = set()

    def add(self, path: str, mask: int, if_unknown: int = 0) -> None:
        with suppress(OSError):
            for _ in range(LINKS_MAX):  # The folder of each link is looked into.
                folder = os.path.realpath(os.path.dirname(path))
                self.footprint.folders.add(folder)
                path = os.path.join(folder, os.path.basename(path))
                if not os.path.islink(path):
                    break
                path = os.path.join(folder, os.readlink(path))
            mask |= 0 if path in self.footprint.files else if_unknown
            self.footprint.add(path, os.path.getsize(path), mask)

    def add_binary(self, path: str, whole_bytes: int) -> bool:
        if not (path.startswith("/") and os.path.isfile(path)):
            return False
        binary = elf.read_binary(path)
        size = os.path.getsize(path)
        mask = widened(1)
        for start, end in binary.loaded if binary else ():
            mask |= widened(span(min(start, size), min(end, size)))
        self.add(path, mask, ALL if size <= whole_bytes else 0)
        for name in sorted(binary.libraries.keys() - self._names) if binary else ():
            self._names.add(name)
            self._needed.append((name, os.path.dirname(os.path.realpath(path))))
        return True

    def add_libraries(self) -> None:
        for name, user in islice(self._needed, LIBRARIES_MAX):  # It grows meanwhile.
            whole_bytes = CENTRAL_BYTES if name.startswith("libc.") else SMALL_BYTES
            for folder in (user, os.path.dirname(user) + "/lib", *self._folders):
                if self.add_binary(f"{folder}/{name}", whole_bytes):
                    break


def _modules_beside(libraries: Iterable[str]) -> Iterator[str]:
    """Yield the bytecode that was lately read in the Python packages of some files.

    Unlike an extension, bytecode is not mapped, so a sample does not show it.
    """
    parts = (path.partition("-packages/") for path in libraries)
    tops = {above + mark + rest.split("/")[0] for above, mark, rest in parts if mark}
    return (path for path, _ in _lately_read(tops, ".pyc"))


def _headers(compilers: Iterable[str]) -> Iterator[str]:
    """Yield the headers that some C compilers have probably read last."""
    tops = {os.path.dirname(p) + "/include" for p in compilers}
    found = _lately_read({*tops, "/usr/include"}, "") if tops else ()
    room = HEADERS_BYTES_MAX
    for path, status in sorted(found, key=lambda each: -each[1].st_atime):
        room -= status.st_size
        if room >= 0:
            yield path


def _lately_read(
    tops: Iterable[str], ending: str
) -> Iterator[tuple[str, os.stat_result]]:
    since = time.time() - USED_S
    for folders in ([top] for top in sorted(tops)):
        for folder in islice(folders, FOLDERS_MAX):  # It grows, nearest the top first.
            with suppress(OSError), os.scandir(folder) as listing:
                for each in listing:
                    if each.is_dir(follow_symlinks=False):
                        folders.append(each.path)
                    elif each.name.endswith(ending):
                        status = each.stat(follow_symlinks=False)
                        if status.st_atime > max(status.st_ctime, since):
                            yield each.path, status
