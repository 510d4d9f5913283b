"""How a record of each format becomes one of the next; chain.py calls this. Pure.

Comrades convert separately and must reach equal hashes (D11), so nothing here depends
on the node or the time. The names are those of the stored JSON, and are spelled out
because they must not follow later changes of records/.
"""

from __future__ import annotations

import json
from typing import Callable, Dict, Optional, cast

from node.errors import MALFORMED
from records.checks import canonical, mapping, sequence, string

Fields = Dict[str, object]
Reader = Callable[[bytes], Optional[bytes]]  # returns the record with a key
LISTED_MAX = 100  # of the files in a recipe


def converted(text: bytes, former: int, read: Reader) -> bytes:
    """Return a record in the next format. Loading reports one that is malformed."""
    try:
        record = _fields(json.loads(text))
        needs = _fields(json.loads(string(record.pop("n", "{}"))))
        CONVERSIONS[former](record, needs, read)
        if needs:
            record["n"] = canonical(needs)
        return canonical(record).encode("ascii")
    except MALFORMED:
        return text


def _fields(value: object) -> Fields:
    return cast(Fields, mapping(value))


def _details(record: Fields) -> list[Fields]:
    runs = mapping(record.get("runs", {})).values()
    return [_fields(sequence(run)[3]) for run in runs]


def _remove(fields: Fields, *names: str) -> None:
    for name in names:
        fields.pop(name, None)


def _from_2(record: Fields, needs: Fields, read: Reader) -> None:
    """A retry joins the job of its first try, and each input becomes a layer.

    If only some comrades still have the first try, a merge makes their copies equal.
    """
    first_try = read(string(record["re"]).encode()) if "re" in record else None
    label = _fields(json.loads(first_try)).get("label") if first_try else None
    if label:
        record["label"] = label
    if "res" in needs and "ws" not in needs:
        files = list(map(sequence, sequence(needs.get("files", []))))
        recipe = ["send" if files else "no-send"]
        recipe += (f"send={file[0]}" for file in files)
        recipe += (f"file={file[0]}" for file in files[:LISTED_MAX])
        layers: list[object] = [[file[1], []] for file in files]
        needs["ws"] = [layers, "", [], [], [], False, recipe, None]


def _from_4(record: Fields, needs: Fields, read: Reader) -> None:
    """Traces get generations. `waited` has replaced `cold`."""
    for detail in _details(record):
        _remove(detail, "cold")
        if "traced" in detail:
            detail.setdefault("generation", 2 if "trace" in detail else 1)


def _from_7(record: Fields, needs: Fields, read: Reader) -> None:
    """The fields go with which 1.6 guessed what a task would write and call."""
    for detail in _details(record):
        _remove(detail, "build", "wrote")
    _remove(needs, "to")
    submitter = _fields(needs.get("by", {}))
    _remove(submitter, "mount", "sudo")
    if "server" in submitter:
        submitter["only"] = "it uses " + string(submitter.pop("server"))
    files = sequence(needs.pop("files", []))
    kept = [file for file in files if sequence(file)[0] != "//programs"]
    if kept:
        needs["files"] = kept


# By the former format. The others have only gained fields.
CONVERSIONS = {2: _from_2, 4: _from_4, 7: _from_7}
