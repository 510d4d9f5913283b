"""Choosing the files that a task gets. Blocks on the disk, so it runs in a thread.

1. Every file that the command names.
2. Named directories, up to a limit. A larger one arrives empty.
3. The parent directories of named paths, so that >out/a.png works.
4. If the command runs code from here, the small files of the whole tree, because code
   opens files that the command line never mentions.
5. Whatever --send names, without limits.

All of it passes the filter of leoronic/shared/privacy.py.
Anything that exists here, could matter, and is not sent becomes an `Omission`.
"""

from __future__ import annotations

import glob
import os
import re
import stat
from collections import deque
from contextlib import suppress
from itertools import islice
from typing import Collection, Iterable, Sequence

from commands.bash import known_programs
from commands.bash.mentions import Extent, Mention, fragments
from leoronic.shared.file_choice import FileChoice, Reason
from leoronic.shared.privacy import PrivacyFilter
from leoronic.shared.small_files import add_small_files
from leoronic.shared.tree import SHELL_OPTIONS, Location, Outside, Tree, join, real_path
from node.contents.manifest import Reach, parents

MIB = 1 << 20
DIRECTORY_BYTES_MAX, DIRECTORY_ENTRIES_MAX = 100 * MIB, 10_000
OUTSIDE_MAX = 4  # directories outside the tree that are reported
LIST_BYTES_MAX = MIB  # a larger file is not searched for the names of other files
_BINARY = re.compile(rb"[\x01-\x08]")  # Nor is one with such a byte.

# A system path, such as /etc/hosts, or /tmp, / or ~ itself. Every machine has its own,
# so a command that names one means the node's.
_SYSTEM = re.compile(
    r"/+(?:(?:s?bin|usr|lib\w*|etc|dev|proc|sys|opt|var|run|boot|snap|nix)(?:/.*)?"
    r"|tmp/*|[./]*)|~/?",
    re.DOTALL,
)
# The root, or a directory of installed software, such as /usr/share. A task is assumed
# not to write there.
_INSTALLED = re.compile(
    r"/*|/+(?:s?bin|usr|lib\w*|etc|boot|snap|nix)(?:/.*)?", re.DOTALL
)
# A command that may examine a link instead of following it: `find x`, or `[ -L x ]`.
_LINK_TEST = re.compile(r"\bfind\s|(?:\[|\btest|!)\s+-[Lh]\s")
# A path that the kernel provides, such as /dev/null or /proc/1, but not /dev/shm.
_DEVICE = re.compile(r"/+(?:dev(?!/shm)|proc|sys)(?:/|$)")


class _TooLarge(Exception):
    """A named directory exceeds DIRECTORY_BYTES_MAX or DIRECTORY_ENTRIES_MAX."""


class Selector:
    """Applies the rules above to one tree, for some commands.

    `home` is what ~ stands for. Without `privacy` no file is withheld, which is for
    tasks that have no means of noticing that one is missing.
    """

    def __init__(
        self,
        tree: Tree,
        commands: Collection[str] = (),
        privacy: PrivacyFilter | None = None,
        home: str = "",
        sends_folders: bool = True,
    ) -> None:
        self._sends_folders = sends_folders
        self.unsent_folders: set[str] = set()  # named, but `sends_folders` is false
        self.tree = tree
        self._privacy = privacy
        self._home = home
        lines = "\n".join(commands)
        self._shell_options = [option for option in SHELL_OPTIONS if option in lines]
        self._tests_for_links = bool(_LINK_TEST.search(lines))
        self.values: Sequence[str] = ()  # of the current row of a map
        # The withheld files that the line names: each real path, with the line's word.
        self.withheld: dict[str, str] = {}
        # Outside the tree:
        self.outside: dict[str, None] = {}  # directories that the command may write to
        self.named_outside: set[str] = set()  # all paths and patterns that it names
        self.listed_outside: dict[Mention, None] = {}  # what its lists of files name
        # Inside the tree:
        self._forced: list[str] = []  # the directories of --send
        self._forced_files: set[str] = set()
        self._walked: dict[str, FileChoice | None] = {}  # by directory
        self._named: set[str] = set()  # paths that the line is sure to follow
        # Named links that the line may or may not follow, and the paths of --send.
        self._maybe_followed: set[str] = set()

    def begin_portion(self, named_outside: Iterable[str]) -> None:
        """Forget what only earlier rows of a map have needed."""
        self.named_outside = set(named_outside)
        self._walked = dict.fromkeys(self._walked)
        if not self.tree.followed:  # Otherwise `reach` may need them.
            self._named.clear()
        self.tree.forget_listings()

    def reach(self, path: str, runs_code: bool) -> Reach:
        """Return whether the command would follow the last link before a path."""
        steps = [*parents(path), path] if self.tree.followed else []
        links = [
            index for index, each in enumerate(steps) if each in self.tree.followed
        ]
        if links and not self._named.isdisjoint(steps[links[-1] :]):
            # Another part of the line may have come upon it from above.
            is_walked = any(each in self._walked for each in ["", *steps[: links[-1]]])
            return Reach.POSSIBLE if is_walked else Reach.NAMED
        if links and not runs_code and self._maybe_followed.isdisjoint(["", *steps]):
            return Reach.UNLIKELY
        return Reach.POSSIBLE

    def force(self, choice: FileChoice, path: str, is_guess: bool = False) -> bool:
        """Add what --send names, a path or a pattern; return whether it exists.

        A program's guess, unlike the user's word, releases no withheld file.
        Raises Outside.
        """
        locations = [self.tree.locate(path)]
        if not self._may_exist(locations[0]):
            matches = map(self.tree.locate, self.tree.glob(path))
            locations = list(filter(self._may_exist, matches))
        for location in locations:
            self._maybe_followed.add(location.path)
            if self._privacy and not is_guess:
                self._privacy.allow(self.tree.full(location.path))
            if location.is_directory:
                self._forced.append(join(location.path, ""))
                choice.named[location.path or "."] = None
                self._walk(choice, location, is_limited=False)
            else:
                self._forced_files.add(location.path)
                self._add_file(choice, location)
        return bool(locations)

    def is_forced(self, path: str) -> bool:
        """Return whether --send names a file, or a directory above it."""
        return path in self._forced_files or path.startswith(tuple(self._forced))

    def force_outside(self, path: str) -> None:
        """Note a path or a pattern outside the tree that --send names."""
        self.named_outside.add(path)
        if self._privacy:
            for each in (*self._outside(path, False), *self._outside(path, True)):
                self._privacy.allow(each)

    def _outside(self, name: str, is_pattern: bool) -> list[str]:
        """Return the absolute paths for which a name outside the tree stands."""
        if "\0" in name:
            return []
        start = self.tree.top
        if (name + "/").startswith("~/"):
            start = self._home
            name = "." + name[1:]
        path = os.path.join(glob.escape(start) if is_pattern else start, name)
        return glob.glob(path) if is_pattern else [path]

    def _note_named(
        self, mention: Mention, path: str, real: str, status: os.stat_result
    ) -> None:
        """Release a private file that is a value, and note any other withheld one."""
        assert self._privacy is not None
        reason = self._privacy.reason_despite_name(path, real, status)
        values = map(os.path.normpath, self.values)
        if reason is Reason.PRIVATE and os.path.normpath(mention.path) in values:
            self._privacy.allow_file(path, real)
            self.withheld.pop(real, None)
        elif reason and not mention.is_output:
            self.withheld.setdefault(real, mention.path)

    def _may_exist(self, location: Location) -> bool:
        return location.status is not None or location.path in self.tree.unexamined

    def add(self, choice: FileChoice, mention: Mention) -> None:
        """Add what a mention stands for."""
        try:
            if mention.is_pattern:
                self._add_matches(choice, mention)
            else:
                self._add_mentioned(choice, self.tree.locate(mention.path), mention)
        except Outside:
            full = os.path.join(self.tree.top, os.path.expanduser(mention.path))
            if mention.extent is Extent.WHOLE or not os.path.isdir(full):
                self.named_outside.add(mention.path)
            if self._privacy and _is_spelled_out(mention):
                for path in self._outside(mention.path, mention.is_pattern):
                    with suppress(OSError, ValueError):
                        self._note_named(mention, path, real_path(path), os.stat(path))
            if self._is_missed(mention):
                reason = Reason.WRITTEN_OUTSIDE if mention.is_output else Reason.OUTSIDE
                choice.omit(mention.path, reason)
                if mention.is_output:
                    return
            if len(self.outside) < OUTSIDE_MAX:
                self.outside.update(dict.fromkeys(_written_directory(mention)))

    def _is_missed(self, mention: Mention) -> bool:
        """Return whether a task would probably miss a path outside the tree."""
        path = mention.path
        if mention.extent is not Extent.WHOLE or _SYSTEM.fullmatch(path):
            return False
        if not path.startswith(("/", "~")):
            return not mention.is_pattern
        if mention.is_output or mention.is_code:
            return False
        if mention.is_pattern:
            path = os.path.dirname(re.split(r"[*?\[]", path)[0])
        return not _SYSTEM.fullmatch(path) and os.path.exists(os.path.expanduser(path))

    def _add_matches(self, choice: FileChoice, mention: Mention) -> None:
        paths = self.tree.glob(mention.path, self._shell_options)
        matches = [self.tree.locate(path) for path in paths]
        if mention.extent is Extent.GUESS:
            size = sum(match.size for match in matches)
            if size > DIRECTORY_BYTES_MAX or len(matches) > DIRECTORY_ENTRIES_MAX:
                choice.omit(mention.path, Reason.LARGE_DIRECTORY)
                return
        for match in filter(self._may_exist, matches):
            self._add_mentioned(choice, match, mention)
        parent = re.split(r"[*?\[]", mention.path)[0].rpartition("/")[0]
        with suppress(Outside):
            location = self.tree.locate(parent)
            choice.add([*location.via, location.path] if location.is_directory else ())

    def _add_mentioned(
        self, choice: FileChoice, location: Location, mention: Mention
    ) -> None:
        if self._privacy and location.status and _is_spelled_out(mention):
            self._note_links(location)
            names = self.tree.names_of(location.path)
            self._note_named(mention, *names, location.status)
        self._add_location(choice, location, mention)

    def _add_location(
        self, choice: FileChoice, location: Location, mention: Mention
    ) -> None:
        if not self._may_exist(location):
            choice.add(location.via)
            return
        may_stop = location.is_directory or self._tests_for_links
        is_link = location.path in self.tree.followed
        if is_link and may_stop and not mention.path.endswith(("/", "/.")):
            self._maybe_followed.add(location.path)
        else:
            self._named.add(location.path)
        if not location.is_directory:
            self._add_file(choice, location)
        elif mention.extent is Extent.WHOLE and not mention.is_output:
            self._add_directory(choice, location)
        else:
            choice.add([*location.via, location.path])
        is_source = mention.is_code_if_source and known_programs.looks_like_code(
            mention.path
        )
        choice.runs_code |= mention.is_code or (is_source and location.is_file)

    def _add_file(self, choice: FileChoice, location: Location) -> None:
        if self._add_entry(choice, location):
            choice.named[location.path] = None

    def _add_entry(self, choice: FileChoice, location: Location) -> bool:
        """Add anything but a directory, if it can be sent; return whether it can."""
        choice.add([*location.via, location.path.rpartition("/")[0]])
        if location.status is None:
            if self._may_exist(location):
                choice.omit(location.path, Reason.UNEXAMINED)
            return False
        if not location.is_file and not stat.S_ISLNK(location.status.st_mode):
            choice.omit(location.path, Reason.SPECIAL)
        elif location.is_file and not os.access(self.tree.full(location.path), os.R_OK):
            choice.omit(location.path, Reason.UNREADABLE)
        else:
            reason = self._reason_to_withhold(location)
            if reason is None:
                choice.add([location.path])
                return True
            choice.omit(location.path, reason)
        return False

    def _reason_to_withhold(self, location: Location) -> Reason | None:
        if not (self._privacy and location.status and location.is_file):
            return None
        self._note_links(location)
        names = self.tree.names_of(location.path)
        return self._privacy.reason_to_withhold(*names, location.status)

    def _note_links(self, location: Location) -> None:
        if self._privacy and (location.via or location.path in self.tree.followed):
            steps = map(self.tree.full, [*location.via, location.path])
            self._privacy.credentials.note_links(steps)

    def _add_directory(self, choice: FileChoice, location: Location) -> None:
        path = location.path
        choice.add([*location.via, path])
        if join(path, "").startswith(tuple(self._forced)):
            return
        if not self._sends_folders:
            self.unsent_folders.add(path or ".")
            return
        contents = self._walked[path] = self._walked.get(path) or self._contents(
            location
        )
        choice.paths.update(contents.paths)
        choice.named.update(contents.named)
        choice.omitted.update(contents.omitted)

    def _contents(self, directory: Location) -> FileChoice:
        contents = FileChoice()
        if not directory.path and self.tree.is_home:
            contents.omit("", Reason.HOME)
            return contents
        try:
            self._walk(contents, directory, is_limited=True)
        except _TooLarge:
            contents = FileChoice()
            contents.omit(directory.path, Reason.LARGE_DIRECTORY)
        else:
            contents.named[directory.path or "."] = None
        return contents

    def _walk(self, choice: FileChoice, start: Location, is_limited: bool) -> None:
        """Add a directory with all that is in it, and what its links point to."""
        pending = deque([start])
        seen = set()
        size = 0
        files = []
        while pending:
            location = pending.popleft()
            choice.add(location.via)
            self._note_links(location)
            if location.path in seen:
                continue
            seen.add(location.path)
            size += location.size
            if not location.is_directory:
                files.append(location)
                continue
            choice.add([location.path])
            listing = choice.list_directory(self.tree, location.path)
            names = list(
                islice(listing, DIRECTORY_ENTRIES_MAX + 1 if is_limited else None)
            )
            is_many = len(seen) + len(pending) + len(names) > DIRECTORY_ENTRIES_MAX + 1
            if is_limited and (is_many or size > DIRECTORY_BYTES_MAX):
                raise _TooLarge
            pending += self._children(choice, location.path, names)
        if is_limited and size > DIRECTORY_BYTES_MAX:
            raise _TooLarge
        for location in files:  # Only now are all links known that lead to them.
            self._add_entry(choice, location)

    def _children(
        self, choice: FileChoice, directory: str, names: Iterable[str]
    ) -> list[Location]:
        children = []
        for name in names:
            path = join(directory, name)
            try:
                child = self.tree.locate("./" + path)
            except Outside:
                choice.omit(path, Reason.OUTSIDE)
                continue
            if child.is_directory and self.tree.leads_back(child.path):
                choice.omit(path, Reason.OUTSIDE)
            else:
                children.append(child)
        return children

    def add_listed(self, choice: FileChoice, lists: Iterable[str]) -> None:
        """Add the files whose names are written in other files."""
        for path in lists:
            with suppress(OSError), open(self.tree.full(path), "rb") as file:
                data = file.read(LIST_BYTES_MAX + 1)
                if len(data) <= LIST_BYTES_MAX and not _BINARY.search(data):
                    self.add_names(choice, os.fsdecode(data), os.path.dirname(path))

    def add_names(self, choice: FileChoice, listing: str, directory: str = "") -> None:
        """Add the files that a text names, seen from the top or from `directory`."""
        for line in dict.fromkeys(re.split(r"[\r\n\0]+", listing)):
            # The second form is that of a checksum file.
            for name in {line, line.partition(" ")[2][1:], *fragments(line)}:
                is_whole = name == line and bool(name.strip("./"))
                extent = Extent.WHOLE if is_whole else Extent.GUESS
                if not name:
                    continue
                for path in {name, join(directory, name)}:
                    self._add_from_list(choice, Mention(path, extent))

    def _add_from_list(self, choice: FileChoice, mention: Mention) -> None:
        try:
            location = self.tree.locate(mention.path)
        except Outside:
            if os.path.lexists(os.path.join(self.tree.top, mention.path)):
                self.listed_outside[mention] = None
            return
        if mention.path.startswith("/"):  # In a copy, it would lead out.
            self.listed_outside[Mention(self.tree.top)] = None
        if self._may_exist(location):
            self._add_location(choice, location, mention)

    def add_small_files(self, choice: FileChoice, skipped: Collection[str]) -> None:
        """Add the small files of the tree, nearest the top first."""
        if not (self.tree.is_home and "" in self._forced):
            add_small_files(self.tree, choice, skipped, self._privacy)


def _is_spelled_out(mention: Mention) -> bool:
    """Return whether the line itself says which files; ~/.ssh/$name does not."""
    return not (mention.is_pattern and mention.extent is Extent.GUESS)


def _written_directory(mention: Mention) -> list[str]:
    """Return the directory in which a path outside the tree may be written, if any.

    Which arguments a program writes is not known, so all count that could be written.
    """
    path = re.split(r"[*?\[]", mention.path)[0] if mention.is_pattern else mention.path
    if mention.is_code or mention.extent is Extent.ENTRY or _DEVICE.match(path):
        return []
    real = os.path.expanduser(path)
    directory = path.rstrip("/") if os.path.isdir(real) else os.path.dirname(path)
    if mention.is_output:
        return [directory or "/"]
    if _INSTALLED.fullmatch(directory) or not path.startswith(("/", "~")):
        return []
    while real.strip("/") and not os.path.lexists(real):  # It may be made first.
        real = os.path.dirname(real)
    return [directory] if real.strip("/") and os.access(real, os.W_OK) else []
