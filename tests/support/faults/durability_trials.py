"""Repeatable trials that kill a comrade right after it has acknowledged a task.

    destroyed_disks(1000)    one of three comrades is killed, and its disk is lost
    power_cuts(1000)         a lone comrade is killed, and unsynced writes are lost

The process that reads the answer kills the comrade as soon as the last byte has
arrived (crashes.ask).

A small preloaded C library simulates power cuts. At each successful fsync it copies
the file's content, or the directory's names, to a *shadow*. After the kill, the state
directory is rebuilt from the shadow alone, so contents and names that were not synced
are gone. Every second time, the unsynced end of SQLite's log survives up to a random
byte, as it may on a real disk.
"""

import os
import random
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import List, Optional

from tests.support.clusters.nodes import Cluster, Member, await_equal
from tests.support.faults.crashes import NEVER, ask
from tests.support.helpers import PATIENCE_S, processes_of, until

LOG = os.path.join("queue", "db-wal")

SHADOW = r"""
#define _GNU_SOURCE
#include <dirent.h>
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>
static void put(const char *shadow, char kind, struct stat *s, int from) {
    char path[4096], temporary[4096], data[65536];
    snprintf(path, sizeof path, "%s/%c%lu", shadow, kind, (unsigned long) s->st_ino);
    snprintf(temporary, sizeof temporary, "%s.new%p", path, (void *) &data);
    int to = open(temporary, O_WRONLY | O_CREAT | O_TRUNC, 0600);
    if (kind == 'f') {
        for (ssize_t n; (n = read(from, data, sizeof data)) > 0;)
            if (write(to, data, n) != n) abort();
    } else {
        DIR *names = fdopendir(dup(from));
        for (struct dirent *e; (e = readdir(names));)
            if (e->d_name[0] != '.')
                dprintf(to, "%lu %s\n", (unsigned long) e->d_ino, e->d_name);
        closedir(names);
    }
    close(to);
    if (rename(temporary, path)) abort();
}
static int seen(int result, int fd) {
    const char *home = getenv("SHADOW_OF"), *shadow = getenv("SHADOW");
    char link[64], path[4096];
    int error = errno;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t n = readlink(link, path, sizeof path - 1);
    if (result == 0 && home && shadow && n > 0) {
        path[n] = 0;
        struct stat s;
        int from = open(link, O_RDONLY);
        if (!strncmp(path, home, strlen(home)) && from >= 0 && !fstat(from, &s))
            put(shadow, S_ISDIR(s.st_mode) ? 'd' : 'f', &s, from);
        close(from);
    }
    errno = error;
    return result;
}
/* The inode number of a removed file may soon be reused. */
static int gone(int result, unsigned long inode) {
    char path[4096];
    snprintf(path, sizeof path, "%s/f%lu", getenv("SHADOW"), inode);
    if (result == 0 && inode)
        ((int (*)(const char *)) dlsym(RTLD_NEXT, "unlink"))(path);
    return result;
}
static unsigned long inode_of(const char *path) {
    struct stat s;
    return !getenv("SHADOW") || lstat(path, &s) ? 0 : s.st_ino;
}
int unlink(const char *path) {
    unsigned long inode = inode_of(path);
    return gone(((int (*)(const char *)) dlsym(RTLD_NEXT, "unlink"))(path), inode);
}
int fsync(int fd) { return seen(((int (*)(int)) dlsym(RTLD_NEXT, "fsync"))(fd), fd); }
int fdatasync(int fd) {
    return seen(((int (*)(int)) dlsym(RTLD_NEXT, "fdatasync"))(fd), fd);
}
"""


def add_and_kill(node: Member, n: int) -> str:
    """Add a task and kill the node when it answers; return the task's id."""
    pid = node.pid
    words = ["add_task", "1K", "1", "1K", "true", NEVER, "", "echo %d" % n]
    code, out, err = ask(node, *words, then=lambda: os.kill(pid, signal.SIGKILL))
    assert (code, err) == (0, b""), (code, err, node.told())
    assert node.process
    assert node.process.wait(PATIENCE_S) == -signal.SIGKILL
    return out.decode().strip()


def knows(node: Member, task: str) -> bool:
    """Return whether a task is in a node's queue."""
    return ask(node, "why", task)[0] == 0


def destroyed_disks(rounds: int, first: int = 81) -> List[int]:
    """Add a task at a new node, kill it and remove its state, in each round.

    One other node is promised to have the task, and passes it on to the rest. Return
    the rounds that lost their task.
    """
    lost = []
    with Cluster(2, first=first) as cluster:
        adder = cluster.node("127.0.0.%d" % (first + 2))
        for n in range(rounds):
            adder.start()
            assert "joined" in adder.printed()
            task = add_and_kill(adder, n)
            until("its helpers have ended", lambda: not processes_of(adder.home))
            shutil.rmtree(str(adder.home))
            if not any(knows(node, task) for node in cluster.nodes):
                lost.append(n)
        assert len(await_equal(cluster.nodes)) == rounds - len(lost)
    return lost


def power_cuts(rounds: int, seed: int, first: int = 85) -> List[str]:
    """Add a task at a lone node and cut its power, repeatedly; return lost tasks."""
    rng = random.Random(seed)
    cluster = Cluster(1, first=first)
    (node,) = cluster.nodes
    disk = _Disk(node)
    added: List[str] = []
    try:
        for n in range(rounds):
            disk.watch()
            node.start()
            assert "damaged" not in node.printed(), node.printed()
            added.append(add_and_kill(node, n))
            disk.cut(rng.random() if n % 2 else None)
        node.start()
        return sorted(set(added) - set(node.states()))
    finally:
        cluster.close()
        shutil.rmtree(str(disk.folder))


class _Disk:
    """A node's state directory, and the part of it that has been synced."""

    def __init__(self, node: Member) -> None:
        self._home = node.home
        self._shadow = node.top / "shadow"
        self._new = node.top / "after the power cut"
        # Spaces separate the items of LD_PRELOAD, and the node's path has a space.
        self.folder = Path(tempfile.mkdtemp(prefix="leoronic-shadow-"))
        source, library = self.folder / "shadow.c", self.folder / "shadow.so"
        source.write_text(SHADOW)
        compiler = shutil.which("cc")
        assert compiler, "there is no C compiler"
        command = [compiler, "-shared", "-fPIC", "-o", str(library), str(source)]
        subprocess.run([*command, "-ldl"], check=True)
        node.env["SHADOW_OF"], node.env["SHADOW"] = str(self._home), str(self._shadow)
        node.env["LD_PRELOAD"] = str(library)

    def watch(self) -> None:
        """Start a new shadow, in which everything that exists now counts as synced."""
        shutil.rmtree(str(self._shadow), ignore_errors=True)
        self._shadow.mkdir()
        self._home.mkdir(mode=0o700, exist_ok=True)
        for folder, _, names in os.walk(str(self._home)):
            inside = [
                (os.lstat(os.path.join(folder, n)).st_ino, n)
                for n in os.listdir(folder)
            ]
            listed = "".join("%d %s\n" % pair for pair in inside)
            (self._shadow / ("d%d" % os.stat(folder).st_ino)).write_text(listed)
            for name in names:
                path = os.path.join(folder, name)
                copy = self._shadow / ("f%d" % os.lstat(path).st_ino)
                shutil.copyfile(path, str(copy))

    def cut(self, fraction: Optional[float]) -> None:
        """Keep only what was synced, and this fraction of the rest of the log."""
        shutil.rmtree(str(self._new), ignore_errors=True)
        self._restore(os.stat(str(self._home)).st_ino, self._home, self._new)
        log, kept = self._home / LOG, self._new / LOG
        if fraction is not None and log.exists() and kept.exists():
            data, synced = log.read_bytes(), kept.stat().st_size
            if data[:synced] == kept.read_bytes():
                kept.write_bytes(data[: synced + int(fraction * (len(data) - synced))])
        shutil.rmtree(str(self._home))
        self._new.rename(self._home)

    def _restore(self, inode: int, old: Path, new: Path) -> None:
        new.mkdir(mode=0o700)
        listed = self._shadow / ("d%d" % inode)
        lines = listed.read_text().splitlines() if listed.exists() else []
        for line in lines:
            number, _, name = line.partition(" ")
            content = self._shadow / ("f" + number)
            if (self._shadow / ("d" + number)).exists():
                self._restore(int(number), old / name, new / name)
            elif (old / name).is_dir():
                (new / name).mkdir(mode=0o700)
            elif content.exists():
                shutil.copyfile(str(content), str(new / name))
            elif (old / name).exists():
                (new / name).write_bytes(b"")  # Only its name was synced.
