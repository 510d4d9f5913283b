"""Conditions: what must hold before a task may start. Pure (D6).

A condition is a verb and, after one blank, its argument. `parse` turns what a user
wrote into such texts once, when the task is added, and records store them:

    "queue:is_first; worker:tag  gpu"  --parse-->  ["queue:is_first", "worker:tag gpu"]

VERBS lists each verb with its argument and its line of help. `holds` decides the
`worker:` conditions, and backlog.py the `queue:` ones.

`split` refuses from a peer what `parse` refuses from a user (D9), except that it does
not compile regular expressions: versions of Python disagree about which are valid.
"""

from __future__ import annotations

import re
from typing import Callable, Mapping, NamedTuple

from records.checks import sequence
from records.compat import Protocol

BLANKS = " \t\r\n"  # trimmed from list items; other white space may be part of a name
SHOWN_CHARS = 200  # of an invalid condition, in a message
IS_FIRST = "queue:is_first"
DONE = "queue:done"
AFTER = "queue:after"
MAY_PLACE = "worker:may_place"  # made from --keep-names
ON = "worker:on"  # made from --on NODE|TAG
IS_NOT = "worker:is_not"  # made by a Python pool, for a node that lacks a module
ON_DISK = ("worker:has_file", "worker:has_command", MAY_PLACE)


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


class Verb(NamedTuple):
    """What follows a verb, and what it means."""

    takes: str  # a key of ARGUMENTS
    help: str  # '' for a verb that only an option produces


VERBS: Mapping[str, Verb] = {
    IS_FIRST: Verb("", "all older tasks are complete"),
    "queue:all_with_cmd_done": Verb(
        "REGEX", "all other tasks whose command matches REGEX are complete"
    ),
    "queue:all_with_cmd_ok": Verb(
        "REGEX", "all other tasks whose command matches REGEX are complete with exit 0"
    ),
    DONE: Verb("ID", "the task ID is complete"),
    AFTER: Verb("ID", "the task ID is complete with exit 0"),
    "worker:tag": Verb("TAG", "the node has the tag TAG"),
    "worker:has_file": Verb(
        "PATH", "the node has the file PATH in its working directory"
    ),
    "worker:has_command": Verb("NAME", "the node has the command NAME on its PATH"),
    "worker:is": Verb("NODE", "it is the node with the name or address NODE"),
    ON: Verb("NODE", ""),
    IS_NOT: Verb("NODE", ""),
    MAY_PLACE: Verb("DIGEST NAME", ""),
}

# What users may write, and what it means.
HELP = {
    f"{verb} {row.takes}".strip(): row.help for verb, row in VERBS.items() if row.help
}


def parse(text: str) -> list[str]:
    """Read a user's CONDITIONS; duplicates are dropped, the order is kept.

    Raises WrongCondition for the first invalid one.
    """
    parsed: dict[str, None] = {}
    for piece in split_list(text):
        condition = " ".join(piece.split(None, 1)) or piece
        verb, argument = split(condition)
        if VERBS[verb].takes == "REGEX":
            try:
                re.compile(argument)
            # re.error is not the only one: deep nesting raises RecursionError, and
            # a{99999999999} raises OverflowError.
            except Exception as why:
                expected = ARGUMENTS["REGEX"][1]
                raise WrongCondition(condition, expected, f": {why}") from why
        parsed[condition] = None
    return list(parsed)


def split(text: str) -> tuple[str, str]:
    """Return the verb and the argument of a condition, or raise WrongCondition."""
    verb, blank, argument = text.partition(" ")
    if verb not in VERBS:
        raise WrongCondition(text, "one of " + ", ".join(HELP))
    takes = VERBS[verb].takes
    is_valid, expected = ARGUMENTS[takes]
    if not is_valid(argument) or (blank and not argument):
        remedy = f"{verb} {takes}; {takes} is {expected}" if takes else verb
        raise WrongCondition(text, remedy)
    return verb, argument


def is_worker(text: str) -> bool:
    """Return whether each node decides this condition for itself."""
    return text.startswith("worker:")


def holds(text: str, offer: Mapping[str, object], disk: Disk) -> bool:
    """Return whether a `worker:` condition holds on the node with this offer."""
    verb, argument = split(text)
    if verb == "worker:has_file":
        return disk.has_file(argument)
    if verb == "worker:has_command":
        return disk.has_command(argument)
    if verb == MAY_PLACE:
        return disk.may_place(argument)
    if verb == IS_NOT:
        return not is_called(argument, offer)
    is_named = verb in ("worker:is", ON) and is_called(argument, offer)
    is_tagged = verb in ("worker:tag", ON) and argument in sequence(offer["tags"])
    return is_named or is_tagged


def may_hold(text: str, offer: Mapping[str, object]) -> bool:
    """Return whether a node's offer leaves it possible that a condition holds there."""
    is_decidable = is_worker(text) and not text.startswith(ON_DISK)
    return not is_decidable or holds(text, offer, NO_DISK)


def is_called(word: str, offer: Mapping[str, object]) -> bool:
    """Return whether a word is the name or the address of the node with this offer."""
    # Nodes that share a name are shown as name@address, so users may write that too.
    names = "{name} {address} {name}@{address}".format(**offer).lower().split()
    return word.lower() in names
