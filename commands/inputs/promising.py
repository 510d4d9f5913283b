"""Writing the inputs of a map's receipts as its files are stored. May block.

Each row's receipt is *promised* before its task is added; node/receipts/recording.py
completes it. Every version is from no later than the task's reading, so a change in
between makes the value run again. If the store cannot be written, the tasks run all the
same, and their receipts prove nothing.
"""

from __future__ import annotations

import glob
import re
from contextlib import suppress
from typing import Iterable, Mapping, Sequence

from commands.bash.known_programs import looks_like_code
from commands.bash.mentions import Extent, Mention
from commands.inputs import own_logs
from commands.inputs.file_plan import FilePlan
from commands.inputs.input_request import InputRequest, ReceiptTerms
from commands.inputs.spelled_paths import (
    Speller,
    in_variables,
    own_program,
    without_outputs,
)
from commands.port.remote_work import WorkSite
from commands.software.survey import Shell, Survey
from leoronic.shared.file_status import TICK_NS
from leoronic.shared.tree import Tree
from node.contents.manifest import DIGEST
from node.receipts.disk_looks import DiskLooks, has_hash, is_outside
from node.receipts.own_inputs import is_found
from node.receipts.receipt import (
    FOLDER,
    UNKNOWN,
    Basis,
    FileVersion,
    SearchListing,
    TaskReceipt,
    Versions,
    short_name,
)
from node.receipts.receipt_store import Stored, line_of, store_at
from node.software.job_setting import OF_ONE_MACHINE
from node.store.home_variables import HomeVariables
from records.compat import NamedTuple

# Entries of folders, for one call, besides those that are sent. Each call of a growing
# library stores them anew, so the times of the rest must do.
WALKED_MAX = 2000


class _Spelled(NamedTuple):
    """The fields that a receipt and a basis have in common."""

    files: Versions
    searches: list[str]
    outputs: list[str]


def variables_read(
    site: WorkSite, request: InputRequest, names: Iterable[str]
) -> dict[str, str]:
    """Return a hash of each variable that the line reads, and of some others."""
    shell = Shell(*request.shell or ())
    values = dict(shell.sent)
    staying = HomeVariables(site.state).read(shell.staying) if shell.staying else None
    if staying is not None:
        values.update((name, staying.values[name]) for name in staying.secrets)
        words = set(re.findall(r"\w+", " ".join(request.commands[:1])))
        names = *names, *words.intersection(staying.secrets)
    return {
        name: short_name(values.get(name))
        for name in (*shell.referred, *names)
        if name not in request.variables and not OF_ONE_MACHINE.fullmatch(name)
    }


class Promiser:
    """Promises the receipts of one request, whose files are read after `added_ns`.

    If that `is_past`, a file that has changed since has no known version.
    """

    def __init__(
        self,
        site: WorkSite,
        tree: Tree,
        request: InputRequest,
        added_ns: int,
        is_past: bool = False,
    ) -> None:
        self._site = site
        self._request = request
        self._terms = ReceiptTerms(*request.receipts or ())
        self._store = store_at(site.receipts)
        self._disk = DiskLooks(tree.top, self._store)
        self._line = line_of(tree.top, self._terms.line)
        self._added_ns = added_ns
        self._is_past = is_past
        self._environ = request.environ(site)
        self._speller = Speller(tree, self._environ)
        self._proofs: Mapping[str, str] = {}  # the digests of stored files, by path
        self._searched: set[str] = set()
        self._room = WALKED_MAX
        self._command = self._terms.command
        self._promised = 0  # rows

    def promise(
        self,
        plan: FilePlan,
        survey: Survey | None,
        proofs: Mapping[str, str],
        parts: int,
    ) -> None:
        """Write the receipts for the rows that have the first `parts` of a portion."""
        self._proofs = proofs
        own = list(plan.parts)
        start = max(self._promised - plan.portion.start, 0)
        with suppress(OSError):
            basis = None if self._promised else self._make_basis(plan, survey)
            receipts = []
            for place, index in enumerate(plan.indexes[start:], start):
                if index >= parts:
                    break
                row = self._request.chosen_rows[plan.portion.start + place]
                receipts.append(
                    self._receipt(row, plan.mentions[place], own[index].paths)
                )
            self._promised = plan.portion.start + start + len(receipts)
            with self._store.together():
                if basis is not None:
                    self._store.put_basis(self._line, self._terms.basis, basis)
                self._store.put(self._line, receipts)

    def _is_shared(self, path: str, values: Sequence[str]) -> bool:
        """For a request with a command for each row: is a word in all of them?"""
        return not self._request.is_map and path in self._command and path not in values

    def _receipt(
        self, row: int, mentions: Sequence[Mention], sent: Sequence[str]
    ) -> Stored:
        values = self._request.rows[row]
        mentions = [each for each in mentions if not self._is_shared(each.path, values)]
        sent = [path for path in sent if not self._is_shared(path, values)]
        key = self._terms.key_of(row, values)
        files, searches, outputs = self._spell(mentions, sent)
        for path in (*files, *outputs) if self._is_past else ():
            # Nothing lists a result that was written there directly, and may be gone.
            if is_outside(path) and self._disk.look(path) is None:
                if self._disk.changed_ns(path) > self._terms.ended_ns:
                    files[path] = UNKNOWN
        # A task's record, from which a retry is made, has its columns as one text.
        earlier = self._store.of_row(self._line, key) if self._terms.earlier else ()
        values = (
            earlier[-1].receipt.values
            if earlier
            else self._speller.spell_values(values)
        )
        return Stored(
            key, self._terms.basis, TaskReceipt(values, files, searches, outputs)
        )

    def _make_basis(self, plan: FilePlan, survey: Survey | None) -> Basis:
        request, terms, environ = self._request, self._terms, self._environ
        earlier = self._store.basis(terms.earlier) if terms.earlier else None
        self._command = earlier.command if earlier else terms.command
        code = plan.code()
        builds = survey.submitter.builds if survey else ()
        secrets = survey.secrets if survey else ()
        programs = {name: own_program(name, environ) for name, _ in builds}
        mentions = [*plan.shared_mentions, *map(Mention, request.sends), *plan.listed]
        values = request.rows[request.chosen_rows[0]]
        mentions += (m for m in plan.mentions[0] if self._is_shared(m.path, values))
        texts = [without_outputs(*each) for each in code.texts.items()]
        read = [name for name in code.variables if any(name in text for text in texts)]
        mentions += in_variables(read, environ)
        certain = [
            m for m in mentions if not (m.is_pattern and m.extent is Extent.GUESS)
        ]
        files, searches, outputs = self._spell(certain, plan.named_by_all)
        own = self._spell(map(Mention, filter(None, programs.values())), ()).files
        own.update(
            (path, files.pop(path))
            for path in [*files]
            if files[path] and (path in code.texts or looks_like_code(path))
        )
        outside = [*own, *files, *map(self._speller.spell, plan.mentions[0])]
        outside = [path for path in outside if path.startswith(("/", "../"))]
        guessed = self._speller.in_code(code.texts, outside)
        searches += self._spell((m for m in guessed if m.is_pattern), ()).searches
        listed = self._speller.listed_by(code.texts)
        more = self._spell({*guessed, *listed, *mentions}.difference(certain), ())
        return Basis(
            command=self._command,
            directory=self._disk.top,
            added_ns=self._added_ns,
            meaning=terms.meaning,
            is_list=earlier.is_list if earlier else terms.is_list,
            is_step=request.has_after,
            runs_code=code.is_run or bool(own),
            checked_ns=terms.checked_ns,
            variables=variables_read(self._site, request, [*code.variables, *secrets]),
            programs=programs,
            logs=[*terms.logs, *own_logs.logs_of(request.shell_pid)],
            outputs=outputs,
            searches=searches,
            guesses=[each for each in more.searches if each not in searches],
            files={**more.files, **files},
            code=own,
            nearby={path: self._version(path) for path in plan.nearby},
        )

    def _spell(self, mentions: Iterable[Mention], sent: Iterable[str]) -> _Spelled:
        files, searches, outputs = spelled = _Spelled({}, [], [])
        for mention in mentions:
            path = self._speller.spell(mention)
            if not path:
                continue
            if mention.is_output:
                outputs += [] if mention.is_pattern else [path]
            elif mention.is_pattern:
                searches.append(path)
            else:
                files[path] = self._version(path)
                if files[path] == FOLDER and mention.extent is Extent.WHOLE:
                    searches.append(glob.escape(path))
        for search in searches:
            self._list(search)
        for path in sent:
            if not (path in files or path in outputs or is_found(path, searches)):
                if path in self._proofs:
                    files[path] = self._version(path)
        return spelled

    def _list(self, search: str) -> None:
        if search in self._searched:
            return
        self._searched.add(search)
        found: Versions = {}
        is_cut = False
        for path, version in self._disk.search(search):
            self._room -= path not in self._proofs
            is_cut = self._room < 0 and path not in self._proofs
            if is_cut:
                break
            found[path] = self._as_added(path, version)
        if self._is_past:  # What has changed since then counts as new.
            found = {path: v for path, v in found.items() if v != UNKNOWN}
        self._store.put_listing(self._terms.basis, search, SearchListing(found, is_cut))

    def _version(self, path: str) -> FileVersion | None:
        version = self._disk.look(path)
        if version is None and self._is_past:
            return UNKNOWN if path in self._proofs else None
        return version and self._as_added(path, version)

    def _as_added(self, path: str, now: FileVersion) -> FileVersion:
        proof = self._proofs.get(path, "")
        if not now.is_file:
            return now
        version = now._replace(proof=proof) if DIGEST.fullmatch(proof) else now
        if now.changed_ns > self._added_ns - TICK_NS:
            if has_hash(version):  # The file may have changed since it was read.
                return version._replace(changed_ns=0)
            if self._is_past and now.changed_ns > self._added_ns:
                return UNKNOWN
        return version
