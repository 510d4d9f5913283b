"""Records as JSON, on disk and between nodes. Pure (D6).

FIELDS, NEEDS, SUBMITTER and DETAIL list the JSON names with their parsers; encoding,
decoding and validation all use these tables. A record has exactly one text: keys are
sorted and default values are left out. So a field can be added without changing older
records. Older nodes refuse it, so it needs a new protocol version and storage format.
"""

from __future__ import annotations

import json
from functools import lru_cache
from operator import attrgetter
from typing import Iterable, Mapping, cast

import conditions
from conditions import Condition
from records.checks import (
    DIGEST,
    NUMBER,
    Parser,
    canonical,
    flag,
    many,
    mapping,
    matching,
    number_to,
    real,
    sequence,
    string,
    text_to,
)
from records.keys import KEY, LABEL, WRITER, hash64, is_name, run_order, split_key
from records.record import (
    NO_NEEDS,
    PROFILE_NAMES,
    Content,
    Detail,
    File,
    Home,
    Label,
    Layer,
    Needs,
    Phase,
    Record,
    Run,
    Workspace,
)
from records.submitter import MINE, NODE, REQUIREMENTS_MAX, Submitter

COMMAND_BYTES_MAX = 120000  # one argument of execve holds 128 KiB; files add names
NEEDS_BYTES_MAX = 600000  # as JSON; a record must fit into one frame
FILES_MAX = 10000  # of one task
CONDITIONS_MAX = FILES_MAX + 1000  # --keep-names adds one for each file
CONDITION_BYTES_MAX = 10000
PATH_BYTES_MAX = 5000
RUNS_MAX = 1000  # of one task; far more than retries and losses can produce
RETRIES_MAX = 100
GIVEN_UP_BYTES_MAX = 300
WORDS_CHARS = 500  # of a message in a record; a longer one is cut

parse_writer = matching(WRITER)
_key = matching(KEY)
_mode = number_to(0o777)
_path = text_to(PATH_BYTES_MAX)
_file_name = text_to(PATH_BYTES_MAX, 1)
_condition_text = text_to(CONDITION_BYTES_MAX)
_long_texts = many(text_to(COMMAND_BYTES_MAX), 10000)
_shared = lru_cache(maxsize=256)  # makes many equal values share one object


def _message(value: object) -> str:
    """Parse a message of ours, which may quote a path or an error of any length."""
    return string(value)[:WORDS_CHARS].replace("\0", " ")


def _name(value: object) -> str:
    name = string(value)
    if not is_name(name):
        raise ValueError("not allowed as an id")
    return name


@_shared
def parse_label(value: object) -> Label:
    """Parse NAME/KEY."""
    return Label(matching(LABEL)(value))


@_shared
def parse_home(value: object) -> Home:
    """Parse NODE:DIRECTORY."""
    return Home(_path(value))


def _optional_digest(value: object) -> str:
    return "" if value == "" else DIGEST(value)


def _content(value: object) -> Content:
    size, digest = sequence(value)
    return Content(NUMBER(size), _optional_digest(digest))


def _file(value: object) -> File:
    name, digest, size, mode = sequence(value)
    parse = _job_file if name in PROFILE_NAMES else _new_file
    return parse(name, digest, size, mode)


def _new_file(name: object, digest: object, size: object, mode: object) -> File:
    return File(_file_name(name), DIGEST(digest), NUMBER(size), _mode(mode))


_job_file = lru_cache(maxsize=256, typed=True)(_new_file)  # All its tasks have it.


def _layer(value: object) -> Layer:
    manifest, only = sequence(value)
    return Layer(DIGEST(manifest), many(_path, 10000)(only))


def _workspace(value: object) -> Workspace:
    layers, stdin, env, named, withheld, mirror, recipe, umask = sequence(value)
    return Workspace(
        layers=many(_layer, 10000)(layers),
        stdin=_optional_digest(stdin),
        env=_long_texts(env),
        named=_long_texts(named),
        withheld=_long_texts(withheld),
        mirror=flag(mirror),
        recipe=_long_texts(recipe),
        umask=None if umask is None else _mode(umask),
    )


def _build(value: object) -> tuple[str, int]:
    name, size = sequence(value)
    return _path(name), NUMBER(size)


def _link(value: object) -> tuple[str, str]:
    path, target = sequence(value)
    if not conditions.relative_inside(_path(path)):
        raise ValueError("not a path in a workspace")
    return _path(path), _path(target)


@_shared
def _decode_submitter(text: object) -> Submitter:
    values: dict[str, object] = dict(zip(SUBMITTER, Submitter()))
    for name, each in mapping(json.loads(string(text))).items():
        values[name] = SUBMITTER[name](each)
    return Submitter._make(values.values())


@_shared
def _encode_submitter(submitter: Submitter) -> dict[str, object]:
    return _unusual(SUBMITTER, submitter, Submitter())


def _condition(value: object) -> Condition:
    condition = Condition(_condition_text(value))
    if condition.kind in conditions.ON_ONE_TASK:
        if not (condition.is_on_job and LABEL.fullmatch(condition.argument)):
            split_key(condition.argument)
    return condition


def _runs(value: object) -> dict[str, Run]:
    encoded, runs = mapping(value), {}
    if len(encoded) > RUNS_MAX:
        raise ValueError("too many runs")
    for run_key, run in encoded.items():
        run_order(run_key)
        worker, inc, phase, detail = sequence(run)
        runs[run_key] = Run(
            parse_writer(worker),
            NUMBER(inc),
            Phase(NUMBER(phase)),
            parse_detail(mapping(detail)),
        )
    return runs


def parse_detail(detail: Mapping[str, object]) -> Detail:
    """Return a run's details in the one form that all copies have."""
    return cast(Detail, {name: DETAIL[name](value) for name, value in detail.items()})


@lru_cache(maxsize=256)
def encode_needs(needs: Needs) -> str:
    """Return the JSON text of needs, or raise ValueError if they exceed a limit."""
    fields = _unusual(NEEDS, needs._replace(submitter=None), NO_NEEDS)
    if needs.submitter is not None:
        fields["by"] = _encode_submitter(needs.submitter)
    return canonical(fields)


@lru_cache(maxsize=256)
def text_of_needs(needs: Needs) -> str:
    """Return the JSON text of a record's needs, which have been checked already."""
    values = zip(NEEDS, needs, NO_NEEDS)
    fields: dict[str, object] = {
        n: value for n, value, usual in values if value != usual
    }
    if needs.submitter is not None:
        fields["by"] = _encode_submitter(needs.submitter)
    return canonical(fields)


def _unusual(
    table: Mapping[str, Parser[object]],
    values: Iterable[object],
    defaults: Iterable[object],
) -> dict[str, object]:
    """Check the values that differ from their defaults; return them by JSON name."""
    fields = zip(table.items(), values, defaults)
    return {name: parse(each) for (name, parse), each, usual in fields if each != usual}


@lru_cache(maxsize=256)
def decode_needs(text: object) -> Needs:
    """Read what `encode_needs` wrote; equal texts give the same object."""
    values: dict[str, object] = dict(zip(NEEDS, NO_NEEDS))
    for name, value in mapping(json.loads(string(text))).items():
        values[name] = NEEDS[name](value)
    return Needs._make(values.values())


NEEDS: dict[str, Parser[object]] = {  # in the order of the fields of Needs
    "mem": NUMBER,
    "cores": number_to(1000000, 1),
    "sto": NUMBER,
    "con": flag,
    "if": many(_condition, CONDITIONS_MAX),
    "files": many(_file, FILES_MAX),
    "keep": flag,
    "time": real,
    "try": number_to(RETRIES_MAX),
    "pri": number_to(1 << 31, -(1 << 31)),
    "res": _path,
    "ws": _workspace,
    "own": number_to(255),
    "by": lambda value: _decode_submitter(canonical(value)),  # a job shares one
}
SUBMITTER: dict[str, Parser[object]] = {  # in the order of the fields of Submitter
    "id": text_to(1000),
    "os": text_to(1000),
    "use": matching(f"{MINE}|{NODE}"),
    "one": flag,
    "req": many(_path, REQUIREMENTS_MAX),
    "far": many(_path, REQUIREMENTS_MAX),
    "size": many(_build, REQUIREMENTS_MAX),
    "exe": flag,
    "ln": many(_link, REQUIREMENTS_MAX),
    "var": text_to(64),
    "rep": flag,
}
DETAIL: dict[str, Parser[object]] = {  # the fields of Detail
    "node": _shared(_message),
    "at": real,
    "why": _message,
    "exit": number_to(255),
    "cause": _message,
    "end": real,
    "took": real,
    "out": _content,
    "err": _content,
    "left": _content,
    "large": many(_file, 1000),
    "borrowed": flag,
    "cpu": real,
    "peak": NUMBER,
    "lack": _message,
    "sign": _message,
    "blame": _message,
}
FIELDS: dict[str, tuple[str, Parser[object]]] = {  # JSON name -> attribute of Record
    "k": ("key", _key),
    "o": ("order", NUMBER),
    "by": ("adder", _shared(text_to(300))),
    "at": ("added", real),
    "id": ("name", _name),
    "label": ("label", parse_label),
    "re": ("origin", _key),
    "home": ("home", parse_home),
    "c": ("command", text_to(COMMAND_BYTES_MAX, 1)),
    "n": ("needs", decode_needs),
    "del": ("deleted", flag),
    "gu": ("given_up", text_to(GIVEN_UP_BYTES_MAX)),
    "up": ("upheld", flag),
    "got": ("brought", _message),
    "fail": ("undelivered", _message),
    "val": ("value", text_to(COMMAND_BYTES_MAX)),
    "runs": ("runs", _runs),
}
_values_of = attrgetter(*(attribute for attribute, _ in FIELDS.values()))
_DEFAULTS = _values_of(Record())


def text_of(record: Record) -> str:
    """Return the JSON text that a record has on disk and between nodes."""
    values = zip(FIELDS, _values_of(record), _DEFAULTS)
    fields = {name: value for name, value, default in values if value != default}
    if "n" in fields:
        fields["n"] = text_of_needs(record.needs)
    return canonical(fields)


class LazyText:
    """A record that `str` encodes, so that the disk's thread encodes long lists."""

    __slots__ = ("_record",)

    def __init__(self, record: Record) -> None:
        self._record = record

    def __str__(self) -> str:
        return text_of(self._record)


def decode(text: str) -> Record:
    """Make a record from its JSON text, or raise ValueError (D9)."""
    record, name = Record(), "a record"
    try:
        text.encode("ascii")  # Hashes, disks and packed records rely on this.
        # The key and the command are required: their empty defaults are refused.
        for name, value in {"k": "", "c": "", **json.loads(text)}.items():
            attribute, parse = FIELDS[name]
            setattr(record, attribute, parse(value))
    except KeyError as unknown:
        raise ValueError(f"this version knows no field {unknown!s:.50}") from None
    # A peer can send anything, so each of these errors means a malformed record.
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as why:
        raise ValueError(f"{name:.50} is not valid: {why!r:.200}") from None
    record.digest = hash64(text)
    return record
