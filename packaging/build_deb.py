"""Build the Debian package, without root, and print its path.

python3 packaging/build_deb.py [DIRECTORY]
"""

from __future__ import annotations

import argparse
import gzip
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import layout

DEBIAN = layout.SOURCE / "packaging/debian"


def stage(root: Path) -> None:
    """Write the package's files and its control data."""
    usr = root / "usr"
    layout.stage(usr)
    for name, path in layout.clients().items():
        layout.write(usr / "lib/python3/dist-packages" / name, path.read_bytes())
    unit = (DEBIAN / "leoronic.service").read_bytes()
    layout.write(usr / "lib/systemd/user/leoronic.service", unit)
    man_page = usr / "share/man/man1/leoronic.1"
    layout.write(man_page.with_suffix(".1.gz"), gzip.compress(man_page.read_bytes()))
    man_page.unlink()

    kibibytes = sum(path.stat().st_size for path in usr.rglob("*")) // 1024
    control = (DEBIAN / "control").read_text()
    control = control.format(version=layout.VERSION, installed_size=kibibytes)
    layout.write(root / "DEBIAN/control", control.encode())
    for script in ("postinst", "prerm"):
        layout.write(root / "DEBIAN" / script, (DEBIAN / script).read_bytes())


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
