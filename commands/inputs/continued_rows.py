"""The remote functions that use a machine's receipts (node/receipts/). They block."""

from __future__ import annotations

import glob
import os
import time
from contextlib import suppress
from typing import Iterable, Iterator, Mapping, Sequence

from commands.bash.mentions import Extent, Mention
from commands.inputs import own_logs
from commands.inputs.choosing import tree_of
from commands.inputs.input_request import InputRequest, ReceiptTerms
from commands.inputs.promising import variables_read
from commands.inputs.row_paths import RowPaths, mentions_of_map, values_as_paths
from commands.inputs.spelled_paths import Speller, own_program
from commands.port.remote_work import Json, WorkSite
from leoronic.shared.tree import real_path
from node.receipts import upkeep
from node.receipts.disk_looks import DiskLooks
from node.receipts.fact_finding import FactFinder, Present
from node.receipts.receipt import FOLDER, Basis, Stage
from node.receipts.receipt_store import line_of, store_at
from node.receipts.recording import Recorder, RunEnding
from node.receipts.skipping import RUNS, RowFacts, RowVerdict, decide
from node.receipts.unseen_writes import WATCHED_MAX
from node.view.places import is_within_any
from records.compat import NamedTuple
from records.noted_disks import parse_disk

_FLAGS = {f"{a:d}{b:d}": (a, b) for a in (False, True) for b in (False, True)}


class RowFinding(NamedTuple):
    """The verdict on one row."""

    verdict: RowVerdict = RowVerdict.UNKNOWN
    paths: Sequence[str] = ()  # that have led to it
    task: str = ""  # the key of the task whose receipt has decided
    is_pending: bool = False  # That task has yet to end, or to be delivered.
    has_large_output: bool = False
    missing: Sequence[str] = ()  # results, whether or not that has mattered
    surplus: Sequence[str] = ()  # the converted values in a group that has others too


_UNKNOWN = RowFinding()


class _Known(NamedTuple):
    """What is kept of a row's receipt until all have been read."""

    facts: RowFacts
    basis: str
    task: str
    is_pending: bool
    searches: Sequence[str]
    sees_nearby: bool
    has_large_output: bool


class _JudgedRows:
    """The rows of a request, and the receipts of their line."""

    def __init__(self, site: WorkSite, request: InputRequest) -> None:
        self._site = site
        self._request = request
        self.terms = terms = ReceiptTerms(*request.receipts or ())
        tree = tree_of(site, request)
        self.disk = DiskLooks(tree.top, store_at(site.receipts))
        self.line = line_of(tree.top, terms.line)
        self._environ = request.environ(site)
        self._speller = Speller(tree, self._environ)
        is_parsed = request.is_map and not request.no_send
        self.shared: Sequence[Mention] = ()
        self._paths: RowPaths | None = None
        if is_parsed:
            mentions, self._paths = mentions_of_map(request)
            self.shared = mentions.paths
        self.keys = [terms.key_of(*each) for each in enumerate(request.rows)]

    def judge(
        self, pending: Mapping[str, str], skips_missing: bool
    ) -> list[RowFinding]:
        """Return a finding for each row. `pending` has bases, by the keys of rows."""
        request = self._request
        upkeep.follow_move(self.disk, self.line)
        values = [value for row in request.rows for value in row]
        logs = own_logs.logs_of(request.shell_pid)
        present = Present(self._is_alike, values, logs, self.terms.sources)
        finder = FactFinder(self.disk, self.line, present)
        known = self._read(finder, pending)
        has_conversions = self.disk.store.has_conversions(self.line)
        findings = []
        for row, key in enumerate(self.keys):
            each = known.pop(key, None)
            finding = _UNKNOWN
            if each is not None:
                facts = finder.with_shared(each.facts, each.basis, *each[4:6])
                is_column = self._is_column(row, facts)
                facts = facts._replace(converted=()) if is_column else facts
                verdict, paths = decide(facts, skips_missing)
                about = each.task, each.is_pending, each.has_large_output, facts.missing
                finding = RowFinding(verdict, paths, *about)
                if is_column:
                    findings.append(finding)
                    continue
            may_be_mixed = (
                finding.verdict is RowVerdict.STUCK and len(request.rows[row]) > 1
            )
            if has_conversions and (finding.verdict in RUNS or may_be_mixed):
                finding = self._by_files(finder, row) or finding
            findings.append(finding)
        return findings

    def _read(
        self, finder: FactFinder, pending: Mapping[str, str]
    ) -> dict[str, _Known]:
        """Compare each row's own files with its pending receipt, or its latest."""
        wanted = set(self.keys)
        known: dict[str, _Known] = {}
        store = self.disk.store
        for key, basis, text, summary in store.undecoded(self.line):
            if summary and key not in wanted:
                continue
            is_simple = summary and key not in pending
            found = finder.confirm(summary) if is_simple else None
            if found is not None:
                facts, task, flags = found
                known[key] = _Known(facts, basis, task, False, (), *_FLAGS[flags])
                continue
            _, _, receipt = stored = store.decoded(key, basis, text)
            finder.take_in(stored)
            is_pending = pending.get(key) == basis and receipt.stage < Stage.FAILED
            if key in wanted and (is_pending or receipt.stage is not Stage.PROMISED):
                if not (key in known and known[key].is_pending):
                    known[key] = _Known(
                        finder.own_facts(stored, is_pending),
                        *(basis, receipt.task, is_pending, receipt.searches),
                        *(receipt.sees_nearby or is_pending, receipt.has_large_output),
                    )
        return known

    def _is_alike(self, basis: Basis) -> bool:
        programs = {name: own_program(name, self._environ) for name in basis.programs}
        variables = variables_read(self._site, self._request, basis.variables)
        now = self.terms.meaning, variables, programs
        return now == (basis.meaning, basis.variables, basis.programs)

    def _is_column(self, row: int, facts: RowFacts) -> bool:
        """Return whether a replaced value is a mere output, as for `cp {1} {2}`."""
        if self.terms.is_list or not (facts.converted and facts.own_change):
            return False
        return facts.own_change in self._speller.spell_values(self._request.rows[row])

    def _by_files(self, finder: FactFinder, row: int) -> RowFinding | None:
        """Return a finding if a row's files are results, whichever value made them."""
        values = self._request.rows[row]
        is_list = self.terms.is_list
        spelled = self._speller.spell_values(values)
        found = finder.conversions(self._files(row), spelled, self.keys[row], is_list)
        if not found:
            return None
        spoiled = [path for path, each in found.items() if not each.is_whole]
        verdict, paths = decide(RowFacts(spoiled=spoiled, converted=[*found]), False)
        surplus = [value for value, path in zip(values, spelled) if path in found]
        is_mixed = is_list and not spoiled and len(surplus) < len(values)
        task = found[paths[0]].task
        return RowFinding(verdict, paths, task, surplus=surplus if is_mixed else ())

    def mentions(self, row: int) -> list[Mention]:
        """Return what a row names."""
        values = self._request.rows[row]
        if self._paths is None:
            return values_as_paths(values)
        return self._paths.mentions(row + 1, values)

    def _files(self, row: int) -> Iterator[str]:
        for mention in self.mentions(row):
            path = self._speller.spell(mention)
            if path and (mention.is_pattern or self.disk.look(path) == FOLDER):
                if mention.extent is Extent.WHOLE:
                    search = path if mention.is_pattern else glob.escape(path)
                    yield from self.disk.versions([search], WATCHED_MAX)
            elif path:
                yield path


def judge_rows(site: WorkSite, fields: Json) -> Json:
    """A remote function: return the time, the damaged stores, and a finding by row."""
    request, pending, skips_missing = fields
    checked_ns = time.time_ns()
    rows = _JudgedRows(site, InputRequest(*request))
    store = rows.disk.store
    damaged = store.damaged()
    try:
        findings = rows.judge(pending, skips_missing)
    except OSError:
        if store.damaged() == damaged:
            raise
        findings = rows.judge(pending, skips_missing)
    answers = [(each.verdict.value, *each[1:]) for each in findings]
    return checked_ns, store.damaged(), answers


def leads_to_disk(site: WorkSite, fields: Json) -> Json:
    """A remote function: return whether a map still uses a disk of its earlier tasks.

    Yesterday's memory card had only earlier values, with any results beside them.
    """
    request = InputRequest(*fields[0])
    noted = parse_disk(fields[1])
    rows = _JudgedRows(site, request)
    disk = rows.disk

    def on_disk(paths: Iterable[str]) -> list[str]:
        words = (os.path.expanduser(path) for path in paths if "\0" not in path)
        return list(filter(noted.has, map(disk.real, words)))

    mentions = (m for row in range(len(request.rows)) for m in rows.mentions(row))
    if on_disk([".", *(each.path for each in (*rows.shared, *mentions))]):
        return True
    bases = set()
    for _, name, receipt in disk.store.of_line(rows.line):
        folders = list(map(os.path.dirname, on_disk(receipt.values)))
        if not all(is_within_any(p, folders) for p in on_disk(receipt.results)):
            return True
        bases.add(name)
    found = filter(None, map(disk.store.basis, bases))
    return any(on_disk([*basis.files, *basis.code, *basis.searches]) for basis in found)


def record_ends(site: WorkSite, fields: Json) -> Json:
    """A remote function: complete the receipts of tasks that delivered nothing."""
    directory, endings = fields
    disk = DiskLooks(real_path(directory), store_at(site.receipts))
    empty = []  # They need no further look at a disk, and so can share a transaction.
    for ending in endings:
        recorder = Recorder(disk, site.contents, RunEnding(*ending))
        if recorder.is_promised:
            recorder.classify({})
            if recorder.results:
                recorder.finish()
                disk.store.sync()
            else:
                empty.append(recorder)
    with suppress(OSError), disk.store.together():  # Their tasks would run again.
        for recorder in empty:
            recorder.finish()


def remove_receipts(site: WorkSite, keeps_unfinished: Json) -> Json:
    """A remote function: remove the receipts whose files are gone, and count them."""
    return upkeep.remove_stale(store_at(site.receipts), keeps_unfinished)
