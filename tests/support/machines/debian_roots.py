"""Minimal Debian systems, made with debootstrap and kept in the tests' cache."""

import shutil
import subprocess
from pathlib import Path

from tests.support import requires
from tests.support.helpers import CHECKOUT


def base_system(suite, architecture, *packages):
    """Return the root of a system with these packages added. Do not write to it."""
    requires.as_root(shutil.which("debootstrap"), "needs debootstrap")
    script = 'source tests/environments.bash && debian_root "$@"'
    words = ["bash", "-c", script, "bash", suite, architecture, *packages]
    return Path(subprocess.check_output(words, cwd=str(CHECKOUT), text=True).strip())
