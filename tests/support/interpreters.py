"""Finding another version of Python."""

import os
import shutil
import subprocess
from pathlib import Path


def find_python(version):
    """Return an interpreter of this version that has sqlite3, or ''."""
    root = os.environ.get("PYENV_ROOT") or os.path.expanduser("~/.pyenv")
    found = Path(root, "versions").glob(version + ".*/bin/python")
    script = (
        "import sys, sqlite3; print(sys.executable, '%d.%d' % sys.version_info[:2])"
    )
    for python in [shutil.which("python" + version), *map(str, found)]:
        if python:
            out = subprocess.run([python, "-c", script], capture_output=True).stdout
            path, _, its_version = out.decode().strip().rpartition(" ")
            if its_version == version:
                return path
    return ""
