"""This machine's architecture and operating system, as its offer names them."""

from __future__ import annotations

import os
import pwd
import re
import sys
from functools import lru_cache

from node.kernel.resources import read_kernel_file
from node.software.elf import ARCHITECTURES, read_binary
from records import features

OS_RELEASES = ("/etc/os-release", "/usr/lib/os-release")
NAME_CHARS_MAX = 100
NARROWER = {"x86_64": "i686", "aarch64": "armv7l"}  # what a 64-bit kernel also runs


@lru_cache(maxsize=None)
def native_code() -> str:
    """Return the architecture of this machine's own programs, as elf.py names it."""
    binary = read_binary(sys.executable) or read_binary("/proc/self/exe")
    return binary.architecture if binary else ""


@lru_cache(maxsize=None)
def architecture() -> str:
    """Return what `uname -m` prints, or for a 32-bit system what it would print."""
    kernels = os.uname().machine
    return native_code() if native_code() == NARROWER.get(kernels) else kernels


def can_execute(wanted: str) -> bool:
    """Return whether this machine runs programs of an architecture from elf.py."""
    own = re.sub("^armv.*", "armv7l", re.sub("^i.86$", "i686", architecture()))
    if own not in ARCHITECTURES.values():
        own = native_code()
    return wanted in (own, NARROWER.get(own))


def system_name() -> str:
    """Return a text that differs between systems, such as "Debian 11 on x86_64"."""
    fields: dict[str, str] = {}
    for path in filter(os.path.isfile, OS_RELEASES):
        try:
            with open(path, encoding="utf-8", errors="replace") as file:
                fields = dict(
                    re.findall(r"(?m)^(\w+)=[\"']?([^\"'\n\0]*)", file.read())
                )
            break
        except OSError:
            continue
    release = fields.get("VERSION_ID") or fields.get("VERSION_CODENAME", "")
    name = f"{fields.get('ID', 'linux').capitalize()} {release}".strip()
    return f"{name[:NAME_CHARS_MAX]} on {architecture()}"


@lru_cache(maxsize=None)
def processor_features() -> str:
    """Return the instruction sets of this machine, as records/features.py has them."""
    about = read_kernel_file("/proc/cpuinfo").decode("ascii", "replace")
    first = re.findall(r"(?m)^(?:flags|Features)\s*:(.*)", about)[:1]
    return features.text_of("".join(first).split())


def user_name() -> str:
    """Return the name of this process's account, or its number if it has none."""
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())
