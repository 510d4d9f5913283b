"""Conditions: what must hold before a task may start. Pure (D6).

A condition is a verb and, after one blank, its argument. Its text is parsed where it
enters a node, from a user, a record or a frame, and only by this module:

    "queue:is_first; tag  gpu"  --parse-->  ["queue:is_first", "worker:tag gpu"]

Other modules ask a `Condition` for its `kind` and its `argument`, and make one with
`ConditionKind.TAG.of("gpu")`. `holds` decides the `worker:` conditions, and backlog.py
the `queue:` ones.

`Condition` refuses from a peer what `parse` refuses from a user (D9), except that it
does not compile regular expressions: versions of Python disagree about which are valid.
"""

from __future__ import annotations

import re
from enum import Enum
from typing import Callable, Iterable, Mapping

from records.checks import sequence
from records.compat import Protocol

BLANKS = " \t\r\n"  # trimmed from list items; other white space may be part of a name
SHOWN_CHARS = 200  # of an invalid condition, in a message
CLAIRVOYANT = "clairvoyant"  # the tag of a comrade that has ghosts


class Disk(Protocol):
    """Answers the conditions in ON_DISK for one node."""

    def has_file(self, __path: str) -> bool: ...

    def has_command(self, __name: str) -> bool: ...

    def may_place(self, __digest_and_name: str) -> bool: ...


class _UnknownDisk:
    """Another node's disk, on which no condition is known to hold."""

    def has_file(self, name: str) -> bool:
        return False

    has_command = may_place = has_file


NO_DISK = _UnknownDisk()


class WrongCondition(ValueError):
    """A text that is not a condition; str() is the message for the user."""

    def __init__(self, text: str, remedy: str, why: str = "") -> None:
        text = text if len(text) <= SHOWN_CHARS else text[:SHOWN_CHARS] + ".."
        shown = text if text.isprintable() else ascii(text)
        super().__init__(f"CONDITIONS can't have {shown}{why}. Write {remedy}")


def split_list(text: str) -> list[str]:
    """Split at ';', where '\\;' is a literal one; trim blanks, drop empty pieces.

    Other backslashes are kept, so that regular expressions need no extra escaping.
    """
    pieces = (piece.replace("\\;", ";") for piece in re.split(r"(?<!\\);", text))
    return [piece.strip(BLANKS) for piece in pieces if piece.strip(BLANKS)]


def relative_inside(path: str) -> bool:
    """Return whether a relative path, by its text, stays inside its directory."""
    parts = path.split("/")
    named = any(part not in ("", ".") for part in parts)
    return named and not path.startswith("/") and ".." not in parts and "\0" not in path


def _is_word(text: str) -> bool:
    return text.split() == [text]


def _is_command(text: str) -> bool:
    return bool(text) and "/" not in text and "\0" not in text


def _is_placing(text: str) -> bool:
    return bool(re.match("[0-9a-f]{64} ", text)) and relative_inside(text[65:])


# An argument's name in the help -> its test, and a description for error messages.
ARGUMENTS: Mapping[str, tuple[Callable[[str], bool], str]] = {
    "": (lambda text: not text, ""),
    "REGEX": (bool, "a Python regular expression"),
    "ID": (_is_word, "one id; for more tasks write more conditions, separated by ';'"),
    "TAG": (_is_word, "one tag; for more tags write more conditions, separated by ';'"),
    "PATH": (relative_inside, "a relative path inside the working directory, no '..'"),
    "NAME": (_is_command, "the name of a command, without a folder"),
    "NODE": (_is_word, "a node's name or address, as leoronic_nodes shows it"),
    "DIGEST NAME": (_is_placing, "a sha256 in hex and a relative name"),
}


class ConditionKind(Enum):
    """A verb, the name of its argument (a key of ARGUMENTS), and its line of help.

    Only options produce the kinds that have no help.
    """

    IS_FIRST = "queue:is_first", "", "all older tasks are complete"
    ALL_DONE = (
        "queue:all_with_cmd_done",
        "REGEX",
        "all other tasks whose command matches REGEX are complete",
    )
    ALL_OK = (
        "queue:all_with_cmd_ok",
        "REGEX",
        "all other tasks whose command matches REGEX are complete with exit 0",
    )
    DONE = "queue:done", "ID", "the task or job ID is complete"
    AFTER = "queue:after", "ID", "the task or job ID is complete with exit 0"
    TAG = "worker:tag", "TAG", "the node has the tag TAG"
    HAS_FILE = (
        "worker:has_file",
        "PATH",
        "the node has the file PATH in its working directory",
    )
    HAS_COMMAND = (
        "worker:has_command",
        "NAME",
        "the node has the command NAME on its PATH",
    )
    IS = "worker:is", "NODE", "it is the node with the name or address NODE"
    ON = "worker:on", "NODE", ""  # from --on NODE|TAG
    IS_NOT = "worker:is_not", "NODE", ""  # from a pool, for a node that lacks a module
    MAY_PLACE = "worker:may_place", "DIGEST NAME", ""  # from --keep-names

    def __init__(self, verb: str, takes: str, meaning: str) -> None:
        self.verb = verb
        self.takes = takes
        self.meaning = meaning
        self.is_worker = verb.startswith("worker:")  # Each node decides it for itself.

    def of(self, argument: str = "") -> Condition:
        """Make a condition of this kind. A record checks the argument, not this."""
        text = f"{self.verb} {argument}" if argument else self.verb
        condition = str.__new__(Condition, text)
        condition.kind = self
        return condition


_KINDS = {kind.verb: kind for kind in ConditionKind}
# A user may leave out the prefix of these, as in the first description of Leoronic.
SHORT_VERBS = {
    "is_first": ConditionKind.IS_FIRST,
    "all_with_cmd_done": ConditionKind.ALL_DONE,
    "tag": ConditionKind.TAG,
    "has_file": ConditionKind.HAS_FILE,
}
ON_ONE_TASK = (ConditionKind.DONE, ConditionKind.AFTER)  # unless `is_on_job`
ON_COMMANDS = (ConditionKind.ALL_DONE, ConditionKind.ALL_OK)
ANY_END_WILL_DO = (ConditionKind.DONE, ConditionKind.ALL_DONE)
SELECTING = (ConditionKind.IS, ConditionKind.ON, ConditionKind.TAG)  # by name or tag
ON_DISK = (ConditionKind.HAS_FILE, ConditionKind.HAS_COMMAND, ConditionKind.MAY_PLACE)

# What users may write, and what it means.
HELP = {f"{k.verb} {k.takes}".strip(): k.meaning for k in ConditionKind if k.meaning}


class Condition(str):
    """A parsed condition. It is stored, sent, compared and hashed as its text."""

    __slots__ = ("kind",)  # Each of 100,000 tasks may have a condition of its own.
    kind: ConditionKind

    def __init__(self, text: str) -> None:
        """Parse the text of one condition, or raise WrongCondition."""
        verb, blank, argument = text.partition(" ")
        if verb not in _KINDS:
            raise WrongCondition(text, "one of " + ", ".join(HELP))
        self.kind = _KINDS[verb]
        takes = self.kind.takes
        is_valid, expected = ARGUMENTS[takes]
        if not is_valid(argument) or (blank and not argument):
            remedy = f"{verb} {takes}; {takes} is {expected}" if takes else verb
            raise WrongCondition(text, remedy)

    @property
    def argument(self) -> str:
        """What follows the verb, or ''."""
        return self.partition(" ")[2]

    @property
    def is_on_job(self) -> bool:
        """Whether it waits for a whole job. The argument is then a label."""
        return "/" in self and self.kind in ON_ONE_TASK

    @property
    def placed_name(self) -> str:
        """The NAME of a MAY_PLACE condition."""
        return self.argument.partition(" ")[2]


IS_FIRST = ConditionKind.IS_FIRST.of()


def parse(text: str) -> list[Condition]:
    """Read a user's CONDITIONS; duplicates are dropped, the order is kept.

    Raises WrongCondition for the first invalid one.
    """
    parsed: dict[Condition, None] = {}
    for piece in split_list(text):
        verb, *argument = piece.split(None, 1) or [piece]
        verb = SHORT_VERBS[verb].verb if verb in SHORT_VERBS else verb
        condition = Condition(" ".join([verb, *argument]))
        if condition.kind in ON_COMMANDS:
            try:
                re.compile(condition.argument)
            # re.error is not the only one: deep nesting raises RecursionError, and
            # a{99999999999} raises OverflowError.
            except Exception as why:
                expected = ARGUMENTS["REGEX"][1]
                raise WrongCondition(condition, expected, f": {why}") from why
        parsed[condition] = None
    return list(parsed)


def valid_among(texts: Iterable[str]) -> list[Condition]:
    """Parse the conditions in a peer's frame. An invalid one never holds: omit it."""
    parsed = []
    for text in texts:
        try:
            parsed.append(Condition(text))
        except WrongCondition:
            continue
    return parsed


def holds(condition: Condition, offer: Mapping[str, object], disk: Disk) -> bool:
    """Return whether a `worker:` condition holds on the node with this offer."""
    kind = condition.kind
    argument = condition.argument
    if kind is ConditionKind.HAS_FILE:
        return disk.has_file(argument)
    if kind is ConditionKind.HAS_COMMAND:
        return disk.has_command(argument)
    if kind is ConditionKind.MAY_PLACE:
        return disk.may_place(argument)
    if kind is ConditionKind.IS_NOT:
        return not is_called(argument, offer)
    if kind in (ConditionKind.IS, ConditionKind.ON) and is_called(argument, offer):
        return True
    may_be_tag = kind in (ConditionKind.TAG, ConditionKind.ON)
    return may_be_tag and argument in sequence(offer["tags"])


def may_hold(condition: Condition, offer: Mapping[str, object]) -> bool:
    """Return whether a node's offer leaves it possible that a condition holds there."""
    is_decidable = condition.kind.is_worker and condition.kind not in ON_DISK
    return not is_decidable or holds(condition, offer, NO_DISK)


def is_called(word: str, offer: Mapping[str, object]) -> bool:
    """Return whether a word is the name or the address of the node with this offer."""
    # Nodes that share a name are shown as name@address, so users may write that too.
    names = "{name} {address} {name}@{address}".format(**offer).lower().split()
    return word.lower() in names
