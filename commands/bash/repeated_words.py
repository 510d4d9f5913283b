"""The words that --max-args repeats, once for each value of a task. Pure.

    convert {} small/{/}    becomes    convert a/1 b/2 small/1 small/2

Only an argument, or an item of a for loop or an array, can be repeated. Anywhere else,
bash or the program would use one of the values and ignore the others.
"""

from __future__ import annotations

from typing import Collection, Iterator, Sequence

from commands.bash import known_programs, syntax
from commands.bash.scanner import MARKER

_DECLARATIONS = ("export", "local", "declare", "readonly", "typeset")


class NotRepeatable(ValueError):
    """A placeholder stands where only one value fits. The message says where."""


def find_repeated(
    lines: Sequence[syntax.CommandLine], plural: Collection[str]
) -> set[str]:
    """Return the words that have `plural` markers, as their own shell reads them.

    `lines` are a command and those within it, outermost first. In a returned word,
    every placeholder is a marker.
    """
    line_of = {marker: line for line in lines for marker in line.places}
    for line in lines:
        for text, where in _single_places(line):
            if any(m in plural and line_of[m] is line for m in MARKER.findall(text)):
                raise NotRepeatable(where)
    words = set()
    for marker in plural:
        line = line_of[marker]
        span = line.places[marker].argument
        word = _word_around(line, marker)
        if line is not lines[0] and "$" in word:  # The outer shell may expand that.
            raise NotRepeatable("beside a $ in the line for another shell")
        for other in MARKER.findall(word):
            is_nested = other in plural and line.places[other].argument != span
            if is_nested or line_of[other] is not line:
                raise NotRepeatable("both in a word and in a command within it")
        words.add(word)
    return words


def _single_places(line: syntax.CommandLine) -> Iterator[tuple[str, str]]:
    """Yield the texts of a line that must not be repeated, and what they are."""
    for command in line.commands:
        for redirection in command.redirections:
            yield redirection.word, "in a redirection"
        if not command.words:
            continue
        words = next(known_programs.invocations(command.words))
        wrappers = command.words[: len(command.words) - len(words)]
        yield "".join([*wrappers, words[0]]), "in or before the name of a program"
        if words[0] in _DECLARATIONS:
            yield "".join(words), "in an assignment"
        if known_programs.program_of(words[0]) in known_programs.INTERPRETERS:
            yield known_programs.inline_code(words) or "", "in a program's code"
            script = next((w for w in words[1:] if not w.startswith("-")), "")
            yield script, "in the name of a script"


def _word_around(line: syntax.CommandLine, marker: str) -> str:
    span = line.places[marker].argument
    if span is None:
        raise NotRepeatable("where bash takes a single word")
    at, end = span
    parts: list[str] = []
    for other, place in sorted(line.places.items(), key=lambda item: item[1].start):
        if at <= place.start < end:
            parts += line.text[at : place.start], other
            at = place.end
    return "".join([*parts, line.text[at:end]])
