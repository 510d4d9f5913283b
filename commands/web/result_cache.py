"""Temporary copies of tasks' result files, for downloads and thumbnails."""

from __future__ import annotations

import os
import shutil
import tempfile
import threading
from pathlib import Path
from typing import BinaryIO, Callable

from commands.web.access import HttpRefusal

CACHE_BYTES_MAX = 200 << 20  # Beyond this, the least recently used copies are removed.
# SVG is absent because it can carry scripts.
IMAGE_SIGNATURES = {
    b"\x89PNG": "image/png",
    b"\xff\xd8\xff": "image/jpeg",
    b"GIF8": "image/gif",
    b"RIFF": "image/webp",
    b"BM": "image/bmp",
}


class ResultCache:
    """Results that were fetched from the node. Any thread may use it.

    `version(task)` returns a text that changes when the task's results do, and
    `fetch(task, directory)` copies them into a directory.
    """

    def __init__(
        self, version: Callable[[str], str], fetch: Callable[[str, str], object]
    ) -> None:
        self._version = version
        self._fetch = fetch
        self._top = tempfile.TemporaryDirectory(prefix="leoronic-page-")
        self._copies: dict[str, tuple[str, dict[str, int]]] = {}  # least recent first
        self._lock = threading.Lock()

    def sizes(self, task: str) -> dict[str, int]:
        """Return the size of each result file of a task, by path."""
        with self._lock:
            return self._copy_of(task)[1]

    def open(self, task: str, path: str) -> BinaryIO:
        """Open one result file."""
        with self._lock:
            directory, sizes = self._copy_of(task)
            if path not in sizes:
                raise HttpRefusal(404, "the task has no such result file")
            return open(os.path.join(directory, path), "rb")

    def close(self) -> None:
        """Remove all copies."""
        shutil.rmtree(self._top.name, ignore_errors=True)

    def _copy_of(self, task: str) -> tuple[str, dict[str, int]]:
        version = self._version(task)
        copy = self._copies.pop(version, None)
        if copy is None:
            self._make_room()
            directory = tempfile.mkdtemp(dir=self._top.name)
            try:
                self._fetch(task, directory)
            except (OSError, ValueError):
                shutil.rmtree(directory, ignore_errors=True)
                raise
            copy = directory, _regular_files(directory)
        self._copies[version] = copy
        return copy

    def _make_room(self) -> None:
        total = sum(sum(sizes.values()) for _, sizes in self._copies.values())
        while total > CACHE_BYTES_MAX:
            directory, sizes = self._copies.pop(next(iter(self._copies)))
            shutil.rmtree(directory, ignore_errors=True)
            total -= sum(sizes.values())


def _regular_files(directory: str) -> dict[str, int]:
    """List the files below a directory, without links, which could lead outside."""
    sizes = {}
    for parent, _, names in os.walk(directory):
        for path in (Path(parent, name) for name in names):
            if path.is_file() and not path.is_symlink():
                sizes[str(path.relative_to(directory))] = path.stat().st_size
    return dict(sorted(sizes.items()))


def image_type(file: BinaryIO) -> str:
    """Return the media type of an image, judged by its first bytes."""
    start = file.read(8)
    for signature, media_type in IMAGE_SIGNATURES.items():
        if start.startswith(signature):
            return media_type
    file.close()
    raise HttpRefusal(415, "this file is not an image")
