"""The layout of a stick, which both a BIOS and UEFI can boot.

    first MiB   the partition table, and GRUB for a BIOS
    the rest    one FAT partition: GRUB for UEFI, Linux, and the files for init.sh

mtools fills the partition inside an ordinary file, so nothing is mounted.
"""

from __future__ import annotations

import os
import shutil
import struct
import subprocess
from pathlib import Path
from typing import Mapping

from commands.port.errors import Refused

MIB, SECTOR_BYTES = 1 << 20, 512
HEADS, TRACK_SECTORS = 64, 32  # so a cylinder is one MiB
SPARE_MIB = 3  # for the tables and folders of FAT
TABLE_AT, TABLE_BYTES = 446, 64
ACTIVE, EFI_SYSTEM = 0x80, 0xEF
KERNEL = "linux"
# Only a 32-bit GRUB can meet a 32-bit processor, on which Linux would stop in silence.
GRUB_CONFIG = """if [ $grub_cpu = i386 ]; then
  if ! cpuid -l; then
    echo 'This PC has a 32-bit processor. The Leoronic stick needs a 64-bit one.'
    echo 'With a 32-bit Linux on its disk, such as Debian 12, the PC can still join.'
    echo 'Take out the stick, and press Enter to restart.'
    read
    reboot
  fi
fi
echo 'Loading Leoronic. Leave the stick in for now.'
linux /{kernel} quiet loglevel=1
initrd {files}
boot
"""


def missing_packages() -> list[str]:
    """Return what must be installed on this machine first."""
    return [] if all(map(shutil.which, ("mformat", "mmd", "mcopy"))) else ["mtools"]


def write(fd: int, base: Path, files: Mapping[str, bytes]) -> None:
    """Fill an empty file with the base system, and with further files by name."""
    stick = base / "stick"
    names = [
        p.name for p in sorted(stick.iterdir()) if p.is_file() and p.name != KERNEL
    ]
    # With newc:, GRUB itself makes an initramfs of plain files.
    loaded = " ".join(f"newc:{name}:/{name}" for name in (*names, *files))
    config = GRUB_CONFIG.format(kernel=KERNEL, files=loaded).encode()
    sizes = [*(p.stat().st_size for p in stick.rglob("*")), *map(len, files.values())]
    cylinders = sum(sizes) // MIB + SPARE_MIB

    os.posix_fallocate(fd, 0, (1 + cylinders) * MIB)
    os.pwrite(fd, (base / "bios").read_bytes(), 0)
    os.pwrite(fd, _partition_table(cylinders), TABLE_AT)
    shape = f"-t {cylinders} -h {HEADS} -s {TRACK_SECTORS} -H {MIB // SECTOR_BYTES}"
    _mtools(fd, "mformat", *shape.split(), "-v", "LEORONIC", "::")
    _mtools(fd, "mcopy", "-s", *map(str, stick.iterdir()), "::")
    _mtools(fd, "mmd", "::EFI/debian")
    for name, data in {**files, "EFI/debian/grub.cfg": config}.items():
        _mtools(fd, "mcopy", "-", "::" + name, data=data)
    os.fsync(fd)


def _partition_table(cylinders: int) -> bytes:
    """Old BIOSes take a stick's geometry from the heads and sectors in this entry."""
    first = 0, 1, 1  # head, sector, cylinder
    last = HEADS - 1, TRACK_SECTORS | cylinders >> 8 << 6, cylinders & 0xFF
    start = MIB // SECTOR_BYTES
    fields = ACTIVE, *first, EFI_SYSTEM, *last, start, cylinders * start
    return struct.pack("<8B2I", *fields).ljust(TABLE_BYTES, b"\0")


def _mtools(fd: int, tool: str, *words: str, data: bytes = b"") -> None:
    """The file is named by its descriptor, since mtools gives @@ a meaning."""
    command = [tool, "-i", f"/proc/self/fd/{fd}@@{MIB}", *words]
    done = subprocess.run(command, input=data, capture_output=True, pass_fds=[fd])
    if done.returncode:
        raise Refused(f"{tool} has failed: {os.fsdecode(done.stderr).strip()}")


def is_image(path: str) -> bool:
    """Return whether a file is one that `write` has made."""
    with open(path, "rb") as file:
        return b"LEORONIC   FAT" in os.pread(file.fileno(), SECTOR_BYTES, MIB)
