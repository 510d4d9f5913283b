"""Adding the jobs of the page's form.

The page first *prepares* a job, so that a mistake costs no upload. Both requests carry
the form's `token`, and have no further effect when they are repeated with it.
"""

from __future__ import annotations

import os
import threading
from itertools import count
from typing import Sequence

from commands.bash.placeholders import SIMPLE
from commands.web.access import HttpRefusal
from commands.web.uploads import job_directory
from leoronic.shared.control import ask

STEM_CHARS_MAX = 56  # of a name that gets a number


class NewJobs:
    """The jobs of one server. Any thread may use it."""

    def __init__(self) -> None:
        self._names: dict[tuple[str, str], str] = {}  # by token and the name asked for
        self._added: set[str] = set()  # tokens
        self._lock = threading.Lock()

    def prepare(
        self, name: str, command: str, values: Sequence[str], token: str
    ) -> str:
        """Check a job, and return a name under which its files replace no others."""
        _check(command, values)
        folder = job_directory(name)
        with self._lock:
            if (token, name) not in self._names:
                is_taken = any(os.path.lexists(os.path.join(folder, x)) for x in values)
                self._names[token, name] = _claim_another(name) if is_taken else name
            return self._names[token, name]

    def add(self, name: str, command: str, values: Sequence[str], token: str) -> None:
        """Add a task for each value, or one if there is none."""
        _check(command, values)
        folder = job_directory(name)
        os.makedirs(folder, exist_ok=True)
        with self._lock:
            if token in self._added:
                return
            verb = ["map", "--no-wait"] if values else ["add"]
            rest = ["--", *values] if values else []
            ask(*verb, "--name", name, command, *rest, cwd=folder)
            self._added.update([token] if token else [])


def _check(command: str, values: Sequence[str]) -> None:
    placeholder = SIMPLE.search(command)
    if not command.strip():
        raise HttpRefusal(400, "the command is missing")
    if placeholder and not values:
        raise HttpRefusal(
            400,
            f"{placeholder[0]} stands for each file, and there is none. Choose some "
            "files. For braces that are text, write \\{\\}",
        )


def _claim_another(name: str) -> str:
    """Make a new directory for a job, and return its name: NAME-2, then NAME-3."""
    names = (f"{name[:STEM_CHARS_MAX]}-{number}" for number in count(2))
    other = next(x for x in names if not os.path.lexists(job_directory(x)))
    os.mkdir(job_directory(other))
    return other
