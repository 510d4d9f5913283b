"""Minimal Debian systems, made with debootstrap and kept in the tests' cache."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest


def base_system(suite, architecture, *packages):
    """Return the root of a system with these packages added. Do not write to it."""
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        pytest.skip("needs root and debootstrap")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    base = (
        cache / "leoronic-tests" / "-".join(["debian", suite, architecture, *packages])
    )
    if not base.exists():
        partial = f"{base}.{os.getpid()}"
        options = ["--variant=minbase", "--arch", architecture]
        options += ["--include=" + ",".join(packages)] if packages else []
        debootstrap = ["unshare", "--mount", "debootstrap", *options, suite, partial]
        subprocess.run(debootstrap, check=True)
        os.rename(partial, str(base))
    return base
