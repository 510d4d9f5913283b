"""Finding another version of Python, and making one that lacks a module."""

import os
import shutil
import subprocess
import sys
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


def python_without_ssl(folder):
    """Return a copy of this interpreter as it would be if built without OpenSSL."""
    library = Path(os.__file__).resolve().parent
    copy, python = folder / library.parent.name / library.name, folder / "bin/python3"
    copy.mkdir(parents=True)
    for entry in library.iterdir():
        if entry.name not in ("ssl.py", "__pycache__"):
            (copy / entry.name).symlink_to(entry)
    (copy / "ssl.py").write_text("raise ImportError(\"No module named '_ssl'\")")
    python.parent.mkdir()
    shutil.copy(os.path.realpath(sys.executable), str(python))
    return str(python)
