"""The table of port/other_tools.py, for a terminal and as a page of the reference."""

from __future__ import annotations

import textwrap
from typing import Iterable, Iterator

from commands.port.other_tools import COUNTERPARTS, Topic
from node.advice import COMMAND, in_help

TERM_COLUMNS = 24
OPENING = """\
`leoronic_map` takes the place of parallel and xargs, `leoronic_run` of srun, and
`leoronic_add` of sbatch. Put a command with pipes or redirections in single quotes.

These work as in GNU parallel: `:::`, `:::+`, `::::`, `{}`, `{.}`, `{/}`, `{//}`,
`{/.}`, `{#}`, `{1}`, `-0`, `-a`, `-r`, `--block`, `--tag`, `--dry-run` and `--env`.
Each line is one value, whatever blanks and quotes it has; xargs would split it. `-k`,
`--keep-order`, `--bar`, `--eta`, `--progress` and `--will-cite` change nothing.
Whatever the first table does not list gives parallel's result, or is refused."""

OTHER_MEANINGS_TITLE = "What means something else here"
OTHER_MEANINGS = {
    "-n, -N, --max-args N": "a word such as `out/{}` is repeated for each value. "
    "A count, as in `[0-9]{2}`, stays text",
    "-j, -P, --jobs N": "`--at-most N`: it counts for the whole cluster, and prevents "
    "second copies",
    "-I TEXT": "as in xargs, a command without TEXT does not get the value",
    "-i": "it sends standard input to the tasks",
    "-d, -m SIZE": "the disk space and the memory that a task needs. A bare number is "
    "bytes, where Slurm takes megabytes",
    "--retries N": "it counts the attempts after the first, and each one's output is "
    "printed",
    "--results GLOB": "it chooses which files come back. For a table of outputs: "
    "`leoronic_logs --csv JOB`",
    "--csv FILE": "it takes the table's file",
    "--resume": "it needs no log, and repeats failures",
    "an empty or blank line": "it is skipped, as with `-r`. For empty values, use `-0`",
    "CRLF, a byte order mark": "a list from Windows loses them",
    "a command of several words": "each word is quoted, as with `-q`. Quote a command "
    "that has a `--` of its own",
    '"{}"': "a value is text, also in quotes and in the place of a program",
    "the exit code": "any failure gives 1",
}


def as_text(spelling: str, columns: int) -> Iterator[str]:
    """Yield the lines for a terminal."""
    for paragraph in OPENING.replace("`", "").split("\n\n"):
        yield from textwrap.wrap(
            in_help(paragraph, spelling), columns, break_on_hyphens=False
        )
        yield ""
    indent = " " * TERM_COLUMNS
    for title, rows in _tables():
        yield title + ":"
        for name, text in rows:
            term = f"  {name}  ".ljust(TERM_COLUMNS)
            if len(term) > TERM_COLUMNS:
                yield term.rstrip()
                term = indent
            wrapper = textwrap.TextWrapper(
                columns, term, indent, break_on_hyphens=False
            )
            yield from wrapper.wrap(in_help(text.replace("`", ""), spelling))


def _tables() -> Iterator[tuple[str, Iterable[tuple[str, str]]]]:
    yield OTHER_MEANINGS_TITLE, OTHER_MEANINGS.items()
    for topic in Topic:
        yield (
            topic.value,
            [(x.term, x.advice) for x in COUNTERPARTS if x.topic is topic],
        )


def as_markdown() -> Iterator[str]:
    """Yield the lines of docs/reference/other-tools.md."""
    yield "<!-- From: bash leoronic help --markdown parallel -->"
    yield from ("", "# Coming from GNU parallel, xargs or Slurm", "")
    yield from in_help(OPENING, COMMAND).splitlines()
    for title, rows in _tables():
        yield from ("", f"## {title}", "", "| there | here |", "|---|---|")
        for name, text in rows:
            advice = in_help(text, COMMAND).replace("|", "\\|")
            yield f"| `{name}` | {advice} |"
