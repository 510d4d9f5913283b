"""A cluster whose only working node cannot see the user's directories.

Without that, a test of sending files can pass by accident. The worker runs in a mount
namespace in which an empty file system covers those directories. The user's shell is
on a second comrade or on a ghost of the worker; both are drained.
"""

import os
import shlex
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import requires
from tests.support.clusters.nodes import until
from tests.support.clusters.real_ghosts import GhostCluster


class DistantCluster(GhostCluster):
    """The worker, the user's comrade and a ghost. `top` has the user's directories."""

    def __init__(self, top, first, views=False):
        super().__init__(2, 1, first)
        self.top = top
        for node in (*self.nodes, *self.ghosts):
            node.env["LEORONIC_VIEW"] = "on" if views else "off"
            node.env["LEORONIC_PROGRAMS"] = "" if views else "any"
        self.worker, self.home = self.nodes
        cover = f'mount -t tmpfs none {shlex.quote(str(top))} && exec "$@"'
        self.worker.prefix = [*unshare_command(), "sh", "-c", cover, "sh"]
        self.at_ghost = {"LEORONIC_HOME": str(self.ghosts[0].home)}

    def start(self):
        super().start()
        self.await_attached(self.ghosts[0], self.worker, seen_by=self.home)
        self.home.call("leoronic_drain")
        self.home.call("leoronic_drain", env=self.at_ghost)
        for node in self.nodes:
            until(
                "only the worker is ready",
                lambda node=node: node.ready() == [self.worker.address],
            )

    def sh(self, script, cwd, from_ghost=False, **more):
        """Run a script as the user; return its exit code, stdout and stderr."""
        env = self.at_ghost if from_ghost else {}
        code, out, err = self.home.sh(script, cwd=cwd, env=env, **more)
        return code, out.decode(errors="surrogateescape"), err.decode(errors="replace")


def unshare_command():
    for command in (["unshare", "-m"], ["unshare", "-rm"]):
        if not subprocess.call([*command, "true"], stderr=subprocess.DEVNULL):
            return command
    raise pytest.skip.Exception("mount namespaces are not available")


@contextmanager
def distant_cluster(tmp_path_factory, first, views=False):
    """With `views`, the directories are in /home, since /tmp is each node's own."""
    if views:
        requires.as_root(os.access("/dev/fuse", os.W_OK), "needs FUSE")
    top = tmp_path_factory.mktemp("user")
    if views:
        top = Path(tempfile.mkdtemp(prefix="leoronic test ", dir="/home"))
        top.chmod(0o755)
    try:
        with DistantCluster(top, first, views) as cluster:
            yield cluster
    finally:
        if views:
            shutil.rmtree(str(top))
