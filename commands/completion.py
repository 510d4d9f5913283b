"""What Tab offers: verbs, options, ids, jobs, states, tags and nodes.

The candidates follow from each verb's help (its options, and metavars such as ID or
NODE) and from its row in verbs.py, so a new verb needs nothing here. When there is no
candidate, bash falls back on file names. Only plain words are offered, because bash
inserts them unquoted.
"""

from __future__ import annotations

import re
from typing import Iterable, Mapping

from commands.following import lookup
from commands.machines import nodes
from commands.port import usage
from commands.port.call import Call
from commands.port.usage import PREFIX
from commands.verbs import ALIASES, NAMES, VERBS, load_late
from leoronic.shared.task_options import options_of
from records.compat import NamedTuple
from records.record import State

CANDIDATES_MAX = 500
LAUNCHER_OPTIONS = "--background --demo --ghost --help --install --uninstall --version"
PLAIN_WORD = re.compile(r"[A-Za-z0-9@%_+=:,./-]+")


class Expectation(NamedTuple):
    """What may be typed at the cursor."""

    verb: str
    start: str  # what has been typed of the word
    words: list[str]  # candidates that need no node
    kinds: set[str]  # metavars that a node has candidates for


async def complete(call: Call) -> None:
    """leoronic_complete COMP_CWORD COMP_WORDS...: print the candidates for Tab."""
    await load_late(call, expectation({}, call.args).verb)
    expected = expectation(call.control.verbs, call.args)
    words = list(expected.words)
    if "ID" in expected.kinds:
        words += await _tasks_and_jobs(call, expected)
    for row in nodes.node_rows(call.core).values():
        if "NODE" in expected.kinds:
            words += [row["name"], row["address"]]
        if "TAG" in expected.kinds:
            words += row["tags"]
    await call.print_all(word + "\n" for word in matching(words, expected.start))


def matching(words: Iterable[str], start: str) -> list[str]:
    """Return the words that may be offered for the start of a word."""
    fitting = {word for word in words if word.startswith(start)}
    return sorted(filter(PLAIN_WORD.fullmatch, fitting))[:CANDIDATES_MAX]


def expectation(verbs: Mapping[str, object], args: list[str]) -> Expectation:
    """Work out what fits at the cursor, given COMP_CWORD and COMP_WORDS."""
    is_valid = args and re.fullmatch("[1-9][0-9]{0,5}", args[0])
    if not is_valid or len(args) < 2:
        return Expectation("", "", [], set())
    function, *typed = (args[1:] + [""])[: int(args[0]) + 1]
    if not function.startswith(PREFIX):  # the command `leoronic`
        function, typed = (PREFIX + typed[0], typed[1:]) if typed[1:] else ("", typed)
    verb = function[len(PREFIX) :]
    start = typed[-1]
    verb = ALIASES.get(verb, verb)
    if verb in ("", "help"):
        flags = ["--all"] if verb else LAUNCHER_OPTIONS.split()
        return Expectation(verb, start, flags if start[:1] == "-" else [*NAMES], set())
    if verb not in verbs:
        return Expectation(verb, start, [], set())
    options = _options(verbs, verb)
    previous = "".join(typed[-2:-1])
    if options.get(previous):
        return Expectation(verb, start, [], set(options[previous].split("|")))
    if start.startswith("-"):
        return Expectation(verb, start, [*options, "--help"], set())
    return _argument(verb, start, usage.parse(verbs[verb]).usage)


def _options(verbs: Mapping[str, object], verb: str) -> dict[str, str]:
    """Return a verb's options, each with the metavar for its value."""
    terms = " ".join(option.term for option in options_of(verb) if option.help)
    return {**usage.parse(verbs[verb]).options(), **dict(usage.OPTION.findall(terms))}


def _argument(verb: str, start: str, synopsis: str) -> Expectation:
    kinds = set(re.findall(r"\b[A-Z]+\b", usage.OPTION.sub("", synopsis)))
    if kinds & {"COMMAND", "COMMANDS"}:  # Its ID is a new one, for the user to invent.
        return Expectation(verb, start, [], set())
    words = ["all"] if "|all" in synopsis else []
    if "STATE" in kinds:
        words += ["all", *(state.value for state in State)]
    if "ID" in kinds:
        words += ["last", "all"] if "..." in synopsis else ["last"]
    return Expectation(verb, start, words, kinds)


async def _tasks_and_jobs(call: Call, expected: Expectation) -> list[str]:
    """Return the names of jobs, and the newest ids, that are useful for a verb."""
    queue = call.core.queue
    start = expected.start
    useful = VERBS[expected.verb].tab_states
    ages = {key: age for age, key, state in queue.records.heads() if state in useful}
    await call.checkpoint()
    words = [
        name
        for name, labels in queue.jobs.items()
        if any(key in ages for label in labels for key in queue.labels[label])
    ]
    names = {key: name for name, keys in queue.names.items() for key in keys}
    fitting = [key for key in ages if names.get(key, key).startswith(start)]
    newest = sorted(fitting, key=ages.__getitem__)[-CANDIDATES_MAX // 2 :]
    return words + [record.shown for record in await lookup.load(call, newest)]
