"""A cluster of ordinary users on loopback, in which tasks can run in only one way.

Ann's machine has a comrade and, on demand, a ghost. Bob's has the worker. A machine is
a mount namespace with its own user database and a /dev/fuse that everybody may open.
Bob's has a /home of its own. Both have this host's programs, and share /tmp.

    way         the worker                          ann's comrade
    FULL        is like ann's machine               is drained
    DIRECTORY   reports another architecture        is drained
    PLAIN       has LEORONIC_VIEW=off               is drained
    LOCAL       does not exist                      works

Where the worker cannot use her programs, ann has set LEORONIC_PROGRAMS=any.

Ann's home directory has the same path for her and for the test, and her machine also
sees the disks that the test mounts in it.
"""

import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

from records.ways import Way
from tests.support import requires
from tests.support.clusters.nodes import start_at_once
from tests.support.clusters.real_ghosts import Ghost, GhostCluster
from tests.support.helpers import CHECKOUT, copy_program, until
from tests.support.machines.bare_lan import PATH, USERS
from tests.support.machines.netlab import run

PYTHON = "/usr/bin/python3"  # The tests' own may be in a folder that only root enters.
BOOT = """
set -e
user=$1 id=$2 home=$3 anns_home=$4
mkdir system
mount -t tmpfs none system
cd system
echo "$user:x:$id:$id::$home:/bin/bash" | cat - /etc/passwd >passwd
echo "$user:x:$id:" | cat - /etc/group >group
mknod -m 666 fuse c 10 229
for path in /etc/passwd /etc/group /dev/fuse; do mount --bind ${path##*/} $path; done
cd .. && umount system
if [ $user = bob ]; then
    umount --lazy "$anns_home"
    mount -t tmpfs -o mode=755 none /home
    install -d -o $id -g $id "$home"
fi
echo ready && exec cat
"""
# nsenter changes to the root directory.
ENTER = 'exec nsenter -t {pid} --mount -S {uid} -G {uid} env -C "$PWD" "$@"'


def give_to(uid, top):
    """Give a user all that root owns in a folder."""
    for path in [top, *top.rglob("*")]:
        if os.path.lexists(str(path)) and path.lstat().st_uid == 0:
            os.lchown(str(path), uid, uid)


@contextmanager
def machine_for(node, user, anns_home, program):
    """Move a node that has not started to a new machine, as this user's."""
    uid, home = USERS[user], anns_home if user == "ann" else "/home/bob"
    node.program = copy_program(node.top / "leoronic folder", program)
    node.env.update(HOME=str(home), USER=user, PATH=PATH, LEORONIC_PYTHON=PYTHON)
    give_to(uid, node.top)
    boot = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", BOOT, "sh"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    words = [*boot, user, str(uid), str(home), str(anns_home)]
    with subprocess.Popen(words, cwd=str(node.top), **pipes) as holder:
        assert holder.stdout.readline() == b"ready\n"
        node.prefix = ["sh", "-c", ENTER.format(pid=holder.pid, uid=uid), "sh"]
        yield


@contextmanager
def _home_directory():
    """Yield a new folder in /home, which the worker's machine lacks."""
    with ExitStack() as stack:
        path = tempfile.mkdtemp(prefix="leoronic test ", dir="/home")
        stack.callback(shutil.rmtree, path)
        os.chmod(path, 0o755)
        run("mount", "--bind", "--make-shared", path, path)
        stack.callback(run, "umount", "--lazy", path)
        yield Path(path)


class UserCluster(GhostCluster):
    """`home` is ann's comrade, `top` her home directory; `worker` runs the tasks."""

    def __init__(self, way, top):
        super().__init__(1 if way is Way.LOCAL else 2, 0)
        self.top, self.worker, self.home = top, self.nodes[0], self.nodes[-1]
        self.worker.env["LEORONIC_TAGS"] = "worker"

    def start(self):
        start_at_once(self.nodes)
        if self.worker is not self.home:
            self._drain(self.home)

    @property
    def at_ghost(self):
        """The variables that lead ann's commands to her ghost, which this starts."""
        if not self.ghosts:
            ghost = Ghost(self.home.top, self.home, 1, [self.worker.address])
            ghost.program, ghost.prefix = self.home.program, self.home.prefix
            give_to(USERS["ann"], ghost.directory)
            self.ghosts.append(ghost)
            ghost.start()
            self.await_attached(ghost, self.worker, seen_by=self.home)
            self._drain(ghost)
        return {"LEORONIC_HOME": str(self.ghosts[0].home)}

    def _drain(self, node):
        self.home.call("leoronic_drain", env={"LEORONIC_HOME": str(node.home)})
        until(
            "only the worker is ready",
            lambda: all(one.ready() == [self.worker.address] for one in self.nodes),
        )


@contextmanager
def user_cluster(way, program=CHECKOUT, settings=()):
    """Start the cluster for a way. Each machine gets a copy of the program."""
    requires.own_mounts()
    requires.as_root(os.path.exists("/dev/fuse"), "needs FUSE")
    requires.programs(PYTHON)
    with ExitStack() as stack:
        cluster = UserCluster(way, stack.enter_context(_home_directory()))
        give_to(USERS["ann"], cluster.top)
        stack.enter_context(machine_for(cluster.home, "ann", cluster.top, program))
        if way is not Way.LOCAL:
            stack.enter_context(
                machine_for(cluster.worker, "bob", cluster.top, program)
            )
        if way is Way.DIRECTORY:
            cluster.worker.prefix += ["setarch", "linux32"]
        if way is Way.PLAIN:
            cluster.worker.env["LEORONIC_VIEW"] = "off"
        if not way.has_callers_programs:
            cluster.home.env["LEORONIC_PROGRAMS"] = "any"
        for node in cluster.nodes:
            node.env.update(settings)
        yield stack.enter_context(cluster)
