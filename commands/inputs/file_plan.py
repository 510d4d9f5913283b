"""Which files each task of a call gets. Blocks on the disk, so it runs in a thread.

A map's command is analysed once: what it names without placeholders is shared by all
tasks, and only the rest is looked up for each row.
"""

from __future__ import annotations

import glob
import os
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from typing import Iterable, Iterator, Mapping, Sequence

from commands.bash import compilers, syntax
from commands.bash.known_programs import looks_like_code
from commands.bash.mentions import Extent, Mention, Mentions, find_mentions
from commands.inputs.copy_plan import CallFiles, Copying, CopyPlan, plan_copies
from commands.inputs.input_request import GUESSED, UNLISTED, InputPart, InputRequest
from commands.inputs.outside_paths import OutsidePaths
from commands.inputs.row_paths import RowPaths, mentions_of_map, values_as_paths
from commands.inputs.selection import Selector
from commands.inputs.spelled_paths import in_variables
from commands.port.errors import UsageError, invalid_argument
from commands.port.remote_work import WorkSite
from commands.port.wording import quoted
from commands.software import code_variables
from commands.software.survey import Shell
from leoronic.shared.file_choice import FileChoice, Reason
from leoronic.shared.privacy import (
    Consent,
    PrivacyFilter,
    credentials_around,
    is_private_umask,
)
from leoronic.shared.tree import Outside, Tree, view_root
from node.view.caller.indexing import Claims, expanded, signing_key
from node.view.places import cache_around
from node.workspace.snapshot import Snapshot

# A task with --after lists at most this many names to look for among the results of
# earlier tasks. If it has more, it takes all those results.
NAMED_MAX = 500
INDEX_FROM_ROWS = 200  # from here on, one listing is cheaper than a lookup for each row
_NOTHING = InputPart((), (), (), ())


class FilePlan:
    """The choice of files for a request: the shared ones, and those of one portion."""

    def __init__(
        self,
        request: InputRequest,
        tree: Tree,
        has_views: bool = False,
        is_lean: bool = False,
    ) -> None:
        self.is_lean = is_lean  # Neither neighbours nor whole folders are sent.
        self._request = request
        self._tree = tree
        self._has_views = has_views
        shell = Shell(*request.shell or ())
        home = self._home = shell.variables.get("HOME") or os.path.expanduser("~")
        consent = Consent(ignores_modes=is_private_umask(request.umask))
        self.privacy = PrivacyFilter(credentials_around(tree.top, home), consent)
        is_guarded = request.shell is not None and not request.no_send
        privacy = self.privacy if is_guarded else None
        self._selector = Selector(tree, request.commands, privacy, home, not is_lean)
        self._outside = OutsidePaths(tree, home, request.commands)
        self.shared_mentions: Sequence[Mention] = ()  # of a map's line
        self.mentions: list[Sequence[Mention]] = []  # for each row, its own
        self._row_paths: RowPaths | None = None  # of a map
        self._reads_lists = False  # by a map's line
        self._snapshot: Snapshot | None = None
        self._code: code_variables.Code | None = None
        self._rows = request.chosen_rows
        self.portion = range(0)  # of those
        self.small_files: set[str] = set()
        self.nearby: set[str] = set()  # those of them that are files
        self._folders_nearby: set[str] = set()  # A view shows them without a copy.
        self._has_small_files = False
        self._was_large = False  # in an earlier portion
        self._earlier_bytes = 0  # of the own files in earlier portions
        self._computes_names = False
        self._shared = FileChoice()
        self._shared_wanted: list[str] | None = []
        self.parts: dict[InputPart, int] = {}  # each distinct part, with its index
        self.indexes: list[int] = []  # for each row, the index of its part
        self.read_by_others: dict[str, str] = {}  # as Code.variables, for awk's scripts
        self._sent_caches: list[str] = []  # folders outside the tree, without links
        guessed = request.variables.get(GUESSED, "")
        given = len(request.sends) - (int(guessed) if guessed.isdecimal() else 0)
        for number, path in enumerate(request.sends):
            self._send(path, is_guess=number >= given)
        if request.no_send:
            self._shared_wanted = None
        elif request.is_map and len(request.commands) == 1:
            self._choose_shared()
        self.named_by_all = list(self._shared.paths)  # without the small files
        self._shared_outside = set(self._selector.named_outside)

    def choose(self, portion: range) -> None:
        """Choose the files of some rows, in place of those of the previous ones."""
        self.portion = portion
        self.parts = {}
        self.indexes = []
        self.mentions = []
        self.privacy.remember_folders()
        self._selector.begin_portion(self._shared_outside)
        self._outside.is_reading_line = True
        if self._request.no_send:
            self.parts[InputPart((), (), (), None)] = 0
            self.indexes = [0] * len(portion)
            self.mentions = [()] * len(portion)
        else:
            self._choose_own()
        self._shared.runs_code |= self.is_lean
        if self._shared.runs_code and not (self.is_lean or self._has_small_files):
            self._has_small_files = True
            named = set(self._shared.paths).union(*(part.paths for part in self.parts))
            self._selector.add_small_files(self._shared, self._value_paths())
            self.small_files = self._shared.paths.keys() - named
            full = self._tree.full
            self.nearby = {p for p in self.small_files if os.path.isfile(full(p))}
            others = self.small_files - self.nearby
            self._folders_nearby = {p for p in others if not os.path.islink(full(p))}

    @property
    def unnamed(self) -> set[str]:
        """The stored files that leave only for a run that reads them, or for a copy.

        Those in another task's view end with that task, so they are all sent.
        """
        is_guarded = self._request.shell and not view_root(self._tree.top)
        return self.nearby if is_guarded else set()

    @property
    def share(self) -> float:
        """The part of all rows that the portion has."""
        return len(self.portion) / len(self._rows) if self.portion else 1.0

    @property
    def listed(self) -> Iterable[Mention]:
        """The paths outside the tree that the lists of files name."""
        return self._selector.listed_outside

    def shared_part(self) -> InputPart:
        """Return what every task gets."""
        return _part_of(self._shared, self._shared_wanted)

    @property
    def outside(self) -> list[str]:
        """The directories outside the tree that the command may write to."""
        return list(self._selector.outside)

    def claims(self, sent: set[str], too_large: set[str]) -> Claims:
        """Return what the directory's index must know about this choice of files.

        `too_large` are the named directories that were left out for their size.
        """
        withheld = self.withheld()
        return Claims(
            outside=self._selector.named_outside,
            share=self.share,
            sent=sent
            - (self.unnamed - self._tree.followed),  # A view follows those too.
            unignored=too_large | self._selector.unsent_folders,
            unlisted=self._request.variables.get(UNLISTED, ""),
            consent=self.privacy.consent,
            withheld=withheld,
            chosen=(sent - self._folders_nearby) | withheld,
        )

    def named_paths(self) -> Iterator[str]:
        """Yield the absolute paths that the line or the values of the portion name."""
        for part in (self.shared_part(), *self.parts):
            yield from map(self._tree.full, part.named)
        yield from self._sent_caches
        yield from expanded(self._selector.named_outside, self._tree.top, self._home)

    @property
    def named_secret(self) -> str:
        """The line's word for a file that stays on this machine, or ''."""
        return next(iter(self._selector.withheld.values()), "")

    def withheld(self) -> set[str]:
        """Return the files that some task would have been sent, but for the filter."""
        omitted = (
            o for part in (self.shared_part(), *self.parts) for o in part.omitted
        )
        return {
            path
            for path, reason, is_named in omitted
            if reason is Reason.CREDENTIAL or (reason is Reason.PRIVATE and is_named)
        }

    def outside_paths(
        self, code: code_variables.Code, environ: Mapping[str, str]
    ) -> OutsidePaths:
        """Return the outside paths that the call, its lists and its code contain."""
        for path in self._request.sends:
            self._outside.add_mention(Mention(path))
        self._outside.is_reading_line = False
        for mention in self._selector.listed_outside:
            self._outside.add_mention(mention, is_listed=True)
        for path, text in code.texts.items():
            self._outside.add_code(path, text)
        for mention in in_variables(code.variables, environ):
            self._outside.add_mention(mention)
        return self._outside

    def may_use_unsent(self, has_other_code: bool) -> bool:
        """Return whether a task may use files of the directory that it is not sent."""
        shared = self.shared_part()
        for part in (shared, *self.parts):
            reasons = (each.reason for each in part.omitted if each.is_named)
            if any(each.can_be_sent and not each.is_withheld for each in reasons):
                return True
        has_all = "." in shared.named or all("." in part.named for part in self.parts)
        runs_code = self._shared.runs_code or has_other_code
        return (runs_code or self._computes_names) and not has_all

    def copies(self, site: WorkSite, sizes: Mapping[str, int]) -> CopyPlan:
        """Decide which of the chosen files, with these sizes, are copied."""
        request = self._request
        top = self._tree.top
        shared = set(self._shared.paths)
        common: set[str] = set()
        if len(self.portion) > 1:
            first, *others = (part.paths for part in self.parts)
            common = shared.union(set(first).intersection(*others))
        own_bytes = sum(size for path, size in sizes.items() if path not in shared)
        later_rows = len(self._rows) - self.portion.stop
        later_bytes = own_bytes * later_rows // max(len(self.portion), 1)
        files = CallFiles(
            top=top,
            sizes=sizes,
            shared=shared,
            common=common,
            nearby=self.small_files,
            is_forced=self._selector.is_forced,
            share=self.share,
            other_bytes=self._earlier_bytes + later_bytes,
            was_large=self._was_large,
            stored=self._snapshot.shared if self._snapshot else (),
        )
        self._earlier_bytes += own_bytes
        # The files in another task's view end with that task.
        copying = Copying.ALWAYS if view_root(top) else Copying(request.copying)
        copies = plan_copies(site.contents, files, copying)
        self._was_large = copies.is_large
        return copies

    def snapshot(
        self, site: WorkSite, lists: Sequence[Sequence[str]]
    ) -> tuple[Snapshot, CopyPlan]:
        """Return a Snapshot for these lists of paths, and which files it will copy."""
        tree = self._tree
        runs_code = self._shared.runs_code
        reach = partial(self._selector.reach, runs_code=runs_code)
        snapshot = Snapshot(
            site.contents, tree.top, tree.followed, self.small_files, reach
        )
        snapshot.unnamed = self.unnamed and self.unnamed | self._folders_nearby
        snapshot.is_step = self._request.has_after
        if self.unnamed:
            snapshot.key = signing_key(site.state)
            snapshot.chain_began_ns = self._request.chain_began_ns
        if self._snapshot is not None:
            snapshot.reuse_shared(self._snapshot, lists[0])
        self._snapshot = snapshot
        copies = self.copies(site, snapshot.sizes(lists))
        if copies.in_place:
            from node.workspace.inputs_in_place import InputsInPlace

            paths = set(copies.in_place)
            has_after = self._request.has_after
            snapshot.in_place = InputsInPlace(
                site.contents, site.lasting_id, paths, has_after
            )
        return snapshot, copies

    def code(self) -> code_variables.Code:
        """Search the code among the chosen files for variables, paths and commands."""
        if not self._shared.runs_code:
            return code_variables.Code()
        self._code = self._code or self._search_code()
        return self._code

    def _search_code(self) -> code_variables.Code:
        own = (path for part in self.parts for path in part.named)
        paths = chain(self._shared.named, own, sorted(self.withheld()))
        named = islice(paths, code_variables.FILES_MAX)
        command = self._request.commands[0]
        nearby = sorted(self.small_files)
        first = islice(self.parts, 1)  # A named folder may have code too.
        others = set(self._shared.paths).union(*(part.paths for part in first))
        nearby += sorted(filter(looks_like_code, others - self.small_files))
        if all(map(compilers.programs_if_compiling, self._request.commands)):
            return code_variables.includes(self._tree, named, nearby)
        return code_variables.search(self._tree, command, named, nearby)

    def _send(self, path: str, is_guess: bool) -> None:
        try:
            if not self._selector.force(self._shared, path or "/", is_guess):
                raise UsageError(
                    f"cannot --send {quoted(path)}: No such file or directory"
                )
        except Outside:
            full = os.path.join(self._tree.top, os.path.expanduser(path))
            real = os.path.realpath(full)
            cache = "" if is_guess else cache_around(real, os.path.realpath(self._home))
            if self._has_views and cache and os.path.isdir(real):
                # Unlike the line's paths, this does not ask for what is written there.
                self._sent_caches.append(real)
                return self.privacy.allow(full)
            if self._has_views and (os.path.exists(full) or glob.glob(full)):
                return self._selector.force_outside(path)
            remedy = "Name something in this directory, or link to it from here"
            if self._has_views:
                remedy = "There is no such file or directory"
            raise invalid_argument("--send", path, remedy) from None
        for omission in self._shared.omitted:
            if (
                omission.path == os.path.normpath(path)
                and not omission.reason.is_withheld
            ):
                raise UsageError(
                    f"cannot --send {quoted(path)}: {omission.reason.value}"
                )
        if self._shared_wanted is not None:
            self._shared_wanted += self._wanted([Mention(path)]) or ()

    def _choose_own(self) -> None:
        if len(self.portion) >= INDEX_FROM_ROWS and self.share == 1:
            self._tree.index()
        for row, mentions in self._mentions_by_row():
            self._selector.values = row
            self.mentions.append(mentions.paths)
            part = self._part_for(mentions)
            self.indexes.append(self.parts.setdefault(part, len(self.parts)))

    def _part_for(self, mentions: Mentions) -> InputPart:
        self._note(mentions)
        paths = [
            mention
            for mention in mentions.paths
            if mention.is_pattern or not self._tree.cannot_exist(mention.path)
        ]
        wanted = None if mentions.reads_lists else self._wanted(mentions.paths)
        if not (paths or mentions.runs_code or mentions.reads_lists or wanted != []):
            return _NOTHING
        choice = FileChoice()
        self._apply(choice, mentions._replace(paths=paths))
        self._shared.runs_code |= choice.runs_code
        return _part_of(choice, None if choice.runs_code else wanted)

    def _mentions_by_row(self) -> Iterator[tuple[Sequence[str], Mentions]]:
        """Yield each row of the portion, with what it names for itself."""
        request = self._request
        if self._row_paths is not None:
            for index in self._rows[self.portion.start : self.portion.stop]:
                row = request.rows[index]
                paths = self._row_paths.mentions(index + 1, row)
                yield (
                    row,
                    Mentions(paths, runs_code=False, reads_lists=self._reads_lists),
                )
            return
        variables = request.known_variables()
        for command, row in zip(request.commands, request.rows):
            mentions = find_mentions(syntax.parse(command), variables)
            yield row, mentions._replace(paths=[*mentions.paths, *values_as_paths(row)])

    def _choose_shared(self) -> None:
        """Choose what a map's line names for all rows."""
        mentions, self._row_paths = mentions_of_map(self._request)
        self.shared_mentions = mentions.paths
        self._note(mentions)
        self._apply(self._shared, mentions)
        wanted = None if self._shared.runs_code else self._wanted(mentions.paths)
        if wanted is None or self._shared_wanted is None:
            self._shared_wanted = None
        else:
            self._shared_wanted += wanted
        self._reads_lists = mentions.reads_lists

    def _note(self, mentions: Mentions) -> None:
        self._computes_names |= mentions.reads_lists
        for mention in mentions.paths:
            self._outside.add_mention(mention)

    def _apply(self, choice: FileChoice, mentions: Mentions) -> None:
        choice.runs_code |= mentions.runs_code
        for mention in mentions.paths:
            self._selector.add(choice, mention)
        if mentions.reads_lists:
            self._selector.add_listed(choice, list(choice.named))
            self._selector.add_names(choice, self._request.stdin)

    def _value_paths(self) -> set[str]:
        """Return the paths that the values of the map name."""
        paths = set()
        for row in (*self._request.rows, self._request.other_values):
            for value in row:
                with suppress(Outside):
                    paths.add(os.path.normpath(self._tree.relative(value)))
        return paths

    def _wanted(self, mentions: Iterable[Mention]) -> list[str] | None:
        """Return the names to look for among earlier results; None for all results."""
        if not self._request.has_after:
            return []
        names = []
        for mention in mentions:
            try:
                name = os.path.normpath(self._tree.relative(mention.path))
            except Outside:
                continue
            is_everything = name == "." and mention.extent is Extent.WHOLE
            if is_everything or (mention.is_code and "/" in mention.path):
                return None
            if name != "." and not name.startswith(("-", "../")):
                names.append(name)
        return names if len(names) <= NAMED_MAX else None


def _part_of(choice: FileChoice, wanted: Sequence[str] | None) -> InputPart:
    names = None if wanted is None else tuple(dict.fromkeys(wanted))
    paths = tuple(sorted(choice.paths))
    # The line may name a file after the directory that it is in.
    omitted = tuple(
        o
        for o in choice.omitted
        if not (o.reason.is_withheld and o.path in choice.paths)
    )
    return InputPart(paths, tuple(choice.named), omitted, names)
