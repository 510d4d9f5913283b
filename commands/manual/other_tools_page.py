"""The table of port/other_tools.py, for a terminal and as a page of the reference."""

from __future__ import annotations

import textwrap
from typing import Iterator

from commands.port.other_tools import COUNTERPARTS, Topic
from node.advice import COMMAND, in_help

TERM_COLUMNS = 24
OPENING = """\
`leoronic_map` takes the place of parallel and xargs, `leoronic_run` of srun, and
`leoronic_add` of sbatch. Put a command with pipes or redirections in single quotes.

These work as in GNU parallel: `:::`, `:::+`, `::::`, `{}`, `{.}`, `{/}`, `{//}`,
`{/.}`, `{#}`, `{1}`, `-0`, `--block`, `--tag`, `--dry-run` and `--env`. `-k`,
`--keep-order`, `--bar`, `--eta`, `--progress` and `--will-cite` are accepted and change
nothing. `-n N`, `-I {}`, `-r` and `-a FILE` work as in xargs, but each line is one
value, whatever blanks and quotes it has. If a command has a `--` of its own, quote it.

`-j N`, `-P N` and `--jobs N` are `--at-most N`: they count for the whole cluster, and
prevent second copies. 0 sets no limit. For `50%` or `-1`, the error gives the number.

These differ: `--results` chooses which files come back. `--retries` counts the attempts
after the first, and each one's output is printed; `leoronic_logs` has only the last.
`--csv` takes a file. `--resume` needs no log, and repeats failures.
With `-N`, a word such as `out/{}` is repeated for each value. A bare number is seconds
or bytes, where Slurm takes minutes or megabytes. Any failure gives the exit code 1."""


def as_text(spelling: str, columns: int) -> Iterator[str]:
    """Yield the lines for a terminal."""
    for paragraph in OPENING.replace("`", "").split("\n\n"):
        yield from textwrap.wrap(
            in_help(paragraph, spelling), columns, break_on_hyphens=False
        )
        yield ""
    indent = " " * TERM_COLUMNS
    for topic in Topic:
        yield topic.value + ":"
        for row in (each for each in COUNTERPARTS if each.topic is topic):
            term = f"  {row.term}  ".ljust(TERM_COLUMNS)
            if len(term) > TERM_COLUMNS:
                yield term.rstrip()
                term = indent
            wrapper = textwrap.TextWrapper(
                columns, term, indent, break_on_hyphens=False
            )
            yield from wrapper.wrap(in_help(row.advice_for(), spelling))


def as_markdown() -> Iterator[str]:
    """Yield the lines of docs/reference/other-tools.md."""
    yield "<!-- From: bash leoronic help --markdown parallel -->"
    yield from ("", "# Coming from GNU parallel, xargs or Slurm", "")
    yield from in_help(OPENING, COMMAND).splitlines()
    for topic in Topic:
        yield from ("", f"## {topic.value}", "", "| there | here |", "|---|---|")
        for row in (each for each in COUNTERPARTS if each.topic is topic):
            advice = in_help(row.advice, COMMAND).replace("|", "\\|")
            yield f"| `{row.term}` | {advice} |"
