"""On a node: where this process runs, and what its paths mean to the script."""

from __future__ import annotations

import os
import re
import sys
from functools import lru_cache
from typing import Iterator, Sequence

from ..inputs.states import TEMPORARY, lies_in, status_at
from ..messages import OUTSIDE, ScriptSite, Sight, Whose, identity_of
from ..shared.handover import WAY_VARIABLE, WHOLE_AT_HOME

CALLERS_ROOT = "/.leoronic/caller"  # in a full view; see node/view/server/mount_plan.py
# The kernel's files, caches and the system's libraries.
IRRELEVANT = (
    r"/(?:proc|sys|dev(?!/shm/(?!sem\.))|run(?!/media)|var/(?:cache|run))(?:/|$)"
    r"|/etc/(?:ld\.so\.|hosts$|resolv\.conf$|mtab$)"
    r"|.*/(?:__pycache__|\.cache/(?:matplotlib|fontconfig|pip))"
    r"|(?:/usr/lib\w*|/lib\w*|%s)(?:/(?!.*-packages/)|$)"
)
INSTALLED_PACKAGE = re.compile(r"/(?:site|dist)-packages(?:/|$)")
IN_PACKAGE = re.compile(
    r"(.*/(?:site|dist)-packages/[^/]+)/(?!__init__\.py$)(?:.*\.(?:py|so[.\d]*)|[^.]*)$"
)
INSTALLED = "/usr", "/bin", "/sbin", "/etc", "/var/lib/dpkg", "/snap", "/nix"
DIRECT = "direct"
SIGHTS = {"full": Sight.FULL, WHOLE_AT_HOME: Sight.FULL_AT_HOME, DIRECT: Sight.IN_PLACE}


class Surroundings:
    """Create it in the task's workspace. It may change to the script's directory."""

    def __init__(self, origin: ScriptSite, way: str = "") -> None:
        self.origin = origin
        self.way = way or os.environ.pop(WAY_VARIABLE, "")  # "" with no_send
        self.sight = _sight(origin, self.way)
        self.has_copies = self.sight is not Sight.IN_PLACE
        self.workspace = os.getcwd()
        self.root = ""  # the private folder that stands for / above a plain workspace
        if self.way == "plain" and self.workspace.endswith("/root" + origin.directory):
            self.root = self.workspace[: -len(origin.directory)]
        # A random name that is in every path of the workspace.
        self.marker = os.path.basename(os.path.dirname(self.root) or self.workspace)
        self.scratch = self.workspace  # a folder for files without a name
        if self.sight is Sight.IN_PLACE:
            os.chdir(origin.directory)
        if self.sight.is_full:  # Otherwise it would be dropped.
            os.environ["TMPDIR"] = origin.temporary
        self.top = os.getcwd()  # what stands for the script's directory
        self.state = os.environ.get("LEORONIC_HOME") or os.devnull
        library = re.escape(os.path.dirname(os.__file__))
        self._is_general = re.compile(IRRELEVANT % library, re.DOTALL).match
        self._home = os.path.expanduser("~")
        own = sys.prefix, sys.base_prefix, *os.environ.get("PATH", "").split(":")
        wide = self._home, origin.directory
        self._installed = [
            *INSTALLED,
            *(p for p in own if p[:1] == "/" and not any(lies_in(w, p) for w in wide)),
        ]

    @property
    def has_scripts_packages(self) -> bool:
        """Whether an import finds what it would in the script."""
        return self.sight.has_scripts_machine and sys.prefix == self.origin.prefix

    def arrange_imports(self, scripts_path: Sequence[str]) -> None:
        """Put sys.path in the script's order, if this process has its packages."""
        if not self.has_scripts_packages:  # An absent folder would count as a gap.
            sys.path[:] = filter(os.path.exists, sys.path)
            return
        sys.path[1:] = dict.fromkeys([*scripts_path, *sys.path[1:]])
        if self.origin.python_path:
            os.environ["PYTHONPATH"] = self.origin.python_path

    def is_irrelevant(self, path: str) -> bool:
        """Return whether no result is taken to depend on a path.

        Of an installed package's code only the top counts, which an upgrade replaces.
        """
        if self._is_general(path):
            return True
        found = IN_PACKAGE.match(path)
        return found is not None and (_has_top(found[1]) or not path.endswith(".py"))

    def is_at_script(self, path: str) -> bool:
        """Return whether the script's machine is known to have a path."""
        if self.sight is Sight.PLAIN_AT_HOME and self.way:
            return os.path.exists("/proc/self/root" + path)  # unseen by the monitor
        return lies_in(path, *self.origin.present)

    def local_copy_of(self, path: str) -> str:
        """Return a file's copy or a copy's original, if calls can reach both."""
        pair = self.top, self.origin.directory
        for start, other in (
            (pair, pair[::-1]) if self.sight is Sight.PLAIN_AT_HOME else ()
        ):
            if lies_in(path, start):
                return other + path[len(start) :]
        return ""

    def is_on_the_way(self, path: str) -> bool:
        """Return whether a path is a directory that every process is sure to have."""
        return lies_in(self.top, path) or lies_in(self._home, path)

    def is_incidental(self, path: str) -> bool:
        """Return whether a path is probably a temporary file, a cache or a setting."""
        return not lies_in(path, self.top) and (
            "/." in path or lies_in(path, *TEMPORARY)
        )

    def meanings(self, path: str, has_climbed: bool) -> Iterator[tuple[str, Whose]]:
        """Yield the script's paths that one here stands for, or may stand for.

        `has_climbed`: the call has reached it from the directory, through "..".
        """
        is_installed = INSTALLED_PACKAGE.search(path)
        if lies_in(path, self.top) and not is_installed:
            yield self._inside(path)
        elif self.root and lies_in(path, self.root):
            yield path[len(self.root) :] or "/", Whose.MISPLACED
        elif is_installed or lies_in(path, *self._installed):
            if self.sight.has_scripts_machine:
                yield path, Whose.SCRIPT
            elif self._is_named(path):
                yield path, Whose.NODE
        elif self.sight.is_full:
            own = Whose.SCRIPT if self.sight.is_at_home else Whose.NODE
            whose = Whose.COPY if _is_served(path) else own
            yield path[len(CALLERS_ROOT) * lies_in(path, CALLERS_ROOT) :] or "/", whose
        elif self.sight.has_real_paths:
            yield path, Whose.SCRIPT
        elif has_climbed:
            yield self._beside(path), Whose.MISPLACED
        else:
            yield from self._outside(path)

    def _inside(self, path: str) -> tuple[str, Whose]:
        place = path[len(self.top) :].lstrip("/") or "."
        if lies_in(place, OUTSIDE) and not self.sight.has_scripts_machine:
            return place[len(OUTSIDE) :] or "/", Whose.MISPLACED
        return place, Whose.SCRIPT if self.sight is Sight.IN_PLACE else Whose.COPY

    def _outside(self, path: str) -> Iterator[tuple[str, Whose]]:
        is_at_home = self.sight.has_scripts_machine
        origin = self.origin
        is_named = self._is_named(path) or lies_in(path, origin.directory)
        is_setting = path.startswith(self._home + "/.")  # of the node's own programs
        if is_at_home or is_named or not is_setting:
            yield path, Whose.SCRIPT if is_at_home else Whose.NODE
        if is_named:
            return
        if lies_in(path, self._home) and not is_at_home:
            at_home = origin.home + path[len(self._home) :]
            if lies_in(at_home, *origin.named) or not is_setting:
                yield at_home, Whose.DOUBTFUL

    def _is_named(self, path: str) -> bool:
        """Return whether the calls name a path outside the directory."""
        return lies_in(path, *self.origin.named)

    def _beside(self, path: str) -> str:
        relative = os.path.relpath(path, self.top)
        return os.path.normpath(os.path.join(self.origin.directory, relative))


def _sight(origin: ScriptSite, way: str) -> Sight:
    if way in SIGHTS:
        return SIGHTS[way]
    if way in ("local", "directory"):  # The view covers the directory itself.
        above = identity_of(os.path.dirname(origin.directory))
        is_at_home = way == "local" or above == origin.identity_above
        return Sight.VIEW_AT_HOME if is_at_home else Sight.DIRECTORY
    is_at_home = identity_of(origin.directory) == origin.identity
    return Sight.PLAIN_AT_HOME if is_at_home else Sight.PLAIN


@lru_cache(maxsize=None)
def _has_top(package: str) -> bool:
    return os.path.exists(f"/proc/self/root{package}/__init__.py")


def _is_served(path: str) -> bool:
    """Return whether a path of a full view comes from the script's machine."""
    path = os.path.realpath(path)
    while not os.path.isdir(path):
        path = os.path.dirname(path)
    status = status_at(path)
    return status is not None and status.st_dev == os.stat("/").st_dev
