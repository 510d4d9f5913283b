"""Build the Debian package, without root, and print its path.

python3 packaging/build_deb.py [DIRECTORY]
"""

from __future__ import annotations

import argparse
import gzip
import io
import os
import shutil
import subprocess
import sys
import tempfile
from email.utils import formatdate, parseaddr
from hashlib import md5
from pathlib import Path

import layout

DEBIAN = layout.SOURCE / "packaging/debian"
# Debian requires an address, and the project has none. No mail reaches .invalid.
NO_ADDRESS = "no-address@leoronic.invalid"


def stage(root: Path) -> None:
    """Write the package's files and its control data."""
    usr = root / "usr"
    layout.stage(usr)
    for name, path in layout.clients().items():
        layout.write(usr / "lib/python3/dist-packages" / name, path.read_bytes())
    layout.write(usr / "lib/systemd/user/leoronic.service", fill("leoronic.service"))
    # postinst links it into /etc/apparmor.d, if the system's parser can read it.
    profile = (DEBIAN / "apparmor-profile").read_bytes()
    layout.write(usr / "share/leoronic-apparmor/leoronic", profile)
    layout.write(usr / "share/doc/leoronic/copyright", fill("copyright"))
    layout.write(usr / "share/doc/leoronic/changelog.gz", compress(fill("changelog")))
    layout.write(usr / "share/lintian/overrides/leoronic", fill("lintian-overrides"))
    man_page = usr / "share/man/man1/leoronic.1"
    for name in ("leoronic.1.gz", "leoronic_utilities.1.gz"):
        layout.write(man_page.with_name(name), compress(man_page.read_bytes()))
    man_page.unlink()

    files = sorted(path for path in usr.rglob("*") if path.is_file())
    sums = [
        f"{md5(p.read_bytes()).hexdigest()}  {p.relative_to(root)}\n" for p in files
    ]
    layout.write(root / "DEBIAN/md5sums", "".join(sums).encode())
    kibibytes = sum(path.stat().st_size for path in usr.rglob("*")) // 1024
    layout.write(root / "DEBIAN/control", fill("control", installed_size=kibibytes))
    for script in ("postinst", "prerm"):
        layout.write(root / "DEBIAN" / script, (DEBIAN / script).read_bytes())


def fill(name: str, **fields: object) -> bytes:
    """Return a file of packaging/debian with its {fields} filled in."""
    fields.update(version=layout.VERSION, maintainer=maintainer(), date=formatdate())
    return (DEBIAN / name).read_text(encoding="utf-8").format(**fields).encode()


def maintainer() -> str:
    """Return the contact, from the variables that Debian's own tools read."""
    name, address = parseaddr(os.environ.get("DEBEMAIL", ""))
    name = os.environ.get("DEBFULLNAME") or name or "Leoronic developers"
    return f"{name} <{address or NO_ADDRESS}>"


def compress(data: bytes) -> bytes:
    """Compress as `gzip -9n` does, which Debian's policy asks for."""
    packed = io.BytesIO()
    with gzip.GzipFile(fileobj=packed, mode="wb", mtime=0) as file:
        file.write(data)
    return packed.getvalue()


def main() -> None:
    """Build the package."""
    parser = argparse.ArgumentParser(description="Build the Debian package.")
    parser.add_argument("directory", nargs="?", default=".", help="where to put it")
    directory = Path(parser.parse_args().directory)
    if not shutil.which("dpkg-deb"):
        sys.exit("dpkg-deb is needed; it is part of the package dpkg")
    package = directory / f"leoronic_{layout.VERSION}_all.deb"
    os.umask(0o022)
    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary, "root")
        stage(root)
        # Older versions of dpkg cannot unpack zstd, which is the default on Ubuntu.
        build = ["dpkg-deb", "--root-owner-group", "-Zxz", "--build"]
        subprocess.check_call([*build, root, package], stdout=subprocess.DEVNULL)
    print(package)


if __name__ == "__main__":
    main()
