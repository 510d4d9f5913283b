"""Whose path is it? The kinds of places that a view tells apart. Pure."""

from __future__ import annotations

import re
from typing import Iterable, Iterator

from node.workspace.cache_names import OF_TOOLS

# Always the node's, as far as it has them.
NODES_FOLDERS = ("/dev", "/proc", "/sys", "/run", "/tmp", "/var/tmp")
NODES_FILES = ("/etc/resolv.conf", "/etc/hosts")
SCRATCH, REMOVABLE = ("/tmp", "/var/tmp"), "/run/media"  # within those
NAME_CACHE = "/run/nscd"
HOLDERS_OF_DATA = ("/mnt", "/media", "/srv")  # each folder in these is a data folder
SYSTEM_STATE = ("/etc", "/var")  # The system rewrites files there at any time.
HOMES = ("/home", "/root", "/Users")

_SYSTEM = re.compile(
    r"/(?:usr|lib\w*|s?bin|opt|etc|var|boot|snap|nix|gnu)(?:/.*)?", re.DOTALL
)
# Tools write these unasked, and do without them: caches, logs and histories.
_CACHE_IN_HOME = re.compile(
    r"/\.(?:cache|texlive\d*|npm|node-gyp|ccache|nv|fontconfig|wget-hsts|lesshst"
    r"|viminfo|(?:python|sqlite|gnuplot|node_repl)_history|octave_hist)(?=/|\Z)"
)
# Python's tools write these at a project's top, which may be above the directory.
_CACHE = re.compile(rf"(?:^/var/cache|/{OF_TOOLS})(?=/|\Z)")

_INSTALLED = re.compile(
    r"/usr/local/|(?:/usr|/opt/[^/]+|~/\.[^/]+)"
    r"/(?:s?bin|lib(?:64|exec)?|include|share/man)/"
)

# Programs look into these folders of ~/.cache unasked, and do without them.
_DISPENSABLE = re.compile(
    r"/\.cache/(?:fontconfig|matplotlib|ImageMagick|gstreamer-[0-9.]+|mesa_\w+|pip"
    r"|ccache|go-build|babl|gegl-[0-9.]+|inkscape|blender|thumbnails)"
)


def is_within(path: str, top: str) -> bool:
    """Return whether an absolute path is another one, or lies below it."""
    return path == top or path.startswith(top.rstrip("/") + "/")


def is_within_any(path: str, tops: Iterable[str]) -> bool:
    """Return whether a path is within one of several."""
    return any(is_within(path, top) for top in tops)


def is_nodes(path: str) -> bool:
    """Return whether a path is in a folder of which each machine has its own."""
    return is_within_any(path, NODES_FOLDERS) and not is_within(path, REMOVABLE)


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


def is_installation(path: str, home: str) -> bool:
    """Return whether a path is where `make install` and the like put their files."""
    rest = "~" + path[len(home.rstrip("/")) :] if is_hidden_in(path, home) else path
    return _INSTALLED.match(rest) is not None and "/__pycache__/" not in rest


def cache_around(path: str, home: str) -> str:
    """Return the folder of by-products in which a path lies, or ''."""
    home = home.rstrip("/")
    found = _CACHE_IN_HOME.match(path, len(home)) if path.startswith(home) else None
    found = found or _CACHE.search(path)
    return path[: found.end()] if found else ""


def is_dispensable(path: str, home: str) -> bool:
    """Return whether a folder may seem empty where it would be withheld."""
    return bool(_DISPENSABLE.fullmatch(path, len(home))) and path.startswith(home)
