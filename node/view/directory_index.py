"""The index of a job: the caller's directory as it was at the add, as one content.

It also has the job's *scope*, which decides what the caller's machine serves. That
machine signs the scope, so that it need not remember it and no other node can widen it.
"""

from __future__ import annotations

import hmac
import json
import os
import zlib
from itertools import islice
from typing import Iterator, Mapping, Sequence

from leoronic.shared.privacy import Consent
from leoronic.shared.tree import as_task_sees
from node import packed_json
from node.legacy import old_indexes
from node.remembered import Remembered
from node.view import entries, places
from node.view.entries import FileRow, Folder, parse_absolute
from node.workspace.cache_names import is_cache
from records.checks import flag, mapping, sequence, string
from records.compat import NamedTuple
from records.submitter import Submitter

ROWS_MAX = 10_000  # whose text is remembered, since the next call has mostly the same
ROWS_AT_ONCE = 200  # Encoding so many takes about 0.1 MiB.

_lines: Remembered[bytes] = Remembered(ROWS_MAX)
_parsed: Remembered[Mapping[str, Folder]] = Remembered(ROWS_MAX)


class Scope(NamedTuple):
    """Describes the caller, and the paths on its machine that a job may read."""

    directory: str  # without links, as all other paths here
    shown: str  # the directory as the shell names it
    home: str
    uid: int
    gid: int
    # Existing paths outside the directory that the command names, or links lead to.
    named: Sequence[str]
    named_folders: Sequence[str]  # the directories in `named`, and above `written`
    written: Sequence[str]  # like `named`, but these paths do not exist yet
    prefixes: Sequence[str]  # the installations of programs on the PATH, and of modules
    mounts: Mapping[str, str]  # a file system's mount point -> its source
    unignored: Sequence[str]  # named directories that were too large to be sent
    consent: Consent | None = None  # None in the oldest stored scopes
    own: Sequence[str] = ()  # the user's folders among the system's, as /opt/proj is
    # The paths outside the directory that appear in the job's code, as keys. Being
    # listed here does not entitle the job to read a path.
    spelled: Mapping[str, str] = {}
    caseless: Sequence[str] = ()  # folders on disks that ignore the case of names
    is_in_git: bool = False  # The directory is in a working tree.

    def signature(self, key: bytes) -> str:
        """Return the caller's proof that it has made this scope."""
        fields = self[: old_indexes.SCOPE.oldest] if self.consent is None else self
        return hmac.new(key, json.dumps(fields).encode("ascii"), "sha256").hexdigest()

    def is_system(self, path: str) -> bool:
        """Return whether a path belongs to the system, as opposed to the user."""
        return places.is_system(path) and not places.is_within_any(path, self.own)

    def is_program(self, path: str) -> bool:
        """Return whether a path belongs to programs, whoever has installed them."""
        return self.is_system(path) or places.is_within_any(path, self.prefixes)

    def is_cache(self, path: str) -> bool:
        """Return whether a path is a by-product that programs can make again."""
        cache = places.cache_around(path, self.home)
        if cache and not places.is_within(self.directory, cache):
            return True
        return is_cache(path) or path.endswith("/__pycache__")

    def is_data(self, path: str) -> bool:
        """Return whether a file must be as it was at the add, unlike a program."""
        if places.is_within(path, self.directory):
            return True
        is_setting = places.is_hidden_in(path, self.home) or self.is_cache(path)
        return not (is_setting or self.is_program(path))

    def may_be_locked(self, path: str) -> bool:
        """Return whether a lock on a file could matter to a task that opens it."""
        is_installed = self.is_program(path) and not places.is_within(path, "/var")
        return not (is_installed or self.is_cache(path))

    def is_nodes(self, path: str) -> bool:
        """Return whether a path is one of which each machine has its own."""
        callers = self.directory, *self.mounts
        return places.is_nodes(path) and not places.is_within_any(path, callers)

    def installed_folders(self) -> list[str]:
        """Return where programs are installed, apart from the system's folders."""
        prefixes = dict.fromkeys([*self.prefixes, places.child_of(self.home, ".local")])
        own = (prefix for prefix in prefixes if not self.is_system(prefix))
        return [
            f"{prefix}/{name}" for prefix in own for name in places.INSTALLED_FOLDERS
        ]

    def may_deliver(self, path: str) -> bool:
        """Return whether a result may change a path outside the directory.

        An installation may not arrive so, since running programs would see a half.
        """
        if places.is_within(path, self.directory) or self.is_nodes(path):
            return False
        is_installed = places.is_within_any(path, self.installed_folders())
        return not (is_installed or self.is_system(path))

    def shown_path(self, path: str) -> str:
        """Return a path as a message names it."""
        if places.is_within(path, self.directory):
            return os.path.relpath(path, self.directory)
        if self.home != "/" and places.is_within(path, self.home):
            return "~" + path[len(self.home) :]
        return path


class OuterScope(NamedTuple):
    """The first caller's scope, as inherited by a job that was added inside a view."""

    scope: Scope
    signature: str
    since_ns: int
    directory: str  # the parent task's
    holder: str  # the lasting id of the parent's node


class ParentTask(NamedTuple):
    """What a running task hands down to those that it adds."""

    outer: OuterScope
    submitter: Submitter


class DirectoryIndex(NamedTuple):
    """A scope, and the listings of the directory's folders."""

    scope: Scope
    signature: str
    folders: Mapping[str, Folder]  # by their paths in the directory; '' is the top
    is_complete: bool  # Otherwise the other folders are listed when they are used.
    followed: Sequence[str]  # links that the workspace has a copy of the target for
    mode: int  # the permissions of the directory itself
    outer: OuterScope | None = None
    withheld: Mapping[str, FileRow] = {}  # files kept out of the prefetch, by path
    names: str = ""  # the key of what the caller keeps besides; see added_names.py
    examined_max: int = entries.SIGNED_MAX  # see indexing.list_folder

    def as_mounted(self) -> DirectoryIndex:
        """Return the index with the scope that its tasks see."""
        directory, shown = map(as_task_sees, self.scope[:2])
        scope = self.outer.scope if self.outer else self.scope
        return self._replace(scope=scope._replace(directory=directory, shown=shown))

    def of_first_caller(self) -> DirectoryIndex:
        """Return the part that a nested job inherits. Raises ValueError."""
        if self.outer is None:
            raise ValueError("that job was not added inside a view")
        return DirectoryIndex(self.outer.scope, self.outer.signature, {}, False, (), 0)

    def rows(self) -> Iterator[tuple[str, FileRow]]:
        """Yield every entry with its path in the directory."""
        for path, folder in self.folders.items():
            for name, row in folder.items():
                yield f"{path}/{name}" if path else name, row

    def guarded_rows(self) -> Iterator[tuple[str, FileRow]]:
        """Like `rows`, for the entries that a plain workspace has dummies for."""
        return self.rows() if self.is_complete else iter(self.withheld.items())

    def row(self, path: str) -> FileRow | None:
        """Return the entry for a path in the directory, if it is listed."""
        parent, _, name = path.rpartition("/")
        return self.folders.get(parent, {}).get(name)

    def amended(self, changes: Mapping[str, FileRow | None]) -> DirectoryIndex:
        """Return the index with other entries for some paths; None removes one."""
        folders = dict(self.folders)
        for parent in {path.rpartition("/")[0] for path in changes} & folders.keys():
            folders[parent] = dict(folders[parent])
        for path, row in sorted(changes.items(), key=lambda item: item[0]):
            parent, _, name = path.rpartition("/")
            if parent not in folders:
                continue
            old = folders[parent].pop(name, None)
            was_directory = old is not None and old.is_directory
            if row is not None:
                folders[parent][name] = row
            if row is not None and row.is_directory and not was_directory:
                folders[path] = {}
            elif was_directory and not (row is not None and row.is_directory):
                gone = [p for p in folders if (p + "/").startswith(path + "/")]
                for each in gone:
                    del folders[each]
        return self._replace(folders=folders)


def pack_index(index: DirectoryIndex) -> bytes:
    """Return an index as compressed JSON, with a line for each folder."""
    lines = [_line_of(path, rows) for path, rows in index.folders.items()]
    head = entries.as_json(index[:2])[:-1]
    tail = entries.as_json(index[3:])[1:]
    return zlib.compress(b"%s,{\n%s\n},%s" % (head, b",\n".join(lines), tail), 1)


def _line_of(path: str, rows: Folder) -> bytes:
    line = _lines.get(path, rows)
    if line is None:
        size = len(rows) + 1
        line = _lines.put(path, rows, _encode_folder(path, rows), size)
        # This node will read its own index, and need not hold the rows twice.
        _parsed.put(_key_of(line), line, {path: rows}, size)
    return line


def _encode_folder(path: str, rows: Folder) -> bytes:
    """Encode a few rows at a time, since json holds a string for each number."""
    remaining = iter(rows.items())
    parts = [
        entries.as_json(dict(islice(remaining, ROWS_AT_ONCE)))[1:-1]
        for _ in range(0, len(rows), ROWS_AT_ONCE)
    ]
    return b"%s:{%s}" % (entries.as_json(path), b",".join(parts))


def _key_of(line: bytes) -> bytes:
    return line.partition(b'":{')[0]


def _folders(value: object) -> dict[str, Folder]:
    return {
        (parse_absolute("/" + path)[1:] if path else ""): entries.parse_folder(folder)
        for path, folder in mapping(value).items()
    }


def _folder_in(line: bytes) -> Mapping[str, Folder]:
    key = _key_of(line)
    folders = _parsed.get(key, line)
    if folders is None:
        folders = _folders(packed_json.parse(b"{%s}" % line))
        _parsed.put(key, line, folders, sum(map(len, folders.values())) + 1)
    return folders


def parse_index(data: bytes) -> DirectoryIndex:
    """Undo `pack_index`. Raises ValueError."""
    text = packed_json.expand(data, entries.EXPANDED_BYTES_MAX)
    head, _, rest = text.partition(b"\n")
    lines, _, tail = rest.rpartition(b"\n")
    fields = old_indexes.INDEX.completed(sequence(packed_json.parse(head + tail)))
    scope, signature, listed, is_complete, followed, mode, outer, *more = fields
    withheld, names, examined_max = more
    folders = _folders(listed)
    for line in lines.split(b",\n"):
        folders.update(_folder_in(line))
    links = [string(path) for path in sequence(followed)]
    return DirectoryIndex(
        _scope(scope),
        string(signature),
        folders,
        flag(is_complete),
        links,
        entries.whole(mode, 0, 0o777),
        None if outer is None else _outer(outer),
        {
            parse_absolute("/" + path)[1:]: entries.parse_row(row)
            for path, row in mapping(withheld).items()
        },
        string(names),
        entries.whole(examined_max),
    )


def read_index(path: str) -> DirectoryIndex:
    """Read a stored index. Raises OSError or ValueError."""
    with open(path, "rb") as file:
        return parse_index(file.read())


def _scope(value: object) -> Scope:
    fields = old_indexes.SCOPE.completed(sequence(value))
    *fields, consent, own, spelled, caseless, is_in_git = fields
    directory, shown, home, uid, gid, *lists, mounts, unignored = fields
    named, folders, written, prefixes = (_paths(each) for each in lists)
    return Scope(
        parse_absolute(directory),
        string(shown),
        parse_absolute(home),
        entries.whole(uid),
        entries.whole(gid),
        named,
        folders,
        written,
        prefixes,
        _texts_by_path(mounts),
        _paths(unignored),
        None if consent is None else _consent(consent),
        _paths(own),
        _texts_by_path(spelled),
        _paths(caseless),
        flag(is_in_git),
    )


def _consent(value: object) -> Consent:
    *lists, ignores_modes = sequence(value)
    named, opened = (list(map(string, sequence(each))) for each in lists)
    return Consent(named, opened, flag(ignores_modes))


def _outer(value: object) -> OuterScope:
    scope, signature, since_ns, directory, holder = sequence(value)
    return OuterScope(
        scope=_scope(scope),
        signature=string(signature),
        since_ns=entries.whole(since_ns),
        directory=parse_absolute(directory),
        holder=string(holder),
    )


def _texts_by_path(value: object) -> dict[str, str]:
    return {parse_absolute(path): string(each) for path, each in mapping(value).items()}


def _paths(value: object) -> list[str]:
    return [parse_absolute(path) for path in sequence(value)]
