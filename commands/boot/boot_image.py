"""`leoronic boot_image`: check the request, write the image, and explain its use."""

from __future__ import annotations

import getopt
import os
import shlex
import tempfile
from typing import Sequence

from commands.boot import base_system, disk_image
from commands.boot.cluster_access import TAG, cluster_settings
from commands.port.errors import Refused, UsageError
from commands.port.wording import listed, quoted
from commands.setup import client
from node import program
from node.config.cookie import COOKIE_NAME, find_cookie, make_cookie
from node.config.node_settings import Settings
from node.disk import discard
from node.errors import Misuse, words
from node.terminal import say, show
from records.units import format_size

USAGE = "leoronic_boot_image FILE [--ghost]"
NEXT_STEPS = """Wrote {file} ({size}).
Port: {port}. Discovery: {discovery}. Peers: {peers}.
{nat}
To copy it to a USB stick, which erases the stick:
  lsblk -d -o NAME,SIZE,TRAN,MODEL    # find the stick; its name replaces sdX
  sudo dd if={file} of=/dev/sdX bs=4M conv=nocreat,fsync
Connect a PC by Ethernet, and choose the stick in its boot menu (often F12).

The image holds the cookie: whoever has it or the stick can run commands on
every machine of the cluster. Treat a lost stick as a leaked cookie.
"""
# For an image that names only one comrade. No machine can tell that it is behind NAT.
BEHIND_NAT = """\
The PCs cannot reach a comrade behind NAT, as in WSL2 or a VM. If yours is, add
a Linux machine of the LAN with `join`, and make the image again.
"""


def boot_image(arguments: Sequence[str]) -> int:
    """leoronic_boot_image FILE [--ghost]: make a USB stick's image for more PCs.

    Any 64-bit PC with 1 GB and Ethernet that boots from it joins this cluster.
    It runs from memory, and never touches its disks. The image holds this
    version and the cluster's cookie, port and peers, so keep it private.

    This writes only FILE, and prints how to copy that to a stick. It needs
    mmdebstrap and mtools, and for the first image the internet.

    --ghost   the PCs become ghosts instead of comrades
    """
    try:
        options, names = getopt.gnu_getopt(list(arguments), "", ["ghost"])
    except getopt.GetoptError as error:
        raise UsageError(f"{error}. Usage: {USAGE}") from None
    if len(names) != 1 or names[0] in ("", "-"):
        raise UsageError(f"name one file, such as leoronic.img. Usage: {USAGE}")
    try:
        path, settings = _target(names[0]), cluster_settings()
        _write(path, settings, is_ghost=bool(options))
    except OSError as error:
        place = quoted(str(error.filename or names[0]))
        raise Refused(f"no image was written: {place}: {words(error)}") from None
    except (Misuse, Refused) as error:
        raise Refused(f"no image was written: {error}") from None
    return _explain(names[0], settings)


def _target(name: str) -> str:
    """Return the real path of the image, or raise UsageError."""
    path = os.path.realpath(name)
    folder = os.path.dirname(path)
    exists = os.path.lexists(path)
    if os.path.isdir(path) or name.endswith("/"):
        problem = "is a folder"
    elif folder == "/dev" or (os.path.exists(name) and not os.path.isfile(name)):
        problem = "is a device or a pipe, to which this command never writes"
    elif not (os.path.isdir(folder) and os.access(folder, os.W_OK)):
        problem = "is in a folder that does not exist or is read-only"
    elif exists and os.path.getsize(path) and not disk_image.is_image(path):
        problem = "exists, and is not an earlier image"
    else:
        return path
    raise UsageError(f"{quoted(name)} {problem}. Name a new file, such as leoronic.img")


def _write(path: str, settings: Settings, is_ghost: bool) -> None:
    missing = " ".join(base_system.missing_packages() + disk_image.missing_packages())
    if missing:
        raise Refused(f"tools are missing. On Debian:\n  sudo apt install {missing}")
    cookie = find_cookie(settings, say)
    os.umask(0o022)  # The files of the new system are for all of its users.
    with base_system.provided() as base:
        fd, part = tempfile.mkstemp(".part", ".leoronic-", os.path.dirname(path))
        try:
            if os.fstat(fd).st_mode & 0o077:
                raise Refused("that folder cannot keep a file private; choose another")
            cookie = cookie or make_cookie(settings, say)
            disk_image.write(fd, base, _files(settings, cookie, is_ghost))
            os.replace(part, _target(path))  # Minutes may have passed.
        finally:
            os.close(fd)
            discard(part)


def _files(settings: Settings, cookie: bytes, is_ghost: bool) -> dict[str, bytes]:
    """Return what init.sh expects besides the base system."""
    variables = {
        "LEORONIC_PORT": settings.port,
        "LEORONIC_PEERS": " ".join(settings.peers),
        "LEORONIC_DISCOVERY": "on" if settings.discovery else "off",
        "LEORONIC_DISKLESS": "on",
        "LEORONIC_TAGS": TAG,
        "OPTION": "--ghost" if is_ghost else "",
    }
    return {
        "init": base_system.script("init.sh"),
        "services.bash": base_system.script("services.bash"),
        "settings": "".join("%s=%s\n" % pair for pair in variables.items()).encode(),
        "program.tar.gz": program.archive(extra={COOKIE_NAME: cookie + b"\n"}),
    }


def _explain(name: str, settings: Settings) -> int:
    if not (settings.discovery or settings.peers):
        say(
            "no PC will find this cluster: discovery is off, and it has no address on "
            "a LAN. Check LEORONIC_ADDRESS and LEORONIC_PEERS, and make the image again"
        )
    return show(
        NEXT_STEPS.format(
            file=shlex.quote(name),
            size=format_size(os.path.getsize(name)),
            port=settings.port,
            discovery="on" if settings.discovery else "off",
            peers=listed(list(settings.peers), 2) or "none",
            nat=BEHIND_NAT if len(settings.peers) == 1 else "",
        )
    )


def main(arguments: Sequence[str]) -> int:
    """Run the command, and return its exit code."""
    return client.run(boot_image, arguments)
