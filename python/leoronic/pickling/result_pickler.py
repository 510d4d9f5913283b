"""On a node: pickles a result that plain pickle cannot take to the script."""

from __future__ import annotations

from typing import Callable, Collection

from .. import restore
from .pickler import Packer
from .uses import Reduction, Uses


class ResultPacker(Packer):
    """Pickles a result that refers to the script's own classes or to the workspace."""

    def __init__(self, originals: dict[str, str]) -> None:
        super().__init__(Uses())
        self._originals = originals  # a mirror here -> the directory of the script

    def _blob(self, load: Callable[[str], object], data: bytes) -> None:
        return None

    def replace_string(self, text: str) -> object:
        """Turn paths of the workspace into paths of the script's machine."""
        translated = text
        for mirror in sorted(self._originals, key=len, reverse=True):
            translated = translated.replace(mirror, self._originals[mirror])
        return None if translated == text else translated

    def replace_collection(self, items: Collection[object]) -> object:
        """Leave collections as they are."""
        return None

    def replace_own_class(self, cls: type) -> Reduction:
        """Refer to the script's original."""
        identity = self.token(cls), cls.__module__, cls.__qualname__
        return Reduction(restore.find_class, *identity)
