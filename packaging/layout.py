"""The files of an installed Leoronic, shared by the wheel and the Debian package.

    PREFIX/bin/leoronic, leoronic_utilities      small scripts that lead to the program
    PREFIX/share/leoronic/                       the program, as in a copied folder
    PREFIX/share/man/man1/leoronic.1
    PREFIX/share/bash-completion/completions/leoronic

The program stays off the import path, so that modules such as `net` cannot clash.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(SOURCE))

import node  # noqa: E402
from node.program import INSTALLED_MARKER, list_files, mode_for  # noqa: E402
from node.version import VERSION  # noqa: E402

__all__ = ["SOURCE", "VERSION", "clients", "list_files", "stage", "write"]


def stage(prefix: Path) -> None:
    """Write everything except the Python clients under a prefix."""
    program = prefix / "share/leoronic"
    for path in list_files():
        write(program / path, (SOURCE / path).read_bytes())
    write(program / INSTALLED_MARKER, b"A package manager installed this copy.\n")
    for script in (SOURCE / "packaging/bin").iterdir():
        write(prefix / "bin" / script.name, script.read_bytes())
    completion = (SOURCE / "packaging/completion.bash").read_bytes()
    write(prefix / "share/bash-completion/completions/leoronic", completion)
    man_page = subprocess.check_output([*node.command("commands.manual.help"), "--man"])
    write(prefix / "share/man/man1/leoronic.1", man_page)


def clients() -> dict[str, Path]:
    """Return the files that belong on the import path, by their path there."""
    paths = [Path(path) for path in list_files() if path.startswith("python/")]
    in_packages = [path for path in paths if len(path.parts) > 2]
    return {str(path.relative_to("python")): SOURCE / path for path in in_packages}


def write(path: Path, data: bytes) -> None:
    """Write a file with a mode that depends on neither the checkout nor the umask."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(data)
    path.chmod(mode_for(data))
