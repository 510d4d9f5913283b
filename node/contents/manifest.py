"""The manifest: a list of files, links, directories and removals, as one content.

    magic line | bytes of the inline files | index (JSON) | length of the index

Small files are stored inline, so many of them cost one transfer and one sync. A large
file is a content of its own, and the manifest only names its digest. The index comes
last so that a manifest can be written in one pass while its files are read.

A result may have a second list in its index, for entries outside the task's directory.
No name in the first list has a special meaning.

The reader is strict. It either raises BadManifest or returns entries whose paths are
relative, normalised and unique, and never lead through a file or link of the manifest.
"""

from __future__ import annotations

import io
import json
import os
import re
from enum import Enum
from hashlib import sha256
from typing import BinaryIO, Callable, Iterable, Iterator, Mapping, Sequence, Union

from node.contents.references import ManifestOutline
from node.disk import PIECE_BYTES
from records.checks import mapping
from records.compat import NamedTuple
from records.digests import keyed

MAGIC = b"leoronic manifest 1\n"
TRAILER_BYTES = 13  # a newline and twelve digits
INDEX_BYTES_MAX = 256 << 20  # about a million entries
PATH_BYTES_MAX = 4095  # Linux accepts no longer path
NUMBER_MAX = 2**63 - 1  # sizes and times are signed 64-bit numbers in the kernel
LARGE_BYTES = 256 << 10  # from this size on, a file is worth a transfer of its own
LARGE_FILES_MAX = 200  # for each task or result: its record lists every one of them
BUFFER_BYTES = 64 << 10  # neighbouring small files are read together
NOT_INLINE = -1
UNKNOWN_MODE = -1
DIGEST = re.compile("[0-9a-f]{64}")

Source = Union[bytes, str]  # a content's bytes, or the path of the file that has them


class BadManifest(ValueError):
    """The content is damaged, or is not a manifest."""


class Kind(Enum):
    """What an entry describes. The value is its letter in the index."""

    FILE = "f"
    DIRECTORY = "d"
    LINK = "l"
    REMOVED = "r"


class Reach(str, Enum):
    """Whether a local command would have followed the link that leads to an input."""

    NAMED = "named"  # The line names the input, or a directory beyond the link.
    POSSIBLE = "possible"  # Code or a program's own rules decide; or there is no link.
    UNLIKELY = "unlikely"  # The link is merely in a directory that the line names.


class InodeFate(str, Enum):
    """Whether a result is the very file that the task was given at its path."""

    SAME = "same"  # A local command would have changed its other hard links too.
    NEW = "new"
    UNKNOWN = "unknown"


class Writing(str, Enum):
    """How a task has written a file; see node/kernel/write_log.py."""

    UNOBSERVED = ""
    PLAIN = "plain"
    UPDATE = "update"  # If the file is new, the task may have looked for it first.
    APPEND = "append"  # It has only added the bytes from `Entry.added_from` on.


class Entry(NamedTuple):
    """One path of a manifest."""

    path: str
    kind: Kind
    mode: int = 0
    time_ns: int = 0  # of the last modification
    size: int = 0
    digest: str = ""
    offset: int = NOT_INLINE  # of a file's bytes within the manifest
    target: str = ""  # of a link
    # The next four are for results. An input in place may have its hash as its `base`.
    base: str = ""  # the version that the task was given at this path, if any
    is_fresh: bool = False  # the time is that of writing, not one that the task chose
    base_mode: int = UNKNOWN_MODE  # the mode that the task was given
    is_recreated: bool = False  # the task put a new one in the place of its input
    stands_in: bool = False  # for a link; see link_replacements.py
    reach: Reach = Reach.POSSIBLE
    audience: str = ""  # for which the mode is safe; see permissions.py
    public: int = 0  # the rights that everyone has, if there is an audience
    inode: InodeFate = InodeFate.UNKNOWN
    listing: str = ""  # of the git index that the task was given; see git_index.py
    writing: Writing = Writing.UNOBSERVED
    added_from: int = 0
    was_read: bool | None = None  # what the task was given here; None: unknown

    @property
    def is_large(self) -> bool:
        """Whether this is a file whose bytes are a content of their own."""
        return self.kind is Kind.FILE and self.offset == NOT_INLINE

    @property
    def is_program(self) -> bool:
        """Whether this is an executable file or seems to be a shared library."""
        is_executable = bool(self.mode & 0o100)
        return self.kind is Kind.FILE and (is_executable or ".so" in self.path)

    @property
    def version(self) -> str:
        """A text that is equal for equal contents, whatever the mode and time."""
        if self.kind is Kind.LINK:
            return link_version(self.target)
        return DIRECTORY_VERSION if self.kind is Kind.DIRECTORY else self.digest


DIRECTORY_VERSION = "directory"
OUTSIDE_FOLDER = ".leoronic_outside"  # where `get` puts what lay outside the directory
# A row of the index has this many fields, then an object with any others that are set.
FIXED_FIELDS = 10
OPTIONAL = Entry._fields[FIXED_FIELDS:]
USUAL = tuple(Entry._field_defaults[name] for name in OPTIONAL)


def link_version(target: str) -> str:
    """Return the version of a link with this target."""
    return "link " + sha256(os.fsencode(target)).hexdigest()


def is_link_version(version: str) -> bool:
    """Return whether a version is that of a link."""
    return version.startswith("link ")


class Manifest(NamedTuple):
    """A manifest that has been read and checked."""

    source: Source
    entries: dict[str, Entry]  # by path
    notes: Sequence[str] = ()  # what the user should know about a result
    problems: Sequence[str] = ()  # files that are missing from a result
    is_confined: bool = False  # the task was given links that an untrusted node made
    outside: Mapping[str, Entry] = {}  # by their paths from the root directory
    is_marked: bool = False  # The index has that list; see legacy/loading.py.

    def outside_part(self) -> Manifest:
        """Return the entries outside the directory as a result for /."""
        return Manifest(self.source, dict(self.outside), is_marked=self.is_marked)

    def as_one(self) -> Manifest:
        """Return it with those entries among the others, by their absolute paths."""
        if not self.outside:
            return self
        outside = (e._replace(path="/" + e.path) for e in self.outside.values())
        entries = {**self.entries, **{entry.path: entry for entry in outside}}
        return self._replace(entries=entries, outside={})

    def inline(self) -> list[Entry]:
        """Return the files that have bytes in it, in their order, as `as_one` does."""
        entries = self.as_one().entries.values()
        files = (entry for entry in entries if entry.size and not entry.is_large)
        return sorted(files, key=lambda entry: entry.offset)

    def inline_pieces(self, entry: Entry) -> Iterator[bytes]:
        """Yield the bytes of an inline file."""
        with open_source(self.source) as file:
            yield from read_inline(file, entry)


class Item(NamedTuple):
    """An entry, and the manifest that has its bytes if they are inline."""

    entry: Entry
    manifest: Manifest


def open_source(source: Source) -> BinaryIO:
    """Open a content for reading."""
    return (
        io.BytesIO(source)
        if isinstance(source, bytes)
        else open(source, "rb", BUFFER_BYTES)
    )


def read_inline(source: BinaryIO, entry: Entry) -> Iterator[bytes]:
    """Yield the bytes of an inline file from its open manifest."""
    source.seek(entry.offset)
    remaining = entry.size
    while remaining:
        piece = source.read(min(remaining, PIECE_BYTES))
        if not piece:
            raise BadManifest(f"the stored copy of {entry.path} is cut short")
        remaining -= len(piece)
        yield piece


def parents(path: str) -> Iterator[str]:
    """Yield the directories above a path, outermost first, without . and /."""
    slash = path.find("/", 1)
    while slash >= 0:
        yield path[:slash]
        slash = path.find("/", slash + 1)


def choose_large(sizes: dict[str, int], most: int = LARGE_FILES_MAX) -> set[str]:
    """Return the paths of the files that become contents of their own."""
    large = [path for path, size in sizes.items() if size >= LARGE_BYTES]
    large.sort(key=sizes.__getitem__, reverse=True)
    return set(large[:most])


def local_times(
    entries: Iterable[Entry], now_ns: Callable[[], int], since_ns: int = NUMBER_MAX
) -> dict[str, int]:
    """Return the modification time that each entry gets on this machine.

    A freshly written file gets this machine's time, so that another machine's clock
    cannot mislead make. Among themselves, fresh files keep their order. But if all were
    written between `since_ns` and now, the clocks agree, and they keep the times that
    programs such as ninja have noted.
    """
    times = {}
    fresh = []
    for entry in entries:
        times[entry.path] = entry.time_ns
        if entry.is_fresh:
            fresh.append(entry)
    if fresh:
        now = now_ns()
        in_order = sorted({entry.time_ns for entry in fresh})
        ranks = {time_ns: rank for rank, time_ns in enumerate(in_order)}
        if not since_ns <= in_order[0] <= in_order[-1] <= now:
            times.update((entry.path, now + ranks[entry.time_ns]) for entry in fresh)
    return times


# --- writing --------------------------------------------------------------------------


class ManifestWriter:
    """Produces a manifest piece by piece: MAGIC, any number of `inline`, then `end`.

    In a result, an entry with an absolute path is one outside the directory. With a
    `key`, the manifest's own digest gives no means of testing a guess at its files.
    """

    def __init__(
        self, is_confined: bool = False, is_result: bool = False, key: bytes = b""
    ) -> None:
        self._key = key
        self._is_confined = is_confined
        self._is_result = is_result
        self.entries: list[Entry] = []
        self.size = len(MAGIC)  # bytes produced so far

    def add(self, entry: Entry) -> None:
        """Add an entry that has no bytes in this manifest."""
        self.entries.append(entry)

    def inline(self, entry: Entry, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Pass a file's bytes through, then add it with their size and digest."""
        offset = self.size
        digest = sha256()
        for piece in pieces:
            digest.update(piece)
            self.size += len(piece)
            yield piece
        size = self.size - offset
        self.add(entry._replace(size=size, digest=digest.hexdigest(), offset=offset))

    def end(self, notes: Sequence[str] = (), problems: Sequence[str] = ()) -> bytes:
        """Return the last piece: the index and its length."""
        rows = []
        outside = []
        for entry in self.entries:
            if self._is_result and entry.path.startswith("/"):
                outside.append(_row(entry._replace(path=entry.path[1:])))
            else:
                rows.append(_row(entry))
        fields: dict[str, object] = dict(entries=rows, notes=notes, problems=problems)
        if self._is_result:
            fields["outside"] = outside
        if self._is_confined:
            fields["confined"] = True
        if self._key:
            fields["salt"] = keyed(self._key, ascii(rows))
        index = json.dumps(fields, separators=(",", ":")).encode("ascii")
        if len(index) > INDEX_BYTES_MAX:
            count = len(self.entries)
            raise BadManifest(f"{count} files are too many; put them in an archive")
        self.size += len(index) + TRAILER_BYTES
        return index + b"\n%012d" % len(index)


def _row(entry: Entry) -> list[object]:
    path = _portable(entry.path)
    target = _portable(entry.target)
    numbers = [entry.mode, entry.time_ns, entry.size, entry.offset]
    kind = entry.kind.value
    row = [path, kind, *numbers, entry.digest, target, entry.base, entry.is_fresh]
    if entry[FIXED_FIELDS:] == USUAL:
        return row
    values = ((name, getattr(entry, name)) for name in OPTIONAL)
    given = {name: it for name, it in values if it != Entry._field_defaults[name]}
    return [*row, given]


def _portable(name: str) -> str:
    """Spell a file name so that it means the same bytes under every locale."""
    if name.isascii():
        return name
    return os.fsencode(name).decode("utf-8", "surrogateescape")


# --- reading --------------------------------------------------------------------------


def is_manifest(source: Source) -> bool:
    """Return whether a content begins like a manifest."""
    with open_source(source) as file:
        return file.read(len(MAGIC)) == MAGIC


def read_manifest(source: Source) -> Manifest:
    """Read and check a manifest. Raises BadManifest, or OSError from the disk."""
    return _parse(source, *_read_index(source))


def outline_of(source: Source, paths: Sequence[str] | None = None) -> ManifestOutline:
    """Return a manifest without the bytes of its files, which `paths` may have."""
    index, inline_end = _read_index(source)
    tail = index + b"\n%012d" % len(index)
    return ManifestOutline(inline_end + len(tail), tail, paths)


def read_outline(outline: ManifestOutline) -> Manifest:
    """Return the entries of an outline, as a manifest that has no bytes."""
    return _parse(b"", *_read_index(outline))


def read_files(source: Source | ManifestOutline) -> list[Entry]:
    """Return a manifest's entries except directories; outside, with absolute paths.

    This is much quicker than reading it, but does not check that they form a tree.
    """
    index, inline_end = _read_index(source)
    directory = [Kind.DIRECTORY.value]
    try:
        fields = mapping(json.loads(index.decode("ascii")))
        inside, outside = (
            [_entry(r, inline_end) for r in _list(rows) if _list(r)[1:2] != directory]
            for rows in (fields.get("entries"), fields.get("outside", []))
        )
    except (ValueError, RecursionError) as error:
        raise BadManifest(f"a list of files is damaged: {error!s:.200}") from None
    return inside + [entry._replace(path="/" + entry.path) for entry in outside]


def _parse(source: Source, index: bytes, inline_end: int) -> Manifest:
    try:
        fields = json.loads(index.decode("ascii"))
        if not isinstance(fields, dict):
            raise ValueError("the index is not an object")
        entries, outside = (
            index_by_path([_entry(row, inline_end) for row in _list(rows)])
            for rows in (fields.get("entries"), fields.get("outside", []))
        )
        notes = [_text(note) for note in _list(fields.get("notes"))]
        problems = [_text(problem) for problem in _list(fields.get("problems"))]
        is_confined = _flag(fields.get("confined", False))
        return Manifest(
            source, entries, notes, problems, is_confined, outside, "outside" in fields
        )
    except (ValueError, RecursionError) as error:
        raise BadManifest(f"a list of files is damaged: {error!s:.200}") from None


def _read_index(source: Source | ManifestOutline) -> tuple[bytes, int]:
    """Return the index and the offset at which it starts."""
    if isinstance(source, ManifestOutline):
        return source.tail[:-TRAILER_BYTES], source.size - len(source.tail)
    with open_source(source) as file:
        magic = file.read(len(MAGIC))
        index_end = file.seek(0, os.SEEK_END) - TRAILER_BYTES
        file.seek(max(index_end, 0))
        trailer = file.read()
        if magic != MAGIC or not re.fullmatch(rb"\n[0-9]{12}", trailer):
            raise BadManifest("a list of files is damaged: it has no beginning or end")
        length = int(trailer)
        if length > min(index_end - len(MAGIC), INDEX_BYTES_MAX):
            raise BadManifest("a list of files is damaged: its index is too long")
        start = file.seek(index_end - length)
        return file.read(length), start


def index_by_path(entries: Sequence[Entry]) -> dict[str, Entry]:
    """Index entries by path. Raises ValueError unless they form a tree."""
    by_path = {entry.path: entry for entry in entries}
    if len(by_path) < len(entries):
        raise ValueError("a path is listed twice")
    present = (entry for entry in entries if entry.kind is not Kind.REMOVED)
    for folder in {entry.path.rpartition("/")[0] for entry in present}:
        for parent in parents(folder + "/"):
            if parent in by_path and by_path[parent].kind is not Kind.DIRECTORY:
                raise ValueError(f"{parent!r} has entries but is not a directory")
    return by_path


def check_path(path: str) -> str:
    """Return a path if it is normalised and stays inside its directory."""
    if {"", ".", ".."}.intersection(path.split("/")) or "\0" in path:
        raise ValueError(f"{path!r} is not a path inside the directory")
    if len(os.fsencode(path)) > PATH_BYTES_MAX:
        raise ValueError("a path is too long")
    return path


def _entry(row: object, inline_end: int) -> Entry:
    fields = _list(row)
    fixed = fields[:FIXED_FIELDS]
    optional = fields[FIXED_FIELDS:]
    path, kind, mode, time_ns, size, offset, digest, target, base, fresh = fixed
    entry = Entry(
        path=check_path(_name(path)),
        kind=Kind(_text(kind)),
        mode=_number(mode, 0, 0o777),
        time_ns=_number(time_ns, -NUMBER_MAX, NUMBER_MAX),
        size=_number(size, 0, NUMBER_MAX),
        digest=_text(digest),
        offset=_number(offset, NOT_INLINE, inline_end),
        target=_name(target),
        base=_text(base),
        is_fresh=_flag(fresh),
    )
    if optional:
        entry = _with_optional(entry, optional[0])
    if entry.kind is not Kind.FILE:
        if entry.size or entry.digest or entry.offset != NOT_INLINE:
            raise ValueError(f"{entry.path!r} has bytes but is not a file")
    elif not DIGEST.fullmatch(entry.digest):
        raise ValueError(f"{entry.path!r} has no digest")
    elif not (entry.is_large or len(MAGIC) <= entry.offset <= inline_end - entry.size):
        raise ValueError(f"the bytes of {entry.path!r} lie outside the manifest")
    if (entry.kind is Kind.LINK) != bool(entry.target):
        raise ValueError(f"{entry.path!r} has a wrong link target")
    return entry


def _with_optional(entry: Entry, given: object) -> Entry:
    if not isinstance(given, dict):
        raise ValueError("an object was expected")
    values = {**Entry._field_defaults, **given}
    return entry._replace(
        base_mode=_number(values["base_mode"], UNKNOWN_MODE, 0o777),
        is_recreated=_flag(values["is_recreated"]),
        stands_in=_flag(values["stands_in"]),
        reach=Reach(_text(values["reach"])),
        audience=_text(values["audience"]),
        public=_number(values["public"], 0, 0o7),
        inode=InodeFate(_text(values["inode"])),
        listing=_text(values["listing"]),
        writing=Writing(_text(values["writing"])),
        added_from=_number(values["added_from"], 0, entry.size),
        was_read=None if values["was_read"] is None else _flag(values["was_read"]),
    )


def _flag(value: object) -> bool:
    if not isinstance(value, bool):
        raise ValueError("a flag is neither true nor false")
    return value


def _list(value: object) -> list[object]:
    if not isinstance(value, list):
        raise ValueError("a list was expected")
    return value


def _text(value: object) -> str:
    if not isinstance(value, str):
        raise ValueError("a text was expected")
    return value


def _name(value: object) -> str:
    """Undo `_portable`. Two spellings of the same bytes give the same name."""
    text = _text(value)
    name = text.encode("utf-8", "surrogateescape")
    if b"\0" in name or len(name) > PATH_BYTES_MAX:
        raise ValueError("a name has a NUL or is too long")
    return text if text.isascii() else os.fsdecode(name)


def _number(value: object, least: int, most: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise ValueError("a whole number was expected")
    if not least <= value <= most:
        raise ValueError("a number is out of range")
    return value
