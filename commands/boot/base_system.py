"""The part of an image that is the same for every cluster, built once and cached.

mmdebstrap installs Debian in namespaces of its own, which needs no root. build.bash
then runs inside, so GRUB and squashfs-tools need not be on this machine.
"""

from __future__ import annotations

import fcntl
import os
import re
import shlex
import shutil
import signal
import subprocess
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Iterator

from commands.port.errors import Refused
from node.disk import free_bytes, sync
from node.terminal import printable, say

SUITE = "trixie"  # Its tmpfs has the extended attributes that views need.
PACKAGES = """python3 python3-psutil busybox-static dhcpcd-base kmod mount passwd
    linux-image-amd64 tiny-initramfs firmware-linux-free firmware-realtek firmware-bnx2
    firmware-intel-misc firmware-misc-nonfree squashfs-tools
    grub-pc-bin grub-efi-ia32-bin grub-efi-amd64-signed shim-signed""".split()
KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
SCRATCH_BYTES = 1 << 30
LINES_SHOWN = 6  # of a build that has failed

OFFLINE = (
    "Debian's packages could not be fetched. The first image needs the internet "
    "(behind a proxy, set http_proxy)"
)
# Installing the package would give apt keys in a format that stops an old mmdebstrap.
OLD_KEYRING = """the keyring here is too old for Debian 13.
  Download the newest .deb file from
    https://deb.debian.org/debian/pool/main/d/debian-archive-keyring/
  and take the keyring from it:
    dpkg -x debian-archive-keyring_*_all.deb keys
    sudo cp keys/usr/share/keyrings/*-keyring.gpg /usr/share/keyrings/"""
# What apt says then, with gpgv and with sqv. One unknown key of several is no error.
UNKNOWN_KEY = re.compile(
    r"(?s)(NO_PUBKEY|Missing key).*E: The repository .* not signed"
)
NO_NAMESPACE = (
    "mmdebstrap could not start. Without root, it needs user namespaces, your "
    "account in /etc/subuid and /etc/subgid, and a TMPDIR that all users may enter"
)
FAILED = "the system could not be built"
# How mmdebstrap announces a step -> our words for it, and for a failure in it.
STEPS = {
    "I: running apt-get update": ("fetching the list of packages", OFFLINE),
    "I: downloading packages": ("fetching the base system", OFFLINE),
    "I: extracting archives": ("installing it", FAILED),
    "I: installing remaining": ("adding Linux and Python", FAILED),
    "I: running special hook: upload": ("compressing", FAILED),
}


def script(name: str) -> bytes:
    """Return a script of this folder, even if a copy has given it Windows line ends."""
    return Path(__file__).with_name(name).read_bytes().replace(b"\r", b"")


def cache_folder() -> Path:
    """Return where the base system of this version is, once it has been built."""
    cache = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    recipe = sha256(repr((SUITE, PACKAGES, script("build.bash"))).encode())
    return Path(cache, "leoronic/boot", "system-" + recipe.hexdigest()[:12]).absolute()


def missing_packages() -> list[str]:
    """Return what must be installed on this machine first."""
    is_there = {
        "mmdebstrap": shutil.which("mmdebstrap"),
        "uidmap": os.geteuid() == 0 or shutil.which("newuidmap"),
        "debian-archive-keyring": os.path.exists(KEYRING),
    }
    return [] if cache_folder().is_dir() else [p for p in is_there if not is_there[p]]


@contextmanager
def provided() -> Iterator[Path]:
    """Provide the folder with what build.bash has made, or raise Refused."""
    folder = cache_folder()
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(folder.parent / "lock", "w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say("waiting until another image is finished")
            fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.is_dir():
            _build(folder)
        yield folder


def _build(folder: Path) -> None:
    scratch = os.environ.get("TMPDIR") or "/var/tmp"  # /tmp may be in memory.
    if free_bytes(scratch) < SCRATCH_BYTES:
        raise Refused(
            f"{scratch} needs 1G of free space; or set TMPDIR to such a folder"
        )
    say("building a small Debian; this takes a few minutes, the first time only")
    part = folder.with_name(f"system-{os.urandom(4).hex()}.part")
    part.mkdir()
    try:
        (part / "build.bash").write_bytes(script("build.bash"))
        _run_mmdebstrap(shlex.quote(str(part)), os.path.abspath(scratch))
        for path in part.rglob("*"):
            sync(str(path))
        part.rename(folder)
    finally:
        shutil.rmtree(part, ignore_errors=True)
    for outdated in set(folder.parent.glob("system-*")) - {folder}:
        shutil.rmtree(outdated, ignore_errors=True)


def _run_mmdebstrap(part: str, scratch: str) -> None:
    command = [
        *("mmdebstrap", "--mode=unshare", "--variant=essential", "--format=null"),
        *("--architectures=amd64", "--components=main,non-free-firmware"),
        "--include=" + ",".join(PACKAGES),
        f"--customize-hook=upload {part}/build.bash /build.bash",
        '--customize-hook=chroot "$1" bash /build.bash',
        f"--customize-hook=sync-out /out {part}",
        SUITE,
    ]
    problem = NO_NAMESPACE
    ahead = dict(STEPS)
    said: list[str] = []
    with subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        cwd="/",
        env={**os.environ, "TMPDIR": scratch},
        start_new_session=True,
    ) as process:
        try:
            for line in map(os.fsdecode, process.stdout or ()):
                for sign in list(filter(line.startswith, ahead)):
                    step, problem = ahead.pop(sign)
                    say(f"step {len(STEPS) - len(ahead)} of {len(STEPS)}: {step}")
                if not line.startswith("I: "):
                    said.append(printable(line.strip()))
        except BaseException:  # Only mmdebstrap can remove the files of its namespace.
            os.killpg(process.pid, signal.SIGTERM)
            process.communicate()
            raise
    if process.returncode and UNKNOWN_KEY.search("\n".join(said)):
        raise Refused(OLD_KEYRING)
    if process.returncode:
        last = said[-LINES_SHOWN:]
        raise Refused("\n  ".join([problem + ". mmdebstrap said:", *last]))
