"""What a task's record keeps about how its inputs were chosen, for leoronic_retry."""

from __future__ import annotations

from typing import Sequence

from records.compat import NamedTuple
from records.needs import Needs

FILES_MAX = 100  # of the named files, how many a record lists


class Recipe(NamedTuple):
    """The options that chose a task's inputs, and the names that they led to."""

    no_send: bool
    sends: Sequence[str]
    files: Sequence[str]
    is_grouped: bool = False  # The task's value is several, quoted as for bash.

    def encode(self) -> tuple[str, ...]:
        """Return the form that `Workspace.recipe` holds."""
        words = [
            "no-send" if self.no_send else "send",
            *(f"send={path}" for path in self.sends),
            *(f"file={path}" for path in self.files[:FILES_MAX]),
        ]
        if self.is_grouped:
            words.append("grouped")
        return tuple(words)


def recipe_of(needs: Needs) -> Recipe | None:
    """Return a task's recipe, or None if its inputs cannot be read again."""
    words = needs.workspace.recipe if needs.workspace else ()
    if not words:
        return None
    pairs = [word.partition("=")[::2] for word in words[1:]]
    sends = [value for key, value in pairs if key == "send"]
    return Recipe(
        words[0] == "no-send",
        sends,
        [v for key, v in pairs if key == "file"],
        "grouped" in words,
    )


def input_names(needs: Needs) -> Sequence[str]:
    """Return a task's input files as its user knows them, for listings."""
    recipe = recipe_of(needs)
    if recipe is None:
        return [file.name for file in needs.files]
    return [*recipe.files, needs.piece.name] if needs.piece else recipe.files
