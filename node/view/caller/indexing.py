"""Listing the caller's directory for a job. Blocks on the disk, so it runs in a thread.

A link that leads out of the directory is listed together with what lies behind it,
because only a view of the whole machine could follow it.
"""

from __future__ import annotations

import glob
import os
import stat
import threading
from collections import deque
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from typing import Collection, Container, Iterable, Iterator, Mapping

from leoronic.shared.credentials import has_known_name
from leoronic.shared.file_status import hides_edits, is_touched_since
from leoronic.shared.privacy import Consent, is_private
from leoronic.shared.small_files import ignore_rules
from leoronic.shared.tree import Tree, directories_above, join, real_path, view_root
from node.contents import sqlite_files
from node.contents.filesystem import write_all
from node.kernel.mounts import mount_sources
from node.program import ON_PATH
from node.remembered import Remembered
from node.view import places
from node.view.caller.added_names import TOP, AddedNames, is_ours, read_names
from node.view.caller.exposure import is_wide
from node.view.directory_index import DirectoryIndex, OuterScope, Scope
from node.view.entries import (
    SIGNED_MAX,
    SOME_FILE,
    SOME_FOLDER,
    SOME_LINK,
    SOME_MOUNT,
    FileRow,
    Folder,
)
from records.compat import NamedTuple

ENTRIES_MAX = 5000  # beyond these, folders are listed when a view uses them
VIEWLESS_ENTRIES_MAX = 20_000  # if the caller's own machine needs dummies
# A larger folder is listed by names alone. A job with many inputs can afford more, and
# its trace then has the rows that its tasks need while the caller is away.
EXAMINED_MAX, EXAMINED_PER_INPUT = 20_000, 10
NAMED_MAX = 20_000  # paths outside the directory; further ones must be public
PROBED_MAX = 20  # folders, and names in each, that are tried in another case
KEY_BYTES = 32
_key_lock = threading.Lock()  # A node's first adds may come at the same time.
_VERSION = attrgetter(*"st_mode st_size st_mtime_ns st_ctime_ns st_ino st_dev".split())
_plain_folders: Remembered[Folder] = Remembered(2 * ENTRIES_MAX)  # by absolute path
OF_THE_SYSTEM = """tmpfs ramfs devtmpfs proc sysfs cgroup cgroup2 nsfs overlay squashfs
    autofs rpc_pipefs fuse.portal fuse.lxcfs""".split()  # kinds of mounts below /run
MODULE_VARIABLES = (
    "PYTHONPATH PERL5LIB R_LIBS R_LIBS_USER RUBYLIB NODE_PATH LD_LIBRARY_PATH "
    "VIRTUAL_ENV CONDA_PREFIX".split()
)


class Claims(NamedTuple):
    """The paths that a call names or sends, from which its index is made."""

    outside: Collection[str]  # paths and patterns outside the directory, as named
    sent: Collection[str]  # all paths of the prefetch
    unignored: Collection[str]  # named directories that are not in it
    unlisted: str = ""  # a path that the tasks are not to see
    outer: OuterScope | None = None  # if the call is made inside a view
    consent: Consent = Consent()
    withheld: Collection[str] = ()  # files that the filter has kept out of the prefetch
    # If the tasks may use any file, not only those that are sent: their code's words.
    words: Collection[str] | None = None
    entries_max: int = ENTRIES_MAX
    keeps_names: bool = False  # see added_names.py
    spelled: Collection[str] = ()  # absolute paths and patterns that only code names
    share: float = 1.0  # the part of its map's rows that these claims are for
    chosen: Collection[str] = ()  # what the call names or stores
    aside_max: int = SIGNED_MAX  # entries in the folders that neither are nor have that


@lru_cache(maxsize=1)
def signing_key(state: str) -> bytes:
    """Return the secret with which the node of a state directory signs scopes."""
    fd = os.open(f"{state}/view.key", os.O_RDWR | os.O_CREAT, 0o600)
    with _key_lock, open(fd, "r+b", 0) as file:
        key = file.read()
        if len(key) != KEY_BYTES:
            key = os.urandom(KEY_BYTES)
            file.seek(0)
            write_all(fd, key)
            file.truncate()
            os.fsync(fd)
    return key


def describe(path: str, status: os.stat_result) -> FileRow | None:
    """Return the entry for a path; None for sockets, FIFOs and devices."""
    mode = status.st_mode
    target = ""
    if stat.S_ISLNK(mode):
        target = os.readlink(path)
    elif not (stat.S_ISREG(mode) or stat.S_ISDIR(mode)):
        return None
    is_mine = os.geteuid() in (status.st_uid, 0)
    if not is_mine and mode >> 3 & ~mode & 0o7:  # Its group may do more than others.
        is_mine = status.st_gid in (os.getegid(), *os.getgroups())
        # With an ACL, the bits of the group are its mask.
        if not (is_mine or mode & stat.S_IROTH):
            is_mine = os.access(path, os.R_OK)
    time_ns = status.st_mtime_ns
    changed_ns = status.st_ctime_ns
    if not 0 <= time_ns | changed_ns <= SIGNED_MAX:
        time_ns = _clamped(time_ns)
        changed_ns = _clamped(changed_ns)
    size = status.st_size
    inode = status.st_ino
    salt = int(stat.S_ISREG(mode) and hides_edits(status))
    return FileRow(
        mode, size, time_ns, changed_ns, inode, is_mine, target, status.st_dev, salt
    )


def _clamped(time_ns: int) -> int:
    return max(min(time_ns, SIGNED_MAX), -SIGNED_MAX)


def row_at(path: str) -> FileRow | None:
    """Return the entry for a path, or None if there is none."""
    try:
        return describe(path, os.lstat(path))
    except (OSError, ValueError):
        return None


def list_folder(
    path: str, mounts: Container[str] = (), most: int = SIGNED_MAX, since_ns: int = 0
) -> Folder:
    """Return a directory's entries, without workspaces. Raises OSError.

    The `mounts` stay unexamined. With more than `most` entries so do all others, except
    those that may have come after `since_ns` and links that may reveal a credential.
    """
    folder = _outline(path, mounts)
    is_small = len(folder) <= most
    has_news = since_ns > 0 and is_touched_since(os.stat(path), since_ns)
    names = [n for n, r in folder.items() if is_small or has_news or r is SOME_LINK]
    prefix = path.rstrip("/") + "/"
    for name in names:
        is_needed = is_small or (
            folder[name] is SOME_LINK and has_known_name(f"{path}/{name}")
        )
        if (is_needed or has_news) and folder[name] is not SOME_MOUNT:
            row = row_at(prefix + name)
            if row is None:
                del folder[name]
            elif is_needed or row.changed_ns > since_ns:
                folder[name] = row
    return {name: folder[name] for name in sorted(folder)} if is_small else folder


def has_more(path: str, most: int) -> bool:
    """Return whether a directory has more than so many names. Raises OSError."""
    with os.scandir(path) as names:
        return next(islice(names, max(most, 0), None), None) is not None


def _outline(path: str, mounts: Container[str]) -> Folder:
    folder = {}
    with os.scandir(path) as listing:
        for each in listing:
            if is_ours(each.name):
                continue
            if each.is_file(follow_symlinks=False):
                folder[each.name] = SOME_FILE
            elif each.is_symlink():
                folder[each.name] = SOME_LINK
            elif each.is_dir():
                folder[each.name] = SOME_MOUNT if each.path in mounts else SOME_FOLDER
    return folder


def make_index(
    tree: Tree, claims: Claims, environ: Mapping[str, str], state: str
) -> DirectoryIndex:
    """List a directory, and sign the scope of a job that is added in it."""
    home = os.path.realpath(environ.get("HOME") or os.path.expanduser("~"))
    walk = _Walk(tree, claims, os.path.realpath(state))
    only_top = is_wide(tree.top, home)
    sources = mount_sources()
    names = ""
    is_complete = walk.run(only_top)
    if claims.keeps_names and not is_complete:
        found, links = read_names(tree, claims.sent, claims.words, sources)
        found = {path: each for path, each in found.items() if path not in walk.folders}
        names = AddedNames(state).store(found, tree.top) if found.keys() - {TOP} else ""
        if min(claims.entries_max, claims.aside_max) < ENTRIES_MAX and not only_top:
            walk.follow(links[:ENTRIES_MAX])
    named = {*walk.targets, *expanded(claims.outside, tree.top, home)}
    if claims.outer is not None:
        named.add(view_root(tree.top) + claims.outer.directory.rstrip("/"))
    present = sorted(filter(os.path.exists, named))[:NAMED_MAX]
    written = sorted(named.difference(present))[:NAMED_MAX]
    folders = {*present, *map(os.path.dirname, written)}
    own = _own_folders(tree.top, home, named, sources)
    prefixes = sorted(set(_prefixes(environ, home)))
    opened = [*claims.consent.opened, *filter(_is_all_private, prefixes)]
    in_code = islice(expanded(claims.spelled, tree.top, home), NAMED_MAX)
    withheld = dict(walk.withheld())
    scope = Scope(
        directory=tree.top,
        shown=tree.roots[0],
        home=home,
        uid=os.geteuid(),
        gid=os.getegid(),
        named=present,
        named_folders=sorted(filter(os.path.isdir, folders)),
        written=written,
        prefixes=prefixes,
        mounts=_data_mounts(sources, own),
        unignored=sorted(os.path.normpath(tree.full(p)) for p in claims.unignored),
        consent=claims.consent._replace(opened=opened),
        own=own,
        spelled={p: "" for p in sorted(in_code) if not places.is_within(p, tree.top)},
        caseless=_caseless([tree.top, *sorted(set(map(os.path.dirname, present)))]),
        is_in_git=any(os.path.exists(f"{f}/.git") for f in places.descent(tree.top)),
    )
    signature = scope.signature(signing_key(state))
    followed = sorted(tree.followed.intersection(claims.sent))
    mode = os.stat(tree.top).st_mode & 0o777
    return DirectoryIndex(
        scope,
        signature,
        walk.folders,
        is_complete,
        followed,
        mode,
        claims.outer,
        withheld,
        names,
        EXAMINED_MAX + int(EXAMINED_PER_INPUT * len(claims.sent) / claims.share),
    )


def _data_mounts(sources: Mapping[str, str], own: list[str]) -> dict[str, str]:
    return {
        point: source
        for point, source in sources.items()
        if point != "/" and (not places.is_nodes(point) or _is_disk(point, source))
        if not places.is_system(point) or places.is_within_any(point, own)
    }


def _is_disk(point: str, source: str) -> bool:
    """Return whether a mount in one of each machine's own folders has a user's data."""
    return point.startswith("/run/") and source.split()[0] not in OF_THE_SYSTEM


def _caseless(folders: list[str]) -> list[str]:
    """Return those of some folders in which another spelling finds the same name."""
    caseless = []
    for folder in folders[:PROBED_MAX]:
        with suppress(OSError), os.scandir(folder) as listing:
            names = (each.name for each in islice(listing, PROBED_MAX))
            name = next((n for n in names if n != n.swapcase()), "")
            if name and os.path.lexists(f"{folder}/{name.swapcase()}"):
                if name.swapcase() not in os.listdir(folder):
                    caseless.append(folder)
    return caseless


def _own_folders(
    top: str, home: str, named: Iterable[str], mounts: Container[str]
) -> list[str]:
    """Return the outermost folders of the user's that are among the system's.

    Root owns them all, so for it only the home and the directory's parent count.
    """
    own = {home, top, os.path.dirname(top)} if not os.geteuid() else {home, top}
    if os.geteuid():
        paths = filter(places.is_system, [top, home, *named])
        candidates = {each for path in paths for each in places.descent(path)}
        with suppress(OSError):  # Code may use a project there that the line omits.
            others = (f"/opt/{name}" for name in os.listdir("/opt"))
            candidates.update(path for path in others if path not in mounts)
        own.update(filter(_is_owned, candidates))
    own = {path for path in own if places.is_system(path) and path.count("/") > 1}
    return sorted(p for p in own if own.isdisjoint(places.descent(os.path.dirname(p))))


def _is_owned(path: str) -> bool:
    """Return whether an ordinary user owns a path, or may write to it as a group's."""
    return bool(os.geteuid()) and os.access(path, os.W_OK)


def expanded(names: Iterable[str], top: str, home: str) -> Iterator[str]:
    """Yield the paths without links that some names and patterns stand for."""
    for name in names:
        is_in_home = (name + "/").startswith("~/")
        path = home + name[1:] if is_in_home else os.path.join(top, name)
        if "\0" not in path and not places.is_within_any(path, ("/dev/fd", "/proc")):
            matches = [] if os.path.lexists(path) else glob.glob(path)
            yield from (_real(each) for each in matches or [path])


def _real(path: str) -> str:
    return "/" + real_path(path).lstrip("/")


def _prefixes(environ: Mapping[str, str], home: str) -> Iterator[str]:
    for name in ("PATH", *MODULE_VARIABLES):
        for given in environ.get(name, "").split(os.pathsep):
            if given[:1] != "/" or given.endswith(ON_PATH) or not os.path.isdir(given):
                continue
            folder = _real(given)
            parent, last = os.path.split(folder)
            if name != "PATH" or last not in ("bin", "sbin", "shims"):
                yield folder
            elif parent == f"{home}/.local":  # Its `share` has all programs' data.
                yield from (folder, f"{parent}/lib", f"{parent}/pipx")
            else:
                yield folder if is_wide(parent, home) else parent


def _is_all_private(prefix: str) -> bool:
    """Return whether a prefix is an environment that was made under a private umask."""
    marks = (
        row_at(f"{prefix}/{name}") for name in ("pyvenv.cfg", "conda-meta/history")
    )
    return any(mark is not None and is_private(mark.mode) for mark in marks)


def _hash_of(statuses: Iterable[tuple[str, tuple[int, ...]]]) -> bytes:
    """Hash names with the fields of _VERSION, without holding them all in memory."""
    hasher = blake2b()
    for name, status in statuses:
        hasher.update(b"%a" % name + b" %d %d %d %d %d %d\n" % status)
    return hasher.digest()


def _version_of(path: str, most: int) -> bytes | None:
    """Hash all that a folder's rows depend on, unless it is too large or changing."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        with suppress(OSError), os.scandir(fd) as listing:
            # A list of the entries themselves would keep the whole status of each.
            names = sorted(each.name for each in islice(listing, max(most, 0) + 1))
            if len(names) <= most:
                return _hash_of((n, _VERSION(os.lstat(n, dir_fd=fd))) for n in names)
        return None
    finally:
        os.close(fd)


class _Walk:
    """Lists the folders of the caller's directory, breadth first."""

    def __init__(self, tree: Tree, claims: Claims, state: str) -> None:
        self.folders: dict[str, Folder] = {}
        self.targets: set[str] = set()  # of the links that lead out
        self._tree = tree
        self._claims = claims
        self._state = state
        self._is_whole = True
        self._rules = ignore_rules(tree)

    def run(self, only_top: bool) -> bool:
        """List folders up to the limits of entries; return whether all were listed."""
        claims = self._claims
        pending = deque([""])
        room, aside_room = claims.entries_max, claims.aside_max
        # Only what is listed can be lent; see lending.py.
        if ".git" in claims.sent:
            room = max(room, len(claims.sent) + len(claims.withheld))
        parents = {path.rpartition("/")[0] for path in claims.chosen}
        used = {"", *claims.chosen}.union(parents, *map(directories_above, parents))
        while pending:
            path = pending.popleft()
            most = room if path in used else min(room, aside_room)
            try:
                folder = self._list(path, most, only_top) if most >= 0 else None
            except OSError:  # A task that uses it gets the caller's answer then.
                continue
            if folder is None and most < room:
                aside_room, self._is_whole = -1, False
                continue
            if folder is None:
                return False
            self.folders[path] = folder
            room -= len(folder)
            aside_room -= 0 if path in used else len(folder)
            if only_top:
                return False
            pending += [
                join(path, name)
                for name, row in folder.items()
                if stat.S_ISDIR(row.mode) and row is not SOME_MOUNT
            ]
        return self._is_whole

    def follow(self, links: Iterable[str]) -> None:
        """Add the targets of links that a short index leaves out."""
        for path in links:
            row = row_at(self._tree.full(path))
            way = [(path, False), *((p, True) for p in directories_above(path) if p)]
            if row and not any(self._rules.matches(*each) for each in way):
                self._examined(path, row, only_top=False)

    def _list(self, path: str, room: int, only_top: bool) -> Folder | None:
        """Return a folder's entries; None if there are too many. Raises OSError."""
        full = self._tree.full(path).rstrip("/")
        is_plain = not (self._rules or self._claims.unlisted or self._has_mounts(path))
        version = _version_of(full + "/", room) if is_plain else None
        known = _plain_folders.get(full, version)
        if known is not None:
            return known
        if has_more(full + "/", room):
            return None
        folder = dict(self._entries(path, only_top))
        listed = ((name, (*row[:5], row.device)) for name, row in folder.items())
        # Links and the logs of databases depend on more than their own status.
        if version is not None and version == _hash_of(listed):
            if not any(
                r.target or n.endswith(sqlite_files.COMPANIONS)
                for n, r in folder.items()
            ):
                _plain_folders.put(full, version, folder, len(folder) + 1)
        return folder

    def _has_mounts(self, path: str) -> bool:
        above = map(os.path.dirname, self._tree.remote.points)
        return any(folder == self._tree.real_directory(path) for folder in above)

    def withheld(self) -> Iterator[tuple[str, FileRow]]:
        """Yield the withheld files, wherever `run` has stopped."""
        for path in sorted(self._claims.withheld):
            row = row_at(self._tree.full(path))
            row = self._behind(path, row) if row and row.target else row
            if row and row.is_file and not self._is_folded(path):
                yield path, row

    def _is_chosen(self, path: str) -> bool:
        return path in self._claims.sent or path in self._claims.withheld

    def _is_folded(self, path: str) -> bool:
        """Return whether a path is a companion of a SQLite database that is sent."""
        database = sqlite_files.database_of(path)
        return database in self._claims.sent and sqlite_files.is_database(
            self._tree.full(database)
        )

    def _entries(self, directory: str, only_top: bool) -> Iterator[tuple[str, FileRow]]:
        full = self._tree.full(directory).rstrip("/")
        sent = self._claims.sent
        if full == self._state:
            return
        is_named = places.is_within_any(directory, self._claims.unignored)
        is_named = is_named or "." in self._claims.unignored
        real = self._tree.real_directory(directory)
        prefix = directory + "/" if directory else ""
        has_exceptions = bool(self._rules or self._claims.unlisted)
        for name, row in list_folder(real, self._tree.remote.points).items():
            if not (has_exceptions or row.target or row is SOME_MOUNT):
                if not name.endswith(sqlite_files.COMPANIONS):  # the common case
                    yield name, row
                    continue
            path = prefix + name
            is_ignored = not is_named and self._rules.matches(path, row.is_directory)
            is_ignored |= path == self._claims.unlisted
            is_ignored &= path not in self._claims.withheld
            if path in sent or not (is_ignored or self._is_folded(path)):
                found = self._examined(path, row, only_top)
                if found is not None:
                    yield name, found

    def _examined(self, path: str, row: FileRow, only_top: bool) -> FileRow | None:
        """Look behind a link or a mount point, unless that could hang for nothing."""
        is_mount = row is SOME_MOUNT
        if not (is_mount or row.target):
            return row
        if not self._is_chosen(path):
            if (is_mount and only_top) or self._tree.hangs(path):
                self._is_whole = False
                return SOME_MOUNT if is_mount else SOME_LINK
        return row_at(self._tree.full(path)) if is_mount else self._behind(path, row)

    def _behind(self, path: str, link: FileRow) -> FileRow:
        """Return what a link leads to, if that is the user's and lies outside."""
        tree = self._tree
        real = _real(self._tree.full(path))
        is_plain = not link.target.startswith("/") and places.is_within(real, tree.top)
        is_copied = path in tree.followed and self._is_chosen(path)
        is_system = places.is_system(real) and not _is_owned(real)
        is_general = is_system or places.is_within_any(real, ("/dev",))
        if not is_copied and (is_plain or is_general):
            return link
        above = _real(os.path.dirname(tree.full(path)))
        row = row_at(real)
        if row is None or row.target or places.is_within(above, real):
            return link
        self.targets.add(real)
        return row._replace(target=link.target)
