"""Choosing the sent files of which it is noticed whether a task reads them.

Only a map's receipts need that (node/receipts/own_inputs.py), and only for the files of
a task's own row. Those may be among the shared inputs, as small ones are. A record does
not list them there, so each shared file counts whose name is in the command.
"""

from __future__ import annotations

import os
import re
from functools import lru_cache
from itertools import islice
from typing import Callable, Sequence

from node.contents.manifest import Manifest
from node.kernel.inotify import FILES_MAX
from node.workspace.snapshot import named_layers
from records.record import Record

SEARCHED_MAX = 5000  # shared inputs
NO_QUOTES = str.maketrans("", "", "'\"\\")


def _words(text: str) -> str:
    """Return a text in which `7.jpg` is no part of `17.jpg`."""
    return re.sub(r"\W+", " ", f" {text} ")


def watched_inputs(
    tasks: Sequence[Record], read: Callable[[str], Manifest], top: str
) -> list[list[str]]:
    """Return the paths for each of some tasks, which see them at `top`. May block."""

    @lru_cache(maxsize=1)
    def names(digest: str) -> list[tuple[str, str]]:
        paths = islice(read(digest).entries, SEARCHED_MAX)
        return [(path, path.rpartition("/")[2].translate(NO_QUOTES)) for path in paths]

    def inputs_of(task: Record) -> list[str]:
        layers = list(named_layers(task.needs)) if task.needs.ticket else []
        shared = names(layers.pop(0).manifest) if layers and not layers[0].only else []
        paths = [p for each in layers for p in each.only or read(each.manifest).entries]
        text = task.command.translate(NO_QUOTES)
        words = _words(text)
        paths += [p for p, name in shared if name in text and _words(name) in words]
        return [os.path.join(top, path) for path in paths[:FILES_MAX]]

    return list(map(inputs_of, tasks))
