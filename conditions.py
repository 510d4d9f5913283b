"""Conditions: what must hold before a task may start, as text and as meaning.

Rules. Everything that knows what a condition looks like stands here. Pure (D6): whether
a file is there or a command is on the PATH is asked of an object that is passed in.

How it works. A condition is a verb and, after one blank, its argument. `parse` makes
such texts of what a user wrote, once, when the task is added; records hold them:

    "queue:is_first; worker:tag  gpu"  --parse-->  ["queue:is_first", "worker:tag gpu"]

VERBS is the one table of verbs: what each takes, and its line of help. `holds` decides
the `worker:` conditions, the scheduler the `queue:` ones (cluster/scheduling.py).

D9  What `parse` refuses, `split` refuses too, if a peer tells of it. Only a regex isn't
    judged again: another version of Python may judge otherwise.
"""

from __future__ import annotations

import re
from collections import namedtuple
from typing import Any, Callable, Mapping

BLANKS = " \t\r\n"  # what may stand around a piece; other white space may be in a name
SHOWN_CHARS = 200  # of what is wrong, in a message
IS_FIRST = "queue:is_first"
MAY_PLACE = "worker:may_place"  # made from --keep-names
ON = "worker:on"  # made from --on NODE|TAG
ON_DISK = ("worker:has_file", "worker:has_command", MAY_PLACE)


class WrongCondition(ValueError):
    """A text that is no condition; str() is the message for the user."""

    def __init__(self, text: str, remedy: str, why: str = "") -> None:
        text = text if len(text) <= SHOWN_CHARS else text[:SHOWN_CHARS] + ".."
        shown = text if text.isprintable() else ascii(text)
        super().__init__(f"CONDITIONS can't have {shown}{why}. Write {remedy}")


def split_list(text: str) -> list[str]:
    """Split at ';', where '\\;' is a literal one; trim blanks, drop empty pieces.

    Every other backslash stays what it is, so that regexes need no second escaping.
    """
    pieces = (piece.replace("\\;", ";") for piece in re.split(r"(?<!\\);", text))
    return [piece.strip(BLANKS) for piece in pieces if piece.strip(BLANKS)]


def relative_inside(path: str) -> bool:
    """Tell whether a relative path, by its text, stays inside its directory."""
    parts = path.split("/")
    named = any(part not in ("", ".") for part in parts)
    return named and not path.startswith("/") and ".." not in parts and "\0" not in path


def _is_word(text: str) -> bool:
    return text.split() == [text]


def _is_command(text: str) -> bool:
    return bool(text) and "/" not in text and "\0" not in text


def _is_placing(text: str) -> bool:
    return bool(re.match("[0-9a-f]{64} ", text)) and relative_inside(text[65:])


# The name an argument has in the help -> is it sound, and what it must be.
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


Verb = namedtuple("Verb", "takes help")  # without help: options make it
VERBS: Mapping[str, Verb] = {
    IS_FIRST: Verb("", "all older tasks are complete"),
    "queue:all_with_cmd_done": Verb(
        "REGEX", "all other tasks whose command matches REGEX are complete"
    ),
    "queue:all_with_cmd_ok": Verb(
        "REGEX", "all other tasks whose command matches REGEX are complete with exit 0"
    ),
    "queue:done": Verb("ID", "the task ID is complete"),
    "queue:after": Verb("ID", "the task ID is complete with exit 0"),
    "worker:tag": Verb("TAG", "the node has the tag TAG"),
    "worker:has_file": Verb(
        "PATH", "the node has the file PATH in its working directory"
    ),
    "worker:has_command": Verb("NAME", "the node has the command NAME on its PATH"),
    "worker:is": Verb("NODE", "it is the node with the name or address NODE"),
    ON: Verb("NODE", ""),
    MAY_PLACE: Verb("DIGEST NAME", ""),
}

# What users may write, and what it means.
HELP = {
    f"{verb} {row.takes}".strip(): row.help for verb, row in VERBS.items() if row.help
}


def parse(text: str) -> list[str]:
    """Read a user's CONDITIONS; duplicates are dropped, the order is kept.

    Raises WrongCondition for the first piece that is wrong.
    """
    found: dict[str, None] = {}
    for piece in split_list(text):
        one = " ".join(piece.split(None, 1)) or piece
        verb, argument = split(one)
        try:
            re.compile(argument if VERBS[verb].takes == "REGEX" else "")
        # Any exception is a verdict: re.error is no ValueError, deep nesting is a
        # RecursionError, a{99999999999} an OverflowError.
        except Exception as why:
            raise WrongCondition(one, ARGUMENTS["REGEX"][1], f": {why}") from why
        found[one] = None
    return list(found)


def split(text: str) -> tuple[str, str]:
    """Give the verb and the argument of a condition; WrongCondition if it is none."""
    verb, blank, argument = text.partition(" ")
    if verb not in VERBS:
        raise WrongCondition(text, "one of " + ", ".join(HELP))
    takes = VERBS[verb].takes
    is_sound, expected = ARGUMENTS[takes]
    if not is_sound(argument) or (blank and not argument):
        how = f"{verb} {takes}; {takes} is {expected}" if takes else verb
        raise WrongCondition(text, how)
    return verb, argument


def is_worker(text: str) -> bool:
    """Tell whether each node decides a condition for itself."""
    return text.startswith("worker:")


def holds(text: str, offer: Mapping[str, Any], disk: Any) -> bool:
    """Tell whether a `worker:` condition holds on the node that makes this offer.

    For the verbs of ON_DISK, `disk` has methods of their names.
    """
    verb, argument = split(text)
    if verb in ON_DISK:
        return bool(getattr(disk, verb.partition(":")[2])(argument))
    # Nodes that share a name are shown as name@address, so that is an answer as well.
    names = "{name} {address} {name}@{address}".format(**offer).lower().split()
    is_named = verb in ("worker:is", ON) and argument.lower() in names
    return is_named or (verb in ("worker:tag", ON) and argument in offer["tags"])
