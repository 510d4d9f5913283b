"""Help without a node: `leoronic help`, the man page and docs/commands.md.

All three are made from the verbs' docstrings (usage.py). This runs as a process of its
own, started by the launcher:

    help                 the list of commands
    help VERB            the same text as leoronic_VERB --help
    help --man           the man page, in roff
    help --markdown      docs/commands.md
    help --complete ...  Tab completion of verbs and options
"""

from __future__ import annotations

import difflib
import re
import textwrap
from typing import Iterator, Mapping, Sequence

from commands import completion, verbs
from commands.port import usage
from commands.port.errors import UsageError
from commands.port.usage import INTERNAL, PREFIX
from commands.port.wording import quoted
from node.terminal import say, show
from node.version import VERSION

Verbs = Mapping[str, object]

COLUMNS = 79
NAME_COLUMNS = 23
SECTIONS = {
    "Running commands": "run map add get retry",
    "Watching the queue": "jobs get_queue wait get_output why top web",
    "Removing tasks": "del_task clean",
    "Tasks with seven fields": """add_task add_tasks_from_file add_tasks_from_str
        add_sweep task_format send_file get_all_files""",
    "Machines": """nodes doctor config pause resume drain undrain add_tag del_tag
        get_tags stop join update borrow new_cookie""",
    "Other commands": "help",  # and any verb that is not named above
}
SYNONYMS = {  # what users of other tools type
    "get_queue": "ls list ps queue squeue status",
    "get_output": "cat log logs output",
    "del_task": "cancel del delete kill rm scancel",
}
INTRODUCTION = """\
Each command is both `leoronic VERB` and, after `source leoronic_utilities`, the bash
function `leoronic_VERB`. The functions are faster and set `LEORONIC_ID`; in zsh, fish,
cron and xargs, use `leoronic VERB`. `leoronic` alone starts this machine's node.

ID is a task's id, a unique beginning of one, or `last` for the task added last. NAME is
the name of a job and means all its tasks, each by its newest try. A whole id wins over
a name, and a name wins over the beginning of an id.

T is a duration: 90, 90s, 10m, 1h30m.
Data goes to standard output and messages to standard error."""
EXIT_CODES = {
    "0": "success",
    "1": "the answer is no, or a task failed, or its results were not delivered",
    "2": "wrong arguments; nothing was changed",
    "3": "no node is reachable",
    "124": "--timeout expired",
}
EXIT_CODES_NOTE = """\
`leoronic run` returns its task's exit code. A node exits with 0 when it is stopped, 100
after a usage error or if it is already running, and 111 after a system error."""


def help_(verbs: Verbs, verb: str = "") -> str:
    """leoronic_help [VERB]: list the commands, or explain one.

    This works without a running node, and so do -h and --help after any command.
    """
    if not verb:
        return "".join(line + "\n" for line in _overview(verbs))
    name = verb[len(PREFIX) :] if verb.startswith(PREFIX) else verb
    if name in verbs:
        return usage.text_of(verbs[name])
    guess = nearest(name, list(verbs))
    advice = f"did you mean: leoronic {guess}" if guess else "see: leoronic help"
    raise UsageError(f"there is no command {quoted(verb)}; {advice}")


def public_verbs() -> dict[str, object]:
    """Return everything that has help, by the name that users type."""
    found = {**verbs.of_comrade(), **verbs.verbs_in(verbs.PROGRAMS.values())}
    return {name: verb for name, verb in found.items() if not INTERNAL.fullmatch(name)}


def nearest(word: str, names: list[str]) -> str:
    """Guess which command a word was meant to be, or return ""."""
    for name, synonyms in SYNONYMS.items():
        if word in synonyms.split():
            return name
    if not word.startswith("sto"):  # Nobody should stop a node because of a guess.
        names = [name for name in names if name != "stop"]
    return "".join(difflib.get_close_matches(word, names, n=1, cutoff=0.5))


def _sections(verbs: Verbs) -> Iterator[tuple[str, dict[str, usage.Help]]]:
    groups = {heading: names.split() for heading, names in SECTIONS.items()}
    placed = {name for names in groups.values() for name in names}
    groups["Other commands"] += sorted(verbs.keys() - placed)
    for heading, names in groups.items():
        yield heading, {n: usage.parse(verbs[n]) for n in names if n in verbs}


def _overview(verbs: Verbs) -> Iterator[str]:
    yield "usage: leoronic VERB [ARGUMENT...]   in any shell"
    yield "       leoronic_VERB [ARGUMENT...]   after: source leoronic_utilities"
    yield "       leoronic [--background]       start this machine's node"
    for heading, entries in _sections(verbs):
        yield from ("", heading + ":")
        for name, entry in entries.items():
            yield from textwrap.wrap(
                _first_sentence(entry.summary),
                COLUMNS,
                initial_indent=f"  {name} ".ljust(NAME_COLUMNS),
                subsequent_indent=" " * NAME_COLUMNS,
            )
    yield ""
    yield "Details: leoronic help VERB. A node's options and settings: leoronic --help"


def _first_sentence(summary: str) -> str:
    return summary.partition(". ")[0].rstrip(".")


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def markdown(verbs: Verbs) -> Iterator[str]:
    """Yield the lines of docs/commands.md."""
    yield "<!-- Generated by: bash leoronic help --markdown >docs/commands.md -->"
    yield from ("", "# Commands", "", INTRODUCTION, "")
    yield from ("| command | what it does |", "|---|---|")
    for _, entries in _sections(verbs):
        for name, entry in entries.items():
            summary = _first_sentence(entry.summary).replace("|", "\\|")
            yield f"| [{name}](#{name}) | {summary} |"
    yield from ("", "## Exit codes", "", "| code | meaning |", "|---|---|")
    yield from (f"| {code} | {meaning} |" for code, meaning in EXIT_CODES.items())
    yield from ("", EXIT_CODES_NOTE)
    for heading, entries in _sections(verbs):
        yield from ("", f"## {heading}")
        for name in entries:
            yield from (
                "",
                f"### {name}",
                "",
                f"```text\n{usage.text_of(verbs[name])}```",
            )


def man_page(verbs: Verbs) -> Iterator[str]:
    """Yield the lines of leoronic(1)."""
    yield f'.TH LEORONIC 1 "" "Leoronic {VERSION}" "User Commands"'
    yield from (".SH NAME", r"leoronic \- run bash tasks on a few computers")
    yield from (".SH SYNOPSIS", ".B leoronic", r"[\fB\-\-background\fR]", ".br")
    yield from (".B leoronic", r"\fIVERB\fR [\fIARGUMENT\fR...]", ".SH DESCRIPTION")
    for paragraph in INTRODUCTION.split("\n\n"):
        yield from (".PP", _roff_prose(paragraph))
    for heading, entries in _sections(verbs):
        yield f".SH {heading.upper()}"
        for name, entry in entries.items():
            synopsis = entry.usage.replace(PREFIX, "leoronic ")
            yield from (f".SS {name}", r"\fB" + _roff(synopsis) + r"\fR", ".PP")
            yield _roff(_capitalized(entry.summary))
            for paragraph in filter(None, entry.details.split("\n\n")):
                yield from _roff_paragraph(paragraph)
    yield ".SH EXIT STATUS"
    for code, meaning in EXIT_CODES.items():
        yield from (".TP", code, _roff(meaning))
    yield from (".PP", _roff_prose(EXIT_CODES_NOTE), ".SH ENVIRONMENT")
    yield _roff_prose("`leoronic --help` lists the settings and their current values.")


def _roff_paragraph(paragraph: str) -> Iterator[str]:
    """Format a list of terms, an example that must keep its lines, or prose."""
    entries = [
        re.split(" {2,}", x, maxsplit=1) for x in re.split(r"\n(?! )", paragraph)
    ]
    if all(len(entry) == 2 and "\n" not in entry[0] and entry[0] for entry in entries):
        for term, text in entries:
            yield from (".TP", rf"\fB{_roff(term)}\fR", _roff(" ".join(text.split())))
    elif "  " in paragraph or paragraph.startswith((PREFIX, "-")):
        yield from (".PP", ".nf", _roff(paragraph), ".fi")
    else:
        yield from (".PP", _roff(paragraph))


def _roff(text: str) -> str:
    escaped = text.replace("\\", r"\e").replace("-", r"\-").replace("'", r"\(aq")
    return re.sub(r"(?m)^\.", r"\\&.", escaped)


def _roff_prose(text: str) -> str:
    return re.sub("`([^`]*)`", r"\\fB\1\\fR", _roff(text))


def _answer(args: Sequence[str]) -> str:
    known = public_verbs()
    option, rest = "".join(args[:1]), list(args[1:])
    if option == "--complete":
        expected = completion.expectation(known, rest)
        lines = completion.matching(expected.words, expected.start)
    elif rest:
        raise UsageError("too many arguments. Usage: leoronic help [VERB]")
    elif option == "--man":
        lines = list(man_page(known))
    elif option == "--markdown":
        lines = list(markdown(known))
    else:
        return help_(known, "help" if option in ("-h", "--help") else option)
    return "".join(line + "\n" for line in lines)


def main(args: Sequence[str]) -> int:
    """Print what the arguments ask for, and return the exit code."""
    try:
        return show(_answer(args))
    except UsageError as error:
        say(str(error))
        return error.code
