"""Finding another version of Python."""

import os
import shutil
import subprocess
from pathlib import Path


def find_python(version):
    """Give an interpreter of that version with sqlite3; '' if there is none."""
    root = os.environ.get("PYENV_ROOT") or os.path.expanduser("~/.pyenv")
    found = Path(root, "versions").glob(version + ".*/bin/python")
    script = (
        "import sys, sqlite3; print(sys.executable, '%d.%d' % sys.version_info[:2])"
    )
    for python in [shutil.which("python" + version), *map(str, found)]:
        if python:
            out = subprocess.run([python, "-c", script], stdout=-1, stderr=-3).stdout
            path, _, its = out.decode().strip().rpartition(" ")
            if its == version:
                return path
    return ""
