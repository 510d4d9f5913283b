"""Picklers whose output is only hashed, to tell whether an object has changed."""

from __future__ import annotations

import re
import types
from typing import Collection, Iterable

from ..source import export_code
from .pickler import Packer, class_addresses
from .uses import Reduction, Uses


class Fingerprinter(Packer):
    """Pickles equal objects to equal bytes in any process, for hashing only."""

    def __init__(self, uses: Uses, roots: Iterable[str] = ()) -> None:
        super().__init__(uses, roots)
        self._strings: dict[str, str] = {}

    def replace_string(self, text: str) -> object:
        """Make equal strings one object, since pickle records which objects repeat."""
        if class_addresses and ":" in text:  # as in pydantic's "module.Model:ADDRESS"
            text = re.sub(
                r"\d+", lambda m: "" if m[0] in class_addresses else m[0], text
            )
        return super().replace_string(text) or self._strings.setdefault(text, text)

    def replace_collection(self, items: Collection[object]) -> object:
        """Sort sets, whose order differs between processes."""
        if type(items) in (set, frozenset):
            return Reduction(type(items), tuple(sorted(items, key=repr)))
        return super().replace_collection(items)

    def token(self, item: object) -> str:
        """Leave out a token, which is random."""
        return ""

    def code(self, code: types.CodeType) -> bytes:
        """Identify code by its source, wherever in the file that is."""
        super().code(code)
        return export_code(code).digest.encode()

    def documentation(self, owner: object, rebuilt: Reduction) -> object:
        """Leave out the docstring, which newer versions indent differently."""
        return None


class GlobalsFingerprinter(Fingerprinter):
    """Fingerprints the values of globals and class attributes."""

    sends_globals = True
