"""The paths that a map's line names for each row of values. Pure."""

from __future__ import annotations

import glob
import re
from typing import Sequence

from commands.bash.mentions import Extent, Mention, Mentions, find_mentions
from commands.bash.placeholders import Fields, RowKind, Template
from commands.bash.scanner import MARKER
from commands.inputs.input_request import InputRequest


def values_as_paths(row: Sequence[str], known: Sequence[Mention] = ()) -> list[Mention]:
    """Return the values as paths, unless the command already uses them as such."""
    covered = {mention.path for mention in known if mention.extent is Extent.WHOLE}
    return [
        Mention(value) for value in row if value not in covered and value.strip("./")
    ]


class RowPaths:
    """Puts values into the `mentions` of a template, which contain its markers."""

    def __init__(self, template: Template, mentions: Sequence[Mention]) -> None:
        self._fields = template.fields
        self._slots = list(dict.fromkeys(template.slots.values()))
        numbers = {m: self._slots.index(slot) for m, slot in template.slots.items()}

        def field(marker: re.Match[str]) -> str:
            return "{%d}" % numbers[marker[0]] if marker[0] in numbers else marker[0]

        escaped = (each.path.replace("{", "{{").replace("}", "}}") for each in mentions)
        # For str.format, with a field for each slot.
        self._formats = [(MARKER.sub(field, t), m) for t, m in zip(escaped, mentions)]

    def words(self, number: int, row: Sequence[str]) -> list[tuple[str, Mention]]:
        """Return the paths that the line has for a row, each with its mention."""
        texts = [self._fields.texts(slot, number, row) for slot in self._slots]
        words = []
        # With several columns, {} is a word for each of them.
        for column in range(max(map(len, texts), default=0)):
            plain = [parts[column % len(parts)] for parts in texts]
            for text, mention in self._formats:
                parts = map(glob.escape, plain) if mention.is_pattern else plain
                words.append((text.format(*parts), mention))
        return words

    def mentions(self, number: int, row: Sequence[str]) -> list[Mention]:
        """Return all that a row names: by the line, and by its values alone."""
        bound = {Mention(p, *m[1:]): None for p, m in self.words(number, row) if p}
        paths = list(bound)
        return paths + values_as_paths(row, paths)


def mentions_of_map(request: InputRequest) -> tuple[Mentions, RowPaths]:
    """Return what a map's line names for all rows, and what for each."""
    fields = Fields(request.columns, request.names, kind=RowKind(request.row_kind))
    template = Template(request.commands[0], fields)
    mentions = find_mentions(template.lines[0], request.known_variables())
    varying = [each for each in mentions.paths if MARKER.search(each.path)]
    fixed = [each for each in mentions.paths if not MARKER.search(each.path)]
    return mentions._replace(paths=fixed), RowPaths(template, varying)
