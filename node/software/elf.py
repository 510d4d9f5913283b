"""What an ELF file needs from a machine, and which versions a library defines.

The files are the user's, so anything that is malformed counts as "not ELF". The layout
is that of elf(5) and of the LSB's chapter on symbol versioning.
"""

from __future__ import annotations

import struct
from typing import BinaryIO, Iterator

from records.compat import NamedTuple

MAGIC = b"\x7fELF"
SECTION_BYTES_MAX = 16 << 20  # the largest libraries have a few MiB of names
ENTRIES_MAX = 1000  # in one list of libraries or of versions
RUNNABLE = (2, 3)  # e_type: an executable, or a shared object
ARCHITECTURES = {  # by e_machine, as `uname -m` calls them
    3: "i686",
    21: "ppc64le",
    22: "s390x",
    40: "armv7l",
    62: "x86_64",
    183: "aarch64",
    243: "riscv64",
}
DYNAMIC, DEFINED_VERSIONS, NEEDED_VERSIONS = 6, 0x6FFFFFFD, 0x6FFFFFFE  # sh_type
CONTENTS, ZEROS = 1, 8  # sh_type
WRITABLE, MAPPED, CODE = 1, 2, 4  # sh_flags
DATA_BYTES = 512 << 10  # of a section; more is usually tables without any addresses
NEEDED = 1  # d_tag
WEAK = 2  # vna_flags: the program runs without that version


class Binary(NamedTuple):
    """An executable or a shared library."""

    architecture: str
    libraries: dict[str, list[str]]  # that it needs, each with its symbol versions
    versions: list[str]  # that it defines
    loaded: list[tuple[int, int]]  # spans of bytes that loading it probably touches


def read_binary(path: str) -> Binary | None:
    """Describe a file, or return None if it is not a readable ELF program."""
    try:
        with open(path, "rb") as file:
            return _ElfReader(file).read() if file.read(4) == MAGIC else None
    except (OSError, LookupError, OverflowError, ValueError, struct.error):
        return None


class _Section(NamedTuple):
    kind: int
    flags: int
    offset: int
    size: int
    link: int  # the index of the section with its names


def _loaded(sections: list[_Section]) -> Iterator[tuple[int, int]]:
    """Yield the loader's tables, the data that it relocates, and the starts of code."""
    for kind, flags, offset, size, _ in sections:
        if flags & CODE:
            yield offset, offset + 1
        elif (
            flags & MAPPED and kind != ZEROS and (kind != CONTENTS or flags & WRITABLE)
        ):
            yield offset, offset + (min(size, DATA_BYTES) if kind == CONTENTS else size)


class _ElfReader:
    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        bits, order = file.read(2)
        self._order = "<" if order == 1 else ">"
        self._word = "I" if bits == 1 else "Q"

    def _unpack(self, layout: str, data: bytes, offset: int = 0) -> tuple[int, ...]:
        """Unpack fields; W stands for an address."""
        layout = self._order + layout.replace("W", self._word)
        return struct.unpack_from(layout, data, offset)

    def _bytes(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(min(size, SECTION_BYTES_MAX))

    def read(self) -> Binary | None:
        header = self._bytes(0, 64)
        kind, machine = self._unpack("HH", header, 16)
        if kind not in RUNNABLE:
            return None
        architecture = ARCHITECTURES.get(machine, f"elf-{machine}")
        start, *_, entry_size, count = self._unpack("8xWWWIHHHHH", header, 16)[2:]
        table = self._bytes(start, entry_size * count)
        sections = []
        for index in range(count):
            fields = self._unpack("IIWWWWI", table, index * entry_size)
            sections.append(_Section(*fields[1:3], *fields[4:]))
        loaded = list(_loaded(sections))
        binary = Binary(architecture, {}, [], loaded)
        for section in {each.kind: each for each in sections}.values():
            if section.kind in (DYNAMIC, DEFINED_VERSIONS, NEEDED_VERSIONS):
                names = sections[section.link]
                data = self._bytes(section.offset, section.size)
                self._add(binary, section.kind, data, self._bytes(*names[2:4]))
        return binary

    def _add(self, binary: Binary, kind: int, data: bytes, names: bytes) -> None:
        def name(offset: int) -> str:
            return names[offset : names.index(0, offset)].decode("ascii")

        if kind == DYNAMIC:
            step = 2 * struct.calcsize(self._word)
            for offset in range(0, len(data) - step + 1, step)[:ENTRIES_MAX]:
                tag, value = self._unpack("WW", data, offset)
                if tag == NEEDED:
                    binary.libraries.setdefault(name(value), [])
        elif kind == DEFINED_VERSIONS:
            for offset, fields in self._chain("HHHHIII", data, 0):
                (first,) = self._unpack("I", data, offset + fields[5])
                binary.versions.append(name(first))
        else:
            for offset, (_, _, file, first, _) in self._chain("HHIII", data, 0):
                needed = self._chain("IHHII", data, offset + first)
                versions = [name(each[3]) for _, each in needed if not each[1] & WEAK]
                binary.libraries[name(file)] = versions

    def _chain(
        self, layout: str, data: bytes, offset: int
    ) -> Iterator[tuple[int, tuple[int, ...]]]:
        """Yield the entries of a list in which each ends with the step to the next."""
        for _ in range(ENTRIES_MAX):
            fields = self._unpack(layout, data, offset)
            yield offset, fields
            if not fields[-1]:
                return
            offset += fields[-1]
