"""Help without a node: `leoronic help`, the man page and docs/reference/commands.md.

All three are made from the verbs' docstrings (usage.py). This runs as a process of its
own, started by the launcher:

    help [--all]         the list of commands
    help --version       leoronic_version
    help VERB            the same text as leoronic_VERB --help
    help --man           the man page, in roff
    help --markdown      docs/reference/commands.md
    help --markdown parallel    docs/reference/other-tools.md
    help --unknown WORD  what to type in place of a word that is no verb
    help --complete ...  Tab completion of verbs and options
"""

from __future__ import annotations

import difflib
import os
import re
import shutil
import textwrap
from typing import Iterator, Mapping, Sequence

from commands import completion
from commands.manual import other_tools_page
from commands.port import usage
from commands.port.columns import cut
from commands.port.errors import UsageError
from commands.port.other_tools import COUNTERPARTS, Topic, find_counterpart
from commands.port.usage import PREFIX
from commands.port.wording import quoted
from commands.verbs import ALIASES, NAMES, VERBS, HelpSection
from node.advice import COMMAND, in_help
from node.terminal import SPELLING, say, show
from node.version import VERSION

Verbs = Mapping[str, object]

COLUMNS = 79
NAME_COLUMNS = 23
# With the command and the next prompt, these two fill a terminal of 24 lines.
FIRST_STEPS = {
    "leoronic --background": "start it on this machine",
    "leoronic_join USER@HOST": "add a machine over ssh",
    "leoronic_map 'gzip -k {}' -- *.txt": "use all machines for a job",
}
LAUNCHER_WORDS = ("ghost", "install", "uninstall", "demo")  # options, not verbs
OTHER_TOOLS = ("parallel", "xargs", "slurm")
LIKENESS_MIN = 0.75  # of a mistyped verb; two swapped letters of four reach it
COMMON = (
    "run map add add_task jobs top web get_output why retry del_task nodes doctor stop"
).split()
INTRODUCTION = """\
Each command is `leoronic VERB`, and `leoronic` alone starts this machine's node.
Without the package, `source leoronic_utilities` gives bash that command; in zsh, fish,
cron and xargs, write `bash FOLDER/leoronic VERB`. Sourcing also defines each command as
`leoronic_VERB`. These functions are faster than the program, and set `LEORONIC_ID`.

ID is a task's id, a unique beginning of one, or `last` for the task added last. NAME is
the name of a job and means all its tasks, each by its newest try. A whole id wins over
a name, and a name wins over the beginning of an id. Any name that is printed can be
typed back, such as `resize[a.jpg]` or one shortened with `..`; quote its brackets.

T is a duration: 90, 90s, 10m, 1h30m.
Data goes to standard output and messages to standard error."""
EXIT_CODES = {
    "0": "success",
    "1": "the answer is no, or a task failed, or its results were not delivered",
    "2": "wrong arguments; nothing was changed",
    "3": "no node is reachable",
    "124": "the --timeout of wait or drain expired",
}
EXIT_CODES_NOTE = """\
`leoronic run` returns its task's exit code. A node exits with 0 when it is stopped, 100
after a usage error or if it is already running, and 111 after a system error."""


def help_(verbs: Verbs, verb: str = "") -> str:
    """leoronic_help [--all | VERB]: list the commands, or explain one.

    This works without a running node, and so do -h and --help after any command.
    In place of VERB, parallel, xargs or slurm lists our counterparts to those.

    --all   list every command; a terminal otherwise gets only the common ones
    """
    if verb in ("", "--all"):
        lines = _overview(verbs) if verb or not os.isatty(1) else _first_screen(verbs)
        return usage.spelled("".join(line + "\n" for line in lines), SPELLING)
    name = verb[len(PREFIX) :] if verb.startswith(PREFIX) else verb
    name = ALIASES.get(name, name)
    if name in verbs:
        return usage.spelled(usage.text_of(verbs[name]), SPELLING)
    if name in OTHER_TOOLS:
        return "".join(
            line + "\n" for line in other_tools_page.as_text(SPELLING, COLUMNS)
        )
    raise _no_such_verb(name)


def _no_such_verb(word: str) -> UsageError:
    row = find_counterpart(word, "", Topic.VERB)
    if row is not None:
        advice = f"did you mean: {row.advice_for()}"
    elif word in LAUNCHER_WORDS:
        advice = f"did you mean: leoronic --{word}"
    elif " " in word or shutil.which(word):
        advice = "to run a program, use leoronic_run; for many values, use leoronic_map"
    else:
        rows = (each for each in COUNTERPARTS if each.topic is Topic.VERB)
        others = [name for each in rows for name in each.spellings.split()]
        guess = nearest(word, [*NAMES, *others])
        row = find_counterpart(guess, "", Topic.VERB)
        command = row.advice_for() if row else PREFIX + guess
        advice = f"did you mean: {command}" if guess else "see: leoronic_help"
    return UsageError(f"there is no command {quoted(word)}; {advice}")


def version() -> str:
    """leoronic_version: print the version of this program.

    A running node may have another one; see leoronic_nodes --json.
    """
    return f"leoronic {VERSION}\n"


def public_verbs() -> dict[str, object]:
    """Return everything that has help, by the name that users type."""
    return {name: entry.load() for name, entry in VERBS.items() if entry.section}


def nearest(word: str, names: list[str]) -> str:
    """Guess which command a word was meant to be, or return ""."""
    if not word.startswith("sto"):  # Nobody should stop a node because of a guess.
        names = [name for name in names if name != "stop"]
    swapped = [name for name in names if sorted(name) == sorted(word)]
    return "".join(
        difflib.get_close_matches(word, names, 1, LIKENESS_MIN) or swapped[:1]
    )


def _sections(verbs: Verbs) -> Iterator[tuple[str, dict[str, usage.Help]]]:
    for section in HelpSection:
        names = [name for name, entry in VERBS.items() if entry.section is section]
        yield section.value, {name: usage.parse(verbs[name]) for name in names}


def _first_screen(verbs: Verbs) -> Iterator[str]:
    yield "usage: leoronic_VERB [ARGUMENT...]"
    examples = [in_help(example, SPELLING) for example in FIRST_STEPS]
    width = max(map(len, examples))
    has_room = width + max(map(len, FIRST_STEPS.values())) + 4 <= COLUMNS
    for (example, purpose), shown in zip(FIRST_STEPS.items(), examples):
        padding = " " * (width - len(shown))
        yield f"  {example}{padding}  {purpose}" if has_room else f"  {example}"
    yield ""
    for name in COMMON:
        summary = _first_sentence(usage.parse(verbs[name]).summary)
        names = ", ".join(filter(None, [name, VERBS[name].alias]))
        yield cut(f"  {names:18}{summary}", COLUMNS)
    yield from (
        "",
        "One command: leoronic_help VERB",
        "All of them: leoronic_help --all",
    )


def _rows(entries: Mapping[str, usage.Help]) -> Iterator[tuple[str, str]]:
    """Yield each name that users can type, with one sentence about it."""
    for name, entry in entries.items():
        yield name, _first_sentence(entry.summary)
        if VERBS[name].alias:
            yield VERBS[name].alias, f"another name for {name}"


def _overview(verbs: Verbs) -> Iterator[str]:
    yield "usage: leoronic_VERB [ARGUMENT...]"
    yield "       leoronic [--background]   start this machine's node"
    for heading, entries in _sections(verbs):
        yield from ("", heading + ":")
        for name, summary in _rows(entries):
            yield from textwrap.wrap(
                summary,
                COLUMNS,
                initial_indent=f"  {name} ".ljust(NAME_COLUMNS),
                subsequent_indent=" " * NAME_COLUMNS,
            )
    yield ""
    yield "Details: leoronic_help VERB"
    yield "A node's options and settings: leoronic --help --all"


def _first_sentence(summary: str) -> str:
    return summary.partition(". ")[0].rstrip(".")


def _capitalized(text: str) -> str:
    return text[:1].upper() + text[1:]


def markdown(verbs: Verbs) -> Iterator[str]:
    """Yield the lines of docs/reference/commands.md."""
    yield "<!-- From: bash leoronic help --markdown >docs/reference/commands.md -->"
    yield from ("", "# Commands", "", INTRODUCTION, "")
    yield from ("| command | what it does |", "|---|---|")
    for _, entries in _sections(verbs):
        for name, sentence in _rows(entries):
            summary = sentence.replace("|", "\\|")
            yield f"| [{name}](#{ALIASES.get(name, name)}) | {summary} |"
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
                f"```text\n{in_help(usage.text_of(verbs[name]), COMMAND)}```",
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
            synopsis, summary, details = (in_help(part, COMMAND) for part in entry)
            names = ", ".join(filter(None, [name, VERBS[name].alias]))
            yield from (f".SS {names}", r"\fB" + _roff(synopsis) + r"\fR", ".PP")
            yield _roff(_capitalized(summary))
            for paragraph in filter(None, details.split("\n\n")):
                yield from _roff_paragraph(paragraph)
    yield ".SH EXIT STATUS"
    for code, meaning in EXIT_CODES.items():
        yield from (".TP", code, _roff(meaning))
    yield from (".PP", _roff_prose(EXIT_CODES_NOTE), ".SH ENVIRONMENT")
    yield _roff_prose("`leoronic --help --all` lists the settings and their values.")


def _roff_paragraph(paragraph: str) -> Iterator[str]:
    """Format a list of terms, an example that must keep its lines, or prose."""
    entries = [
        re.split(" {2,}", x, maxsplit=1) for x in re.split(r"\n(?! )", paragraph)
    ]
    if all(len(entry) == 2 and "\n" not in entry[0] and entry[0] for entry in entries):
        for term, text in entries:
            yield from (".TP", rf"\fB{_roff(term)}\fR", _roff(" ".join(text.split())))
    elif "  " in paragraph or paragraph.startswith((COMMAND, "-")):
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
    option = "".join(args[:1])
    rest = list(args[1:])
    if option == "--complete":
        expected = completion.expectation(known, rest)
        lines = completion.matching(expected.words, expected.start)
    elif option == "--version":
        if rest not in ([], ["-h"], ["--help"]):
            raise UsageError("too many arguments. Usage: leoronic_version")
        return help_(known, "version") if rest else version()
    elif option == "--unknown":
        raise _no_such_verb("".join(rest))
    elif list(args) == ["--markdown", "parallel"]:
        lines = list(other_tools_page.as_markdown())
    elif rest:
        raise UsageError("too many arguments. Usage: leoronic_help [--all | VERB]")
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
