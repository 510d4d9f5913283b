"""Debian's source packages, unpacked into the tests' cache."""

import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.helpers import cache_folder

# Lists of its own leave the system's as they are.
FETCH = """
apt-get indextargets --format 'deb-src $(REPO_URI) $(RELEASE) main' \\
    'Label: Debian' 'Component: main' | sort -u >sources.list
mkdir -p lists/partial
options=(-qq -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=-
    -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User=root)
apt-get "${options[@]}" update
apt-get "${options[@]}" source --download-only "$0"
dpkg-source --no-check --skip-patches -x ./*.dsc tree
"""


def source_package(name):
    """Return the folder with a package's sources, without Debian's patches."""
    cache = str(cache_folder())
    folder = Path(cache, "source-" + name)
    if not folder.exists():
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            subprocess.check_output(["bash", "-ec", FETCH, name], cwd=scratch)
            shutil.move(f"{scratch}/tree", str(folder))
    return folder
