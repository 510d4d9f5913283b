"""Which files a sealed copy may change, and which it may see. Blocks on the disk.

It may change its *own* places. Elsewhere, an attempt is harmless only if it fails in
any case.

It must also not see the work of its original, which may have the same folders mounted.
`test -e /nas/out || encode /nas/out` would otherwise succeed at once, and the original
would be killed halfway. So it may see nothing that has changed since its job was added.
A file server's times prove nothing, so there it may see only the job's named inputs.
"""

from __future__ import annotations

import os
import re
import stat
from typing import NamedTuple, Sequence

from node.view.places import SCRATCH, descent, is_hidden_in, is_nodes, is_within_any
from node.view.seal.own_processes import is_own_process
from node.workspace.cache_names import is_bytecode

LINK_HOPS_MAX = 40  # as in Linux
SYSTEM = "/usr/", "/lib/", "/lib64/", "/bin/", "/sbin/", "/etc/", "/proc/", "/sys/"
# A task has no controlling terminal, so opening the last one fails.
DEVICES = {f"/dev/{name}" for name in "null zero full random urandom tty".split()}
SHARED_MEMORY, SEMAPHORE = "/dev/shm", "/dev/shm/sem."
_OF_PROCESS = re.compile(r"/proc/(\d+)/")
_SETTING_OF_PROCESS = re.compile(r"/proc/(\d+)(?:/task/\d+)?/[^/]+")


class Breach(Exception):
    """What a copy was about to do, as a clause for the user."""


class SealPlan(NamedTuple):
    """What the rules know about a job. Paths have no links."""

    directory: str
    home: str
    state: str  # the node's, which is real even inside the directory
    since_ns: int  # when the job was added
    named: Sequence[str]  # outside the directory, and there at that time
    written: Sequence[str]  # likewise, but not there yet
    programs: Sequence[str]  # folders
    remote: Sequence[str]  # the mount points of file servers
    drops_caches: bool  # as its original does; a half-written one would stay there
    sets_tmpdir: bool  # False if the user has chosen one


class Target(NamedTuple):
    """The file to which a path leads. A pipe or a nameless file has the path ''."""

    path: str
    status: os.stat_result | None = None  # None if it is missing
    is_reachable: bool = True  # Otherwise `path` is a folder on the way.


def _prefixes(folders: Sequence[str]) -> tuple[str, ...]:
    return tuple(folder.rstrip("/") + "/" for folder in folders)


class PathRules:
    """The rules for one copy, as seen from inside its view. Methods raise Breach."""

    def __init__(self, plan: SealPlan, temporary: str, caches: Sequence[str]) -> None:
        own = [plan.directory, temporary, *caches]
        self._plan = plan
        self._temporary = temporary
        self._named = set(plan.named)
        self._own = _prefixes(own)
        self._remote = _prefixes(plan.remote)
        self._programs = _prefixes(plan.programs)
        ends = *own, plan.home, SHARED_MEMORY, *SCRATCH
        self._on_the_way = {"/"}.union(*map(descent, ends))
        self._above_named = {os.path.dirname(p) for n in plan.named for p in descent(n)}
        self._missed: set[str] = set()  # temporary names that it has looked for
        self.private: set[str] = set()  # what it has created in the way of mktemp

    def resolve(self, pid: int, path: str, follows: bool = True) -> Target:
        """Follow an absolute path as a process would, for which /proc/self differs."""
        names = path.rstrip("/").split("/")[::-1]
        real = ""
        hops = 0
        while names:
            name = names.pop()
            if name in ("", ".", ".."):
                real = real.rpartition("/")[0] if name == ".." else real
                continue
            is_self = real == "/proc" and name in ("self", "thread-self")
            step = f"{real}/{pid if is_self else name}"
            try:
                status = os.lstat(step)
            except (FileNotFoundError, NotADirectoryError, PermissionError):
                return Target(step, None, not any(names))
            if not (stat.S_ISLNK(status.st_mode) and (follows or names)):
                if not names:
                    return Target(step, status)
                real = step
                continue
            text = self._read_link(pid, Target(step, status))
            hops = hops + 1
            if not text or hops > LINK_HOPS_MAX:
                if names or text:
                    raise Breach(f"it uses {path}")
                return Target("")
            names += text.rstrip("/").split("/")[::-1]
            real = "" if text.startswith("/") else real
        return Target(real or "/", os.lstat(real or "/"))

    def _read_link(self, pid: int, link: Target) -> str:
        text = os.readlink(link.path)
        process = _OF_PROCESS.match(link.path)
        if process is None:
            self.look(link)
            return text
        if int(process[1]) != pid and not is_own_process(int(process[1])):
            raise Breach("it looks into another process")
        is_deleted = text.endswith(" (deleted)") and not os.path.lexists(text)
        return text if text.startswith("/") and not is_deleted else ""

    def is_own(self, path: str) -> bool:
        """Return whether nobody else can notice a change of a path."""
        if (path + "/").startswith(self._own):
            return not (path + "/").startswith(self._plan.state + "/")
        # Python replaces its compiled code in one step, and does without it.
        is_compiled = is_bytecode(path) or path.endswith("/__pycache__")
        return not path or is_compiled or path in self.private

    def is_in_tmpdir(self, path: str) -> bool:
        """Return whether only the copy can have made a file, or can reach it."""
        return path.startswith(self._temporary + "/")

    # --- seeing -----------------------------------------------------------------------

    def look(self, target: Target) -> None:
        """Learn whether a file exists, and its status."""
        path, (folder, name) = target.path, os.path.split(target.path)
        if target.status is not None:
            if path not in self._on_the_way and path not in self._above_named:
                self._require_unchanged(path, target)
            return
        if path in self._named:
            raise Breach(f"it uses {path}, which has changed during the job")
        if folder in (self._temporary, SHARED_MEMORY):
            self._missed.add(path)
        # Programs search the folders above their directory for settings.
        is_search = name.startswith(".") or not path.startswith(self._remote)
        if not (is_search and folder in self._on_the_way):
            self._require_unchanged(folder, target)

    def list_folder(self, target: Target) -> None:
        """Read the names in a folder."""
        if target.path == "/proc":  # Its original may find and signal one.
            raise Breach("it looks for other processes")
        self._require_unchanged(target.path, target)

    def _require_unchanged(self, path: str, target: Target) -> None:
        if self.is_own(target.path) or (path + "/").startswith(SYSTEM):
            return
        status = target.status or os.lstat(path)
        is_folder = stat.S_ISDIR(status.st_mode)
        is_remote = (path + "/").startswith(self._remote)
        is_setting = is_hidden_in(target.path, self._plan.home)
        if is_setting or (path + "/").startswith(self._programs):
            if is_folder and not is_remote:  # All kinds of programs add to these.
                return
        elif is_remote:
            if is_folder or path not in self._named:
                raise Breach(f"it uses {target.path}, which other machines can change")
        self._require_old(path, status)

    def _require_old(self, path: str, status: os.stat_result) -> None:
        if status.st_ctime_ns > self._plan.since_ns and path not in DEVICES:
            raise Breach(f"it uses {path}, which has changed during the job")

    # --- changing ---------------------------------------------------------------------

    def open(self, target: Target, flags: int, mode: int) -> None:
        """Open a file, and perhaps create it."""
        path, status, _ = target
        if flags & os.O_CREAT and (status is None or flags & os.O_EXCL):
            self.create(target, mode if flags & os.O_EXCL else None)
        elif status is None or stat.S_ISDIR(status.st_mode):
            self.look(target)
        elif path in DEVICES or self.is_own(path):
            pass
        elif not stat.S_ISREG(status.st_mode):  # Reading takes data from others.
            raise Breach(f"it uses {path}")
        elif flags & (os.O_ACCMODE | os.O_TRUNC) and os.access(path, os.W_OK):
            setting = _SETTING_OF_PROCESS.fullmatch(path)
            if not (setting and is_own_process(int(setting[1]))):
                raise Breach(f"it writes to {path}")
        else:
            self.look(target)

    def create(self, target: Target, exclusive_mode: int | None = 0o777) -> None:
        """Make a name. With a mode, that fails if the name exists.

        An original that lost would leave its lock behind. A lock is looked for first,
        or is made exclusively but not, like a temporary file, for its owner alone.
        """
        path, (folder, name) = target.path, os.path.split(target.path)
        is_temporary = folder == self._temporary or path.startswith(SEMAPHORE)
        if is_temporary and target.status is None and target.is_reachable:
            is_private = exclusive_mode is not None and not exclusive_mode & 0o077
            if is_private:
                self.private.add(path)
            elif exclusive_mode is not None or path in self._missed:
                raise Breach(f"it may use {name} as a lock")
        self.replace(target)

    def make_folder(self, target: Target, mode: int) -> None:
        """Make a folder. One that exists may be a lock, or a step of `mkdir -p`."""
        path, status, _ = target
        if status is not None and (path in self._on_the_way or self.is_own(path)):
            return
        if status is None or is_nodes(path) or is_within_any(path, SCRATCH):
            self.create(target, mode)
        else:
            self.list_folder(target)
            self._require_old(path, status)

    def link(self, source: Target, target: Target) -> None:
        """Give a file a second name, as the C library does for each semaphore."""
        self.alter(source)
        is_own = source.path.startswith(SEMAPHORE) and target.path not in self._missed
        self.create(target, 0o600 if is_own else 0o666)

    def replace(self, target: Target) -> None:
        """Put something under a name, or remove that name."""
        if not self.is_own(target.path):
            is_allowed = os.access(os.path.dirname(target.path), os.W_OK)
            if target.is_reachable and is_allowed:
                raise Breach(f"it writes to {target.path}")
            self.look(target)

    def remove(self, target: Target) -> None:
        """Remove a name. Another program may then take that of a semaphore."""
        self.replace(target)
        if target.path.startswith(SEMAPHORE):
            self.private.discard(target.path)

    def alter(self, target: Target) -> None:
        """Change the size or the attributes of a file."""
        path, status, _ = target
        if status is not None and not self.is_own(path):
            if status.st_uid == os.geteuid() or os.access(path, os.W_OK):
                raise Breach(f"it changes {path}")
        self.look(target)

    def control(self, target: Target) -> None:
        """Lock an open file, or give its driver a command."""
        if target.status is not None and not self.is_own(target.path):
            raise Breach(f"it locks or controls {target.path}")
