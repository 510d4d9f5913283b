"""Telling the user which files a call sends, and which it leaves out."""

from __future__ import annotations

from typing import Iterable, Iterator, Mapping, Sequence

from commands.inputs.copy_plan import CopyPlan
from commands.inputs.input_request import UNSENDABLE, ChosenInputs, InputPart
from commands.port.wording import amount, counted, listed, typed_path
from leoronic.shared.file_choice import Omission, Reason
from node.terminal import printable
from records.ways import Way

NAMES_SHOWN = 3
_NEVER_SENT = (Reason.UNREADABLE, Reason.UNEXAMINED, Reason.SPECIAL)
_WAYS = {
    Way.DIRECT: "as a local bash would",
    Way.LOCAL: "with all your programs and files",
    Way.FULL: "which fetches your programs and files",
    Way.DIRECTORY: "with this directory and its own programs",
    Way.PLAIN: "with copies of files and its own programs",
}


def _parts(reply: ChosenInputs) -> list[InputPart]:
    return [reply.shared, *reply.parts]


def omissions(reply: ChosenInputs) -> list[Omission]:
    """Return all that was left out, what the command names first."""
    sent = {path for part in _parts(reply) for path in part.named}
    distinct = dict.fromkeys(o for part in _parts(reply) for o in part.omitted)
    missing = [omission for omission in distinct if omission.path not in sent]
    return sorted(missing, key=lambda omission: not omission.is_named)


def as_seen(
    reply: ChosenInputs, ways: Mapping[str, Way], keeps_withheld: bool = False
) -> ChosenInputs:
    """Return a reply without the omissions that all machines' ways make up for."""
    if not ways or Way.PLAIN in ways.values():
        return reply
    is_whole = all(way.has_callers_programs for way in ways.values())
    withheld = [each for each in Reason if each.is_withheld and keeps_withheld]
    return _only(reply, [*(_NEVER_SENT if is_whole else UNSENDABLE), *withheld])


def _only(reply: ChosenInputs, reasons: Sequence[Reason]) -> ChosenInputs:
    shared, *parts = (part.omitting(reasons) for part in _parts(reply))
    return reply._replace(shared=shared, parts=parts)


class Totals:
    """What the portions of a call send and leave out."""

    def __init__(self) -> None:
        self.copies = CopyPlan()
        self.left_out: dict[Omission, None] = {}
        self._first_names: list[str] = []
        self._name_count = self._small_count = self._size = 0
        self._shared: set[str] = set()  # the names that all portions have

    def add(self, reply: ChosenInputs) -> None:
        """Take in a portion."""
        named = dict.fromkeys(name for part in _parts(reply) for name in part.named)
        names = ["./" if n == "." else n for n in named if n not in self._shared]
        self._first_names = [*self._first_names, *names][:NAMES_SHOWN]
        self._name_count += len(names)
        self._shared.update(reply.shared.named)
        self._small_count = len(reply.small_files)
        self._size += reply.size
        self.left_out.update(dict.fromkeys(omissions(reply)))
        self.copies = CopyPlan(
            in_place_bytes=self.copies.in_place_bytes + reply.copies.in_place_bytes,
            avoidable_bytes=self.copies.avoidable_bytes + reply.copies.avoidable_bytes,
        )

    def summary(
        self, stdin_bytes: int = 0, verb: str = "sends", advises: bool = True
    ) -> str:
        """Return one line about what is sent and left out; '' if there is neither."""
        more = self._name_count - len(self._first_names)
        items = [", ".join(self._first_names)] if self._first_names else []
        items = [f"{items[0]} and {more} more"] if more else items
        if self._small_count:
            items.append(counted(self._small_count, "small file") + " nearby")
        if stdin_bytes:
            items.append("standard input")
        clauses = []
        if items:
            size = amount(self._size + stdin_bytes)
            clauses.append(f"{verb} {', '.join(items)} ({size})")
        if self.left_out:
            left_out = sorted(self.left_out, key=lambda each: not each.is_named)
            clauses.append("left out " + ", ".join(_by_reason(left_out, advises)))
        return "; ".join(clauses)


def summary(
    reply: ChosenInputs, stdin_bytes: int = 0, verb: str = "sends", advises: bool = True
) -> str:
    """Return `Totals.summary` for a call that has one portion."""
    totals = Totals()
    totals.add(reply)
    return totals.summary(stdin_bytes, verb, advises)


def copy_note(copies: CopyPlan) -> str:
    """Return a line about large inputs; '' if there is nothing to say."""
    clauses = []
    if copies.in_place_bytes and copies.is_large:
        size = amount(copies.in_place_bytes)
        clauses.append(f"{size} are read in place; leave them alone until the job ends")
    if copies.avoidable_bytes:
        size = amount(copies.avoidable_bytes)
        clauses.append(
            f"{size} are copied first; to read them in place, add: --no-copy"
        )
    return ". Another ".join(clauses)


def outside_warning(directories: Sequence[str], remedy: str) -> str:
    """Return a line about folders that every machine has for itself, such as /tmp."""
    return (
        f"anything written to {listed(directories, NAMES_SHOWN)} stays on the machine "
        f"that runs the task. Write into this directory, or {remedy}"
    )


def _by_reason(left_out: Sequence[Omission], advises: bool) -> Iterator[str]:
    groups: dict[Reason, list[Omission]] = {}
    for omission in left_out:
        groups.setdefault(omission.reason, []).append(omission)
    for reason, group in groups.items():
        paths = [omission.path for omission in group]
        named = (each.path for each in group[:NAMES_SHOWN] if each.is_named)
        options = "".join(f" --send {typed_path(path)}" for path in named)
        advice = "; add" + options if advises and options and reason.can_be_sent else ""
        yield f"{listed(paths, NAMES_SHOWN)} ({reason.value}{advice})"


def ways_described(ways: Mapping[str, Way], is_plain: bool) -> Iterator[str]:
    """Yield a line for each way in which some machines would run the tasks."""
    for way, text in _WAYS.items():
        names = sorted(name for name in ways if ways[name] is way)
        if names:
            how = way.plainly if is_plain else f"in {way.shown}, {text}"
            yield f"would run on {listed(names, NAMES_SHOWN)} {how}"


def dry_run(reply: ChosenInputs, commands: Iterable[str]) -> Iterator[str]:
    """Yield the command of each row, with the files that go ahead as comments."""
    shared = set(reply.shared.paths)
    yield from _comments(reply.shared.paths, reply.shared.omitted)
    for row, command in enumerate(commands):
        yield command + "\n"
        part = reply.parts[reply.indexes[row]]
        yield from _comments([p for p in part.paths if p not in shared], part.omitted)


def _comments(paths: Iterable[str], left_out: Iterable[Omission]) -> Iterator[str]:
    for path in paths:
        yield f"# sends {printable(path)}\n"
    for path, reason, _ in left_out:
        yield f"# leaves out {printable(path)} ({reason.value})\n"
