"""The released versions of Leoronic, checked out of the git history.

    with Member(program=checkout("aaea8d9")) as old:
        old.add("echo hi")

A new release is one more row of RELEASES.
"""

import atexit
import functools
import shutil
import subprocess
import sys
import tempfile
from hashlib import sha256
from pathlib import Path
from typing import NamedTuple

from tests.support import requires
from tests.support.helpers import CHECKOUT, cache_folder
from tests.support.tiers import extra


class Release(NamedTuple):
    commit: str
    format: int  # of the state directory that it writes


V1_2, V1_3 = Release("8dca517", 3), Release("8d4505f", 4)
V1_4, V1_5, V1_6 = Release("9641c83", 5), Release("95e823a", 6), Release("986b9a5e", 7)
RELEASES = (Release("aaea8d9", 1), Release("da2bdfe", 2), V1_2, V1_3, V1_4, V1_5, V1_6)
SINCE_1_2 = RELEASES[RELEASES.index(V1_2) :]  # They have jobs and `update`.
SINCE_1_3 = RELEASES[RELEASES.index(V1_3) :]  # They have views.
SINCE_1_5 = RELEASES[RELEASES.index(V1_5) :]  # They read inputs in place.


def newest_in_ci(cases):
    """Mark all cases but the last as extra.

    This is for a comparison that each release has passed against all earlier ones, and
    for a variant of an update. CI opens the stored state of every release.
    """
    return [*map(extra, cases[:-1]), cases[-1]]


def ends_in_ci(cases, oldest=1):
    """Like `newest_in_ci`, but also keep the oldest, which need code of their own."""
    return [*cases[:oldest], *newest_in_ci(cases[oldest:])]


@functools.lru_cache(maxsize=None)
def checkout(commit):
    """Return a folder with that release, without its tests. Do not write to it.

    The folder is shared by all tests of this process and removed when it exits.
    """
    requires.history()
    folder = Path(tempfile.mkdtemp(prefix="leoronic %s " % commit))
    atexit.register(shutil.rmtree, str(folder), ignore_errors=True)
    git = ["git", "-c", "safe.directory=*", "-C", str(CHECKOUT)]
    archive = subprocess.run([*git, "archive", commit], capture_output=True)
    assert archive.returncode == 0, (
        "the upgrade tests need the whole git history (git fetch --unshallow): %s"
        % archive.stderr.decode(errors="replace")
    )
    extract = ["tar", "-x", "--exclude=tests", "-C", str(folder)]
    subprocess.run(extract, input=archive.stdout, check=True)
    _add_bytecode(folder, sha256(archive.stdout).hexdigest()[:16])
    return folder


def _add_bytecode(folder, digest):
    """Compile a release once, since each of its copies would otherwise take seconds."""
    kept = cache_folder() / f"bytecode-{digest}-{sys.implementation.cache_tag}.tar"
    script = """exec 9>"$0.lock"; flock 9
        [[ -f $0 ]] && exec tar -xf "$0"
        "$1" -m compileall -qq .
        find . -name '*.pyc' | tar -cf "$0.new" -T - && mv "$0.new" "$0" """
    subprocess.run(["bash", "-c", script, kept, sys.executable], cwd=folder, check=True)
