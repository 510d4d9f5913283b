"""Translating between the paths of a result and those of its receipt. May block."""

from __future__ import annotations

import os
from itertools import islice, product

from node.contents.manifest import parents
from node.receipts.disk_looks import DiskLooks
from node.receipts.receipt import FOLDER, UNKNOWN, Basis, TaskReceipt

PAIRED_MAX = 20  # words that are tried as a folder, and as a file that is put there


class TaskPaths:
    """The paths of one task. Making it follows the links in those that it names."""

    def __init__(self, disk: DiskLooks, receipt: TaskReceipt, basis: Basis) -> None:
        self._disk = disk
        self._receipt = receipt
        self._named = {**basis.files, **receipt.files}
        self._outputs = *basis.outputs, *receipt.outputs
        self._spellings = self._find_spellings()
        self._reals: dict[str, str] = {}
        words = (v for v in receipt.values if v.strip("./") and "\0" not in v)
        files = (v for v in words if receipt.files.get(v, UNKNOWN) is not None)
        self.values = {self._spelled(disk.real(value)) for value in files}

    def _find_spellings(self) -> dict[str, str]:
        """Map the real paths of what the line names to its own words for them."""
        disk = self._disk
        paths = *self._outputs, *self._named
        found = {}
        for path in paths:
            for folder in filter(None, [os.path.dirname(path)]):
                found[os.path.dirname(disk.place(path))] = folder
            version = self._named.get(path)
            if version is not None and (version.link or version == FOLDER):
                found[disk.real(path)] = path
        found.update((disk.place(path), path) for path in paths)
        found.pop(disk.top, None)
        return found

    def _spelled(self, real: str) -> str:
        for start in (real, *reversed(list(parents(real)))):
            if start == self._disk.top:
                break
            if start in self._spellings:
                return self._spellings[start] + real[len(start) :]
        return self._disk.spelled(real)

    def spell(self, path: str) -> str:
        """Return how the receipt spells a path of a result."""
        return self._spelled(self._disk.place(path))

    def real(self, path: str) -> str:
        """Return the name of the file that the task has written at a spelled path."""
        if path not in self._reals:
            given = self._named.get(path)
            resolve = self._disk.real if given and given.link else self._disk.place
            self._reals[path] = resolve(path)
        return self._reals[path]

    def is_in_value(self, path: str) -> bool:
        """Return whether a spelled path is a value, or lies in a folder that is one."""
        return not self.values.isdisjoint((path, *parents(path)))

    def may_be_written(self) -> list[str]:
        """Return what the row names, and what `cp FILE FOLDER` would write."""
        named = self._named.items()
        folders = (path for path, version in named if version in (None, FOLDER))
        files = (path for path, version in named if version and version.is_file)
        pairs = product(islice(folders, PAIRED_MAX), islice(files, PAIRED_MAX))
        copies = (os.path.normpath(f"{to}/{os.path.basename(p)}") for to, p in pairs)
        return [*self._receipt.files, *self._receipt.outputs, *copies]
