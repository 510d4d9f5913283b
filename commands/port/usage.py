"""A verb's docstring, which is the one source of its help.

    leoronic_VERB USAGE: a summary that ends with a full stop.

    Any number of paragraphs.

    --option VALUE   a term, two or more spaces, and its explanation,
                     which may continue on indented lines

--help prints the docstring in the reader's spelling. Usage errors, Tab completion, the
man page and docs/reference/commands.md use the parts that `parse` finds.
"""

from __future__ import annotations

import re

from node import advice
from records.compat import NamedTuple

PREFIX = advice.FUNCTIONS
COLUMNS = 80
END_OF_USAGE = re.compile(r"(?<!:):\s")  # not the ::: of leoronic_map
OPTION = re.compile(r"(?<![\w-])(--?[a-z0-9][a-z-]*)(?: ([A-Z][A-Z|]*))?")


class Help(NamedTuple):
    """The parts of a verb's help."""

    usage: str  # on one line
    summary: str  # on one line
    details: str  # the remaining paragraphs, as written

    def options(self) -> dict[str, str]:
        """Return each option with the metavar for its value, or ""."""
        terms = [
            re.split(r"\s{2,}", line)[0]
            for line in self.details.splitlines()
            if line.startswith("-")
        ]
        return dict(OPTION.findall("\n".join([self.usage, *terms])))


def text_of(verb: object) -> str:
    """Return a verb's help as the user sees it."""
    first, *rest = str(verb.__doc__).strip().split("\n")
    # Python 3.13 and later have already removed the indentation.
    indent = min((len(x) - len(x.lstrip()) for x in rest if x.strip()), default=0)
    return "".join(line + "\n" for line in [first, *(x[indent:] for x in rest)])


def spelled(text: str, spelling: str) -> str:
    """Respell a help text, and wrap the lines that have become too long by that."""
    return "\n\n".join(_spelled(part, spelling) for part in text.split("\n\n"))


def _spelled(paragraph: str, spelling: str) -> str:
    # Until the end, NULs stand for the spaces of a command, so that it stays whole.
    lines = advice.in_help(paragraph, spelling.replace(" ", "\0")).split("\n")
    is_prose = not re.search(r"\S  |(?m:^-)|^ ", paragraph)
    if len("\n".join(lines)) > len(paragraph):
        for index, line in enumerate(lines):
            term = re.match(r" *\S.{0,24}?  +| *", line)
            indent = term.end() if term else 0
            at = line.rfind(" ", indent, COLUMNS + 1)
            is_example = indent and line.lstrip().startswith(
                spelling.replace(" ", "\0")
            )
            if len(line) <= COLUMNS or at < 0 or is_example:
                continue
            lines[index], rest = line[:at], line[at + 1 :]
            following = "".join(lines[index + 1 : index + 2])
            if is_prose and following:
                words = following.lstrip()
                lines[index + 1] = f"{following[: -len(words)]}{rest} {words}"
            else:
                lines.insert(index + 1, " " * indent + rest)
    return "\n".join(lines).replace("\0", " ")


def parse(verb: object) -> Help:
    """Split a verb's help into its parts."""
    opening, _, details = text_of(verb).partition("\n\n")
    usage, *summary = END_OF_USAGE.split(" ".join(opening.split()), maxsplit=1)
    return Help(usage, "".join(summary), details.strip("\n"))
