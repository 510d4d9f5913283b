"""Files between nodes, and in working directories.

    Contents   what tasks need, and what they printed: had from any node that has it
    pack       files and directories as a tar, but for what the other end has
    Unpacker   puts such a tar below a directory
    Folder     the working directory of this node, for whoever asks
    Copies     the necessary files of runs, in that directory

Rules. What touches a disk is done in a thread. A transfer has its own, for a directory
of the user's may lie on a file server that hangs; only results come home in turn.

How it works. A content is asked of one node after another until its digest is right;
where it breaks off it begins anew at the next. What a tar has no field for stands in
each member's comment (pax), as JSON. A member takes back the one before it if that has
the same name: so a file that breaks off is told of, though its size was promised.

Invariants
1. Nothing is written outside the target. A file that is there is replaced only if it is
   as it was when it was brought in the same way, or sent to the task that changed it.
2. A file is under its name whole, or not at all.
3. Of a working directory are never packed: the program, the cookie, the state
   directory, names that begin with a dot, what was collected from other nodes before.
4. What was placed for a run goes with it. What is the user's stays.

Not done: links to directories, devices, sockets and FIFOs are told of, and left out.
Owners, holes and the times of directories aren't kept.
"""

from __future__ import annotations

import errno
import json
import os
import re
import stat
from collections import Counter, deque
from contextlib import closing, suppress
from fnmatch import fnmatchcase as fnmatch
from functools import lru_cache, partial
from itertools import accumulate, chain
from types import SimpleNamespace
from typing import Any, Callable, Iterable, Iterator, Sequence, Union

from net import Fields
from node import store
from node.loop import NEVER, Loop, Steps, Then, Thread, follow, words
from node.store import PIECE_BYTES, SMALL_OUTPUT_BYTES, Store, discard, pieces_of
from node.streams import Stream, Streams

BLOCK_BYTES = 512  # of a tar; two of zeros end it
SLICE_BYTES = 64 << 10  # for tarfile, which copies what it has at each header
SHOWN_BYTES = 256 << 10  # of what a task prints, in one answer
PATH_CHARS_MAX = 4096  # Linux takes no longer ones
COMING_MAX = 4  # files that come at once, and as many outputs; the others wait in line
OUTPUTS_MAX = 10_000  # wanted at once; others are fetched when somebody asks for them
MISSING = "it isn't here"
STALL_S = 20.0  # without a byte: the next node is asked; 9 may share 64 kbit/s
BRING_TRIES = 6  # then what a task has left is lost; a node may start anew meanwhile
AGAIN_S = 2.0  # until what nobody had is looked for again ...
AGAIN_EACH_S = 0.003  # ... and so much more for each: 10,000 cost no more than 600
COARSE_NS = 2 * 10**9  # a stick with FAT knows times in steps of two seconds

COLLECTED, SENT = ".leoronic_collected", ".leoronic_sent"  # tell what was brought
FILE, FOLDER, NOTE = b"0", b"5", b"6"  # in a tar; a FIFO stands for what isn't there
PART = ".leoronic_part_"
PROGRAM = frozenset(
    "README.md leoronic leoronic_utilities comrade.py ghost.py taskqueue.py "
    "conditions.py sandbox.py net.py cluster node commands python tests "
    "__pycache__".split()
)
TOP = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))  # where it lies
RELAY = "relay"  # a ghost asks it for files: it reads the store of its comrade

Found = Union[None, bytes, str]  # a small output's bytes, or a file's path


# --- contents -------------------------------------------------------------------------


class Contents:
    """Files and outputs by their digest: had from other nodes, and given to them.

    The owner has `holders(node)`: who may have a content, that node first.
    """

    def __init__(self, loop: Loop, streams: Streams, store: Store, owner: Any) -> None:
        self._loop, self._streams = loop, streams
        self._store, self._owner = store, owner
        # Files and outputs have a line each, so that nobody waits for the large ones.
        self._wanted: set[tuple[str, bool]] = set()
        self._lines: dict[bool, deque[Any]] = {True: deque(), False: deque()}
        self._coming = {True: 0, False: 0}
        streams.verbs.update(content=self._give, keep=self._keep)

    def want(self, digest: str, size: int, node: str, is_file: bool) -> None:
        """Get a content in its turn; a necessary file, however long that takes."""
        key = digest, is_file
        if key not in self._wanted and (is_file or len(self._wanted) < OUTPUTS_MAX):
            self._wanted.add(key)
            self._enqueue(digest, size, node, is_file)

    def _enqueue(self, digest: str, size: int, node: str, is_file: bool) -> None:
        self._lines[is_file].append((digest, size, node))
        if self._coming[is_file] < COMING_MAX:
            self._coming[is_file] += 1
            follow(self._work(is_file))

    def _work(self, is_file: bool) -> Steps[None]:
        line = self._lines[is_file]
        while line:
            digest, size, node = line.popleft()
            found = yield from self.find(digest, size, node, is_file)
            if is_file and found is None:
                self._pause(partial(self._enqueue, digest, size, node, is_file))
                continue
            if is_file:
                self._store.files.add(digest)
            self._wanted.remove((digest, is_file))
        self._coming[is_file] -= 1

    def _pause(self, then: Then) -> None:
        """Go on after a while: somebody may have by then what nobody had."""
        pause = AGAIN_S + AGAIN_EACH_S * len(self._wanted)
        self._loop.timers[then] = self._loop.clock() + pause

    def find(
        self, digest: str, size: int, node: str, is_file: bool = False
    ) -> Steps[Found]:
        """Give a content that is here, or that `node` has, or another one."""
        is_file |= size > SMALL_OUTPUT_BYTES
        found = yield from self._look(digest, is_file)
        for other in self._owner.holders(node):
            if found is None and other:
                found = yield from self._fetch(digest, size, other, is_file)
        return found

    def _look(self, digest: str, is_file: bool) -> Steps[Found]:
        path = self._store.path(digest)
        if not is_file:
            return (yield self._store.output(digest))  # type: ignore[no-any-return]
        return path if (yield self._store.disk.aside(os.path.exists, path)) else None

    def _fetch(self, digest: str, size: int, node: str, is_file: bool) -> Steps[Found]:
        args = {"digest": digest, "is_file": is_file}
        stream = self._streams.open(node, "content", STALL_S, **args)
        try:
            if is_file:
                yield self._loop.aside(self._store.keep, stream.pieces(), size)
            else:
                self._store.keep_output((yield from stream.read_all()))
                self._store.write()
        except OSError as problem:
            stream.close(words(problem))
            if str(problem) != MISSING:
                self._loop.log("%s of %s: %s" % (digest, node, problem))
            return None
        return (yield from self._look(digest, is_file))  # None: other bytes have come

    def _give(self, stream: Stream, digest: str, is_file: bool) -> Steps[None]:
        found = yield from self._look(digest, is_file)
        if found is None:
            stream.close(MISSING)
        elif isinstance(found, bytes):
            stream.end(found)
        else:
            yield self._loop.aside(stream.send, pieces_of(found))

    # --- files of users -----------------------------------------------------------

    def keep(self, node: str, path: str, name: str, is_any: bool) -> Steps[Fields]:
        """Take a file of a user in, from this machine ('') or a ghost's.

        With a name, `path` is a directory, and what has the name there is packed: a
        file, or any. Gives `file`: digest, size and mode; and the `bytes` of what is
        packed in it. OSError: it can't be had, in words.
        """
        args = {"path": path, "name": name, "is_any": is_any}
        kept = yield from self._streams.ask(node, "keep", NEVER, **args)
        if "file" in kept:
            digest, size, _ = kept["file"]
            if (yield from self.find(digest, size, node, True)):
                return kept
        why = kept.get("error", "%s is gone with its node" % path)
        raise OSError(kept.get("errno"), why)

    def _keep(self, stream: Stream, path: str, name: str, is_any: bool) -> Steps[Any]:
        try:
            return (yield self._loop.aside(self._take_in, path, name, is_any))
        except OSError as problem:
            return {"error": words(problem), "errno": problem.errno}

    def _take_in(self, top: str, name: str, is_any: bool) -> Fields:
        facts = os.stat(top)
        pieces, size, mode = pieces_of(top), facts.st_size, facts.st_mode & 0o777
        if name:
            names, mode = _meant(top, name, is_any), 0
            inner = (f"{top}/{path}" for one in names for path in _below(top, one))
            size = sum(map(os.path.getsize, filter(os.path.isfile, inner)))
            pieces = chain.from_iterable(pack(top, one, None) for one in names)
        elif not (stat.S_ISREG(facts.st_mode) or stat.S_ISDIR(facts.st_mode)):
            raise OSError(errno.EINVAL, "it is no regular file")
        digest = self._store.keep(pieces, size)
        self._store.new.append(digest)
        kept = os.path.getsize(self._store.path(digest))
        return {"file": [digest, kept, mode], "bytes": size}

    # --- what tasks leave -------------------------------------------------------------

    def bring(self, node: str, into: str, run: Any, token: str = "") -> Steps[Any]:
        """Put the files that a run has left into a directory of a node.

        Gives what its user should know; None: nobody has them. OSError: it failed.
        With a `token` it tidies up after a try with the same one that was killed.
        """
        size, digest = run.detail["left"]
        for _ in range(BRING_TRIES):
            found = yield from self.find(digest, size, run.worker)
            if found is not None:
                return (yield from self.put(node, into, pieces_of(found), token))
            yield self._pause
        return None

    def put(
        self, node: str, into: str, pieces: Iterator[bytes], token: str = ""
    ) -> Steps[list[str]]:
        """Put what is packed into a directory of a node, '' the one it works in.

        Gives what its user should know. OSError: it failed.
        """
        stream = self._streams.open(node, "put", NEVER, into=into, token=token)
        with closing(stream):
            yield self._loop.aside(stream.send, pieces)
            return list(json.loads((yield from stream.read_all()))["said"])


def _meant(top: str, name: str, is_any: bool) -> list[str]:
    """Give what a word, or a pattern, names in a directory; OSError: nothing."""
    from glob import escape, glob

    names = [name]
    if not os.path.exists(os.path.join(top, name)):
        found = filter(os.path.isfile, glob(os.path.join(escape(top), name)))
        names = [os.path.relpath(path, top) for path in found]
    if not names:
        raise OSError(errno.ENOENT, os.strerror(errno.ENOENT))
    if not is_any and os.path.isdir(os.path.join(top, name)):
        raise OSError(errno.EISDIR, "%s is a directory" % name)
    return names


def piece_of(found: bytes | str, at: int, thread: Thread) -> Steps[Any]:
    """Give the size of a content, and a piece of it from that byte on, as its body."""

    def read() -> Fields:
        with open(found, "rb", 0) as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(min(at, size))
            return {"size": size, "body": file.read(SHOWN_BYTES)}

    if isinstance(found, bytes):
        return {"size": len(found), "body": found[at:]}
    return (yield thread.aside(read))


# --- directories ----------------------------------------------------------------------


def pack(
    top: str,
    start: str,
    known: dict[str, list[int]] | None,
    wanted: Sequence[str] = ("*",),
    private: Sequence[str] | None = None,
) -> Iterator[bytes]:
    """Give what has the path `start` below a directory, and all that is in it.

    Without what is as the other end knows it (facts by path), and what isn't `wanted`
    by path or by name. What can't be read is told in its place; with nothing known,
    that is an OSError. `private` is for working directories: see `_below`. There a link
    is left out, elsewhere it counts as the file that it leads to.
    """
    for path in _below(top, start, private):
        above = accumulate(path.split("/"), os.path.join)
        named = (os.path.basename(path), *above)  # also a directory that it is in
        if not any(fnmatch(name, one) for one in wanted for name in named):
            continue
        full, was = os.path.join(top, path), (known or {}).get(path)
        is_folder = path != start and os.path.isdir(full)  # a link to one is left out
        look = os.lstat if is_folder or private is not None else os.stat
        try:
            yield from _entry(full, path, was, look(full))
        except FileNotFoundError:
            pass  # It has just gone.
        except OSError as problem:
            if known is None:
                raise
            yield _header(path, missing=words(problem))


def _entry(full: str, path: str, was: Any, facts: os.stat_result) -> Iterator[bytes]:
    if stat.S_ISREG(facts.st_mode):
        if was != _facts(facts):
            yield from pack_file(full, path, was)
    elif stat.S_ISDIR(facts.st_mode):
        os.listdir(full)  # OSError: it can't be read
        if was is None:
            yield _header(path, FOLDER, facts)
    else:
        what = "a link" if stat.S_ISLNK(facts.st_mode) else "no regular file"
        yield _header(path, left_out="it is " + what)


def pack_file(full: str, path: str, was: Any = None) -> Iterator[bytes]:
    """Give one file, of which the other end is told this path.

    `was` tells how it was when it came from there, or was brought there.
    """
    with open(full, "rb") as file:
        facts, why = os.fstat(file.fileno()), ""
        size, time = _facts(facts)
        yield _header(path, FILE, facts, time=time, was=was)
        for at in range(0, size, PIECE_BYTES):
            most, piece = min(PIECE_BYTES, size - at), b""
            try:
                piece = file.read(most)
            except OSError as problem:
                why = words(problem)
            yield piece.ljust(most, b"\0")
        yield bytes(-size % BLOCK_BYTES)
        now = os.fstat(file.fileno())
        if now.st_size <= size and now.st_mtime_ns != time:  # a log may grow
            why = why or "it changed while it was read"
        if why:
            yield _header(path, missing=why)


def _below(top: str, start: str, private: Sequence[str] | None = None) -> Iterator[str]:
    """Give the paths of `start` and of all in it.

    Of a working directory: without what is private, names that begin with a dot, and
    copies of others.
    """
    hidden = set(map(os.path.realpath, private or ()))

    def is_shown(folder: str, name: str) -> bool:
        full = os.path.join(folder, name)
        is_copy = os.path.lexists(os.path.join(full, COLLECTED))
        return not (name.startswith(".") or is_copy or full in hidden)

    if start != ".":
        yield start
    for folder, folders, names in os.walk(os.path.normpath(os.path.join(top, start))):
        for them in (folders, names):
            if private is not None:
                them[:] = filter(partial(is_shown, folder), them)
            them.sort()
        for name in folders + names:
            yield os.path.relpath(os.path.join(folder, name), top)


def _facts(facts: os.stat_result) -> list[int]:
    return [facts.st_size, facts.st_mtime_ns]


def _header(path: str, kind: bytes = NOTE, facts: Any = None, **comment: Any) -> bytes:
    import tarfile  # 1 MiB that few need

    member: Any = tarfile.TarInfo(path)
    member.type, member.pax_headers = kind, {"comment": json.dumps(comment)}
    if facts is not None:
        member.mode, member.mtime = facts.st_mode & 0o777, int(facts.st_mtime)
        member.size = facts.st_size if kind == FILE else 0
    return bytes(member.tobuf(tarfile.PAX_FORMAT, "utf-8"))


class Unpacker:
    """Puts what is packed below a directory; each method may block.

    What can't have its name gets a number behind it. But with a `mark`, a file there
    that tells what was brought, it is refused; and what was brought is replaced, if it
    is still as it was. Whatever goes wrong with one file is noted, and the next one is
    taken.
    """

    def __init__(self, top: str, mark: str = "", token: str = "") -> None:
        make_folder(top)
        self.files = self.bytes = 0  # that came
        self.odd: list[str] = []  # what was left out, or got another name
        self.missing: list[str] = []
        above, name = os.path.split(top)
        self._top = os.path.join(os.path.realpath(above), name)  # no link itself
        self._part = os.path.join(top, PART + (token or os.urandom(8).hex()))
        self._mark = mark and os.path.join(top, mark)
        self._brought: dict[str, list[int]] = {}  # path -> size and time when packed
        if mark:
            with open(self._mark, "a+", encoding="ascii") as file:
                file.seek(0)
                for line in file:
                    with suppress(ValueError):  # half a line, by a power cut
                        path, *facts = json.loads(line)
                        self._brought[path] = facts

    def known(self) -> bytes:
        """Give what needn't come: it is as it was brought."""
        known = self._brought.items()
        same = {p: f for p, f in known if is_as(os.path.join(self._top, p), f)}
        return json.dumps(same).encode("ascii")

    def take(self, pieces: Iterable[bytes]) -> None:
        """Take a tar, which needs no end; OSError: it broke off, or is none."""
        import tarfile

        size, pieces = SLICE_BYTES, chain(pieces, [bytes(2 * BLOCK_BYTES)])
        slices = (p[at : at + size] for p in pieces for at in range(0, len(p), size))
        source: Any = SimpleNamespace(read=lambda size: next(slices, b""))
        try:
            tar: Any = tarfile.open(mode="r|", fileobj=source, encoding="utf-8")
            member = tar.firstmember and tar.next()  # Before 3.11 there must be one.
            while member is not None:
                why = self._fill_part(tar.extractfile(member)) if member.isreg() else ""
                tar.members.clear()  # It would keep them all.
                following = tar.next()
                if following is None or following.name != member.name:
                    self._note(member, why)
                member = following
            if any(slices):
                raise tarfile.TarError("a header is wrong")
        except tarfile.TarError as problem:
            raise OSError("the files are damaged: %s" % problem) from None
        finally:
            discard(self._part)

    def _fill_part(self, source: Any) -> str:
        """Write the bytes of a file; give why it isn't whole."""
        why = ""
        with open(self._part, "wb", 0) as part:
            for piece in iter(partial(source.read, PIECE_BYTES), b""):
                try:
                    while piece and not why:
                        piece = piece[part.write(piece) :]
                except OSError as problem:
                    why = words(problem)
            if self._mark.endswith(SENT):  # for tasks: a power cut mustn't empty it
                os.fsync(part.fileno())
        return why

    def _note(self, member: Any, why: str) -> None:
        """Place a member, or note why it isn't there."""
        comment = json.loads(member.pax_headers["comment"])
        why = why or comment.get("missing", "")
        try:
            if "left_out" in comment:
                self.odd.append("%s: %s" % (member.name, comment["left_out"]))
            elif not why:
                self._place(member, **comment)
        except (OSError, ValueError) as problem:
            why = words(problem)
        if why:
            self.missing.append("%s: %s" % (member.name, why))

    def _place(self, member: Any, time: int = 0, was: Any = None) -> None:
        """Make a directory, or give the part its name; OSError: it can't be there."""
        from filecmp import cmp
        from shutil import move

        path = member.name
        if {"", ".", ".."}.intersection(path.split("/")) or len(path) > PATH_CHARS_MAX:
            raise OSError("its path leads elsewhere, or is too long")
        full = os.path.join(self._top, path)
        folder = os.path.dirname(full)
        if self._mark and os.path.realpath(folder) != folder:
            raise OSError("a link leads elsewhere")
        if member.isdir():
            return make_folder(full, mode=member.mode & 0o777 | 0o700)
        make_folder(folder)
        os.chmod(self._part, member.mode & 0o777)
        os.utime(self._part, ns=(time, time))
        was = was or self._brought.get(path)
        is_ours = os.path.relpath(full, TOP).partition("/")[0] in PROGRAM
        is_old = bool(was) and is_as(full, was) and not is_ours
        to, number = full, 0
        while os.path.lexists(to) and not is_old:
            if os.path.isfile(to) and cmp(self._part, to, shallow=False):
                return
            if self._mark:
                raise OSError("another file of that name is there, and was kept")
            number += 1
            to = "%s.%d" % (full, number)
        near = os.path.join(folder, os.path.basename(self._part))
        try:
            move(self._part, near)  # the folder may be on another disk
            os.replace(near, to)
        finally:
            discard(near)
        if number:
            self.odd.append("%s is there as %s" % (path, os.path.basename(to)))
        if self._mark:
            self._brought[path] = [member.size, time]
            with open(self._mark, "a", encoding="ascii") as file:
                file.write("\n" + json.dumps([path, member.size, time]))
        self.files += 1
        self.bytes += member.size


def is_as(path: str, known: Sequence[int]) -> bool:
    """Say whether a file is still as it was: its size and the time of its change."""
    try:
        facts = os.lstat(path)
    except OSError:
        return False
    later = abs(facts.st_mtime_ns - known[1])
    is_old = not later or (facts.st_mtime_ns % 10**9 == 0 and later < COARSE_NS)
    return stat.S_ISREG(facts.st_mode) and facts.st_size == known[0] and is_old


def make_folder(path: str, note: Any = bool, mode: int = 0o755) -> None:
    """Make a directory and those above it, for others to read: our umask is strict.

    `note` is told of each one before it is made.
    """
    if not os.path.isdir(path):
        make_folder(os.path.dirname(path), note)
        note(path)
        os.makedirs(path, exist_ok=True)  # Another thread may make it, too.
        os.chmod(path, mode)


class Folder:
    """The working directory of this node, for whoever asks."""

    def __init__(self, loop: Loop, streams: Streams, config: Any) -> None:
        self._loop, self._directory = loop, config.directory
        program = (os.path.join(config.program, name) for name in PROGRAM)
        self._private = (config.home, config.cookie_file, *program)
        # What tasks have left comes home in turn: two may want one name.
        self._home = loop.thread()
        self._home.do(self._clean)
        streams.verbs.update(collect=self._collect, put=self._put)

    def _clean(self) -> None:
        """Remove what was on its way here when this node was killed."""
        for name in os.listdir(self._directory):
            if name.startswith(PART):
                os.unlink(os.path.join(self._directory, name))

    def _collect(self, stream: Stream) -> Steps[None]:
        """Give all that is in it, but for what the asker has."""
        known = json.loads((yield from stream.read_all()))
        yield self._loop.aside(os.listdir, self._directory)  # OSError: it is gone
        pieces = pack(self._directory, ".", known, private=self._private)
        yield self._loop.aside(stream.send, pieces)

    def _put(self, stream: Stream, into: str, token: str) -> Steps[Fields]:
        """Take files into a directory, '' this one; the answer says what is odd."""
        place = (into, "") if into else (self._directory, SENT)
        aside = self._home.aside if into else self._loop.aside
        new = yield aside(Unpacker, *place, token)
        yield aside(new.take, stream.pieces())
        return {"said": new.odd + new.missing}


# --- necessary files of runs ----------------------------------------------------------


class Copies:
    """The necessary files of runs, in the working directory; for threads.

    They are copied, for a task may write into them, under unique names. `--keep-names`
    then gives them their own, and puts a hidden file beside each that says whose it is:
    so no node that has this directory takes a copy for the user's file, or another's
    for its. What is placed for a run is noted before, in a file of the run's name.
    """

    def __init__(self, directory: str, notes: str, files: Any) -> None:
        self._directory, self._notes, self._files = directory, notes, files

    def place(self, run: Any) -> None:
        """Bring all files of a run; the error says why that fails."""
        if run.needs.results is not None:
            self._fill_folder(run)
            return
        for i, file in enumerate(run.needs.files):
            unique = unique_name(run.name, i, file.name)
            if run.needs.keep_names:
                self._keep_name(run, file, unique)
            else:
                self._copy(run, file, os.path.join(self._directory, unique))

    def _fill_folder(self, run: Any) -> None:
        """Make a run's own folder, with what was sent along."""
        folder = os.path.join(self._directory, run.name)
        self._note(run, folder)
        os.mkdir(folder)  # OSError: the working directory is gone
        new = Unpacker(folder)
        for file in run.needs.files:
            new.take(self._pieces(run, file))
        if new.missing:
            raise ValueError("; ".join(new.missing))
        run.known = {p: _facts(os.lstat(f"{folder}/{p}")) for p in _below(folder, ".")}

    def _keep_name(self, run: Any, file: Any, unique: str) -> None:
        """Copy a file, then give the copy the file's own name."""
        name = kept_name(file.name)
        if not self.may_place(f"{file.digest} {name}"):
            raise ValueError(file.name + " is there already, and differs")
        path = self._inside(name)
        if os.path.lexists(path):
            return  # the user's own will do, and stays
        folder = os.path.dirname(path)
        make_folder(folder, partial(self._note, run))
        copy = os.path.join(folder, unique)
        self._copy(run, file, copy)
        self._note(run, path)
        facts = os.stat(copy)
        with open(owner_of(path), "x") as owner:
            owner.write(f"{run.name} {facts.st_size} {facts.st_mtime_ns}")
        with open(path, "xb"):  # or somebody has made it meanwhile
            os.replace(copy, path)

    def _copy(self, run: Any, file: Any, path: str) -> None:
        self._note(run, path)
        with open(path, "xb") as copy:
            copy.writelines(self._pieces(run, file))
            os.fchmod(copy.fileno(), file.mode & 0o777)

    def _note(self, run: Any, path: str) -> None:
        with open(os.path.join(self._notes, run.name), "ab") as note:
            note.write(os.fsencode(path) + b"\0")

    def _pieces(self, run: Any, file: Any) -> Iterator[bytes]:
        """Give a file of the store, unless the run is stopped meanwhile."""
        source = self._files.path(file.digest)
        os.utime(source)  # the store drops first what wasn't used for longest
        if os.path.getsize(source) != file.size:
            raise ValueError(file.name + " is damaged in the store")
        for piece in pieces_of(source):
            if run.is_refused:
                raise ValueError("it is stopped")
            yield piece

    def remove(self, name: str, has_run: bool = False) -> None:
        """Remove what was placed for a run; if that ended here, whatever it became."""
        note = os.path.join(self._notes, name)
        with suppress(OSError), open(note, "rb") as file:
            for path in reversed(os.fsdecode(file.read()).split("\0")[:-1]):
                with suppress(OSError):
                    self._remove(path, name, has_run)
            os.unlink(note)

    def _remove(self, path: str, name: str, has_run: bool) -> None:
        owner = ""
        with suppress(OSError), open(owner_of(path)) as file:
            owner = file.read()
        if os.path.basename(path).startswith(name):
            remove_tree(path)
        elif owner.startswith(name):
            os.unlink(owner_of(path))
            if has_run or is_as(path, [*map(int, owner.split()[1:])]):
                os.unlink(path)
        else:
            os.rmdir(path)  # it was made for what is below

    def _inside(self, name: str) -> str:
        """Give the path of a name here; ValueError if it leads out of the directory."""
        top = os.path.realpath(self._directory)
        folder = os.path.realpath(os.path.join(top, os.path.dirname(name)))
        if os.path.commonpath([top, folder]) != top:
            raise ValueError("%s leads out of %s" % (name, self._directory))
        return os.path.join(folder, os.path.basename(name))

    def has_file(self, name: str) -> bool:
        """Say whether a file or folder of that name is there, and not elsewhere."""
        return os.path.exists(self._inside(os.path.realpath(self._inside(name))))

    def may_place(self, both: str) -> bool:
        """Say whether a run could have a file under a name: "DIGEST NAME"."""
        digest, _, name = both.partition(" ")
        path = self._inside(name)
        if os.path.lexists(owner_of(path)):  # another run's
            return False
        if not os.path.lexists(path):
            return True
        if os.path.islink(path) or not os.path.isfile(path):
            return False
        found = os.stat(path)
        return digest_at(path, found.st_size, found.st_mtime_ns) == digest


@lru_cache(None)
def digest_at(path: str, size: int, time_ns: int) -> str:
    """Give the SHA-256 of a file, read once while it stays as it is."""
    return store.digest_of_all(pieces_of(path))


def remove_tree(path: str) -> None:
    """Remove a file, or a directory and all that is in it."""
    if os.path.islink(path) or not os.path.isdir(path):
        os.unlink(path)
        return
    os.chmod(path, 0o700)
    for name in os.listdir(path):
        remove_tree(os.path.join(path, name))
    os.rmdir(path)


def owner_of(path: str) -> str:
    """Give where it stands whose copy a file with a name of its own is."""
    folder, name = os.path.split(path)
    return f"{folder}/.leoronic-{store.digest_of(os.fsencode(name))[:12]}"


def kept_name(name: str) -> str:
    """Give where a file goes under `--keep-names`; ValueError if that is nowhere."""
    parts = [part for part in name.split("/") if part not in ("", ".")]
    if name.startswith("/") or ".." in parts:
        parts = parts[-1:]
    if not parts or parts == [".."] or "\0" in name:
        raise ValueError("%r is not the name of a file" % name)
    return "/".join(parts)


def unique_name(run: str, index: int, name: str) -> str:
    """Name a run's copy of its file number `index`; it keeps the extension."""
    last = name.rpartition("/")[2]
    extension = re.search(r"(?<=[^.])((\.tar)?\.[\w+-]{1,16})$", last)
    return f"{run}-{index}{extension.group(1) if extension else ''}"


def renames(
    command: str, files: Sequence[str], unique: Callable[[int], str]
) -> tuple[str, list[str]]:
    """Put unique names into a command; return it and warnings for the user.

    Pure. Literal, longest first, in one pass; as given and, where only one of the files
    has it, as the last part.
    """
    lasts = [os.path.basename(name) for name in files]
    ways = Counter(map(os.path.basename, set(files)))
    names = {*files, *(last for last in lasts if ways[last] == 1)} - {""}
    warnings: list[str] = []

    def replace(found: re.Match[str]) -> str:
        name, (start, end) = found.group(), found.span()
        before = re.split(r"\s", command[max(start - 20, 0) : start])[-1]
        after = re.split(r"\s", command[end : end + 20])[0]
        if re.search(r"\w$", before) or re.match(r"\w", after):
            warnings.append(f"{name} is also replaced inside {before}{name}{after}")
        return unique((files if name in files else lasts).index(name))

    longest_first = sorted(names, key=len, reverse=True)
    if names:
        command = re.sub("|".join(map(re.escape, longest_first)), replace, command)
    return command, list(dict.fromkeys(warnings))
