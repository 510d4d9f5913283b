"""Whose path is it? The kinds of places that a view tells apart. Pure."""

from __future__ import annotations

import re
from typing import Iterable, Iterator

from node.workspace.cache_names import OF_TOOLS

# Always the node's, except for the caller's disks that are mounted there.
NODES_FOLDERS = ("/dev", "/proc", "/sys", "/run")
NODES_FILES = ("/etc/resolv.conf", "/etc/hosts")
DESKTOP_SOCKETS = ("/tmp/.X11-unix", "/tmp/.ICE-unix")
SCRATCH = ("/tmp", "/var/tmp")
NAME_CACHE = "/run/nscd"
OURS = "/.leoronic"  # in a view of the whole tree; no listing shows it
TEMPORARY = f"{OURS}/tmp"  # a run's own TMPDIR there
SYSTEM_STATE = ("/etc", "/var")  # The system rewrites files there at any time.

_USERS_DISKS = re.compile(r"/run/(?:media|user/\d+/gvfs)(?=/|\Z)")
_SYSTEM = re.compile(
    r"/(?:usr|lib\w*|s?bin|opt|etc|var(?!/tmp(?:/|\Z))|boot|snap|nix|gnu)(?:/.*)?",
    re.DOTALL,
)
# Programs write these unasked, and do without them. What a task writes there on another
# machine is dropped. Each is a path in the home directory.
_CACHES = r"""\.cache \.texlive\d* \.npm \.node-gyp \.ccache \.nv \.fontconfig \.java
    \.matplotlib \.parallel/tmp \.cargo/\.(?:global|package)-cache[-\w]* \.thumbnails"""
_HISTORIES = r"""\.(?:python|sqlite|gnuplot|node_repl|bash)_history \.octave_hist \.rnd
    \.wget-hsts \.lesshst \.viminfo \.ipython \.local/state/lesshst
    \.local/share/(?:recently-used\.xbel[.\w]*|octave/history|gegl-[0-9.]+|vlc)"""
_SETTINGS = r"""\.dbus \.pki \.config/(?:libreoffice|inkscape|GIMP|blender|vlc|calibre)
    \.config/(?:dconf|pulse|matplotlib|enchant|procps|go/telemetry|QtProject\.conf)"""
_CACHE_IN_HOME = re.compile(
    r"/(?:%s)(?=/|\Z)" % "|".join(f"{_CACHES} {_HISTORIES} {_SETTINGS}".split())
)
# Python's tools write these at a project's top, which may be above the directory. Each
# Java machine offers its counters to monitors in /tmp, whatever TMPDIR says.
_CACHE = re.compile(rf"(?:^/var/cache|^/tmp/hsperfdata_[^/]+|/{OF_TOOLS})(?=/|\Z)")
INSTALLED_FOLDERS = "bin", "sbin", "lib", "lib64", "libexec", "include"  # of a prefix

# Programs look into these folders of ~/.cache unasked, and do without them.
_DISPENSABLE = re.compile(
    r"/\.cache/(?:fontconfig|matplotlib|ImageMagick|gstreamer-[0-9.]+|mesa_\w+|pip"
    r"|ccache|go-build|babl|gegl-[0-9.]+|inkscape|blender|thumbnails|dconf)"
)


def is_within(path: str, top: str) -> bool:
    """Return whether an absolute path is another one, or lies below it."""
    return path == top or path.startswith(top.rstrip("/") + "/")


def is_within_any(path: str, tops: Iterable[str]) -> bool:
    """Return whether a path is within one of several."""
    return any(is_within(path, top) for top in tops)


def users_disks_around(path: str) -> str:
    """Return the folder in /run below which a desktop mounts a path's disk, or ''."""
    found = _USERS_DISKS.match(path)
    return found[0] if found else ""


def is_nodes(path: str) -> bool:
    """Return whether a path is in a folder of which each machine has its own."""
    return is_within_any(path, NODES_FOLDERS) and not _USERS_DISKS.match(path)


def child_of(directory: str, name: str) -> str:
    """Return the absolute path of a name in a directory."""
    return f"{directory.rstrip('/')}/{name}"


def descent(path: str) -> Iterator[str]:
    """Yield the folders above an absolute path except /, outermost first; then it."""
    names = path.split("/")
    for count in range(2, len(names) + (path != "/")):
        yield "/".join(names[:count])


def is_system(path: str) -> bool:
    """Return whether a path belongs to installed programs."""
    return _SYSTEM.fullmatch(path) is not None


def is_hidden_in(path: str, home: str) -> bool:
    """Return whether a path is within a hidden name directly in a home directory."""
    return path.startswith(home.rstrip("/") + "/.")


def cache_around(path: str, home: str) -> str:
    """Return the folder of by-products in which a path lies, or ''."""
    home = home.rstrip("/")
    found = _CACHE_IN_HOME.match(path, len(home)) if path.startswith(home) else None
    found = found or _CACHE.search(path)
    return path[: found.end()] if found else ""


def is_dispensable(path: str, home: str) -> bool:
    """Return whether a folder may seem empty where it would be withheld."""
    return bool(_DISPENSABLE.fullmatch(path, len(home))) and path.startswith(home)
