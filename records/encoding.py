"""Records as JSON, on disk and between nodes. Pure (D6).

FIELDS and DETAIL list the JSON names with their parsers, as NEEDS does in needs.py;
encoding, decoding and validation all use these tables. A record has exactly one text:
keys are sorted and default values are left out. So a field can be added without
changing older records. Older nodes refuse it, so it needs a new protocol and format.
"""

from __future__ import annotations

import json
from functools import lru_cache
from operator import attrgetter
from typing import Mapping, cast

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
from records.keys import KEY, LABEL, RUN_KEY, WRITER, hash64, is_name, run_order
from records.needs import (
    COMMAND_BYTES_MAX,
    FILES_MAX,
    decode_needs,
    parse_file,
    parse_optional_digest,
    parse_path,
    shared,
    text_of_needs,
)
from records.noted_disks import parse_accepted
from records.record import Content, Detail, Home, Label, OutputFile, Phase, Record, Run
from records.spans import SPANS, Spans

RUNS_MAX = 1000  # of one task; far more than retries and losses can produce
ALIASES_MAX = 100  # of one task; each is a node that has added it unaware of the others
GIVEN_UP_BYTES_MAX = 300
WORDS_CHARS = 500  # of a message in a record; a longer one is cut

_read_at = json.JSONDecoder().raw_decode
parse_writer = matching(WRITER)
_key = matching(KEY)
_run_key = matching(RUN_KEY)


def _message(value: object) -> str:
    """Parse a message of ours, which may quote a path or an error of any length."""
    return string(value)[:WORDS_CHARS].replace("\0", " ")


def _name(value: object) -> str:
    name = string(value)
    if not is_name(name):
        raise ValueError("not allowed as an id")
    return name


@shared
def parse_label(value: object) -> Label:
    """Parse NAME/KEY."""
    return Label(matching(LABEL)(value))


@shared
def parse_home(value: object) -> Home:
    """Parse NODE:DIRECTORY."""
    return Home(parse_path(value))


@shared
def _spans(value: object) -> Spans:
    return Spans(matching(SPANS)(value))


def _aliases(value: object) -> str:
    return " ".join(sorted(set(many(_key, ALIASES_MAX)(string(value).split()))))


def _content(value: object) -> Content:
    size, digest = sequence(value)
    return Content(NUMBER(size), parse_optional_digest(digest))


def _output_file(value: object) -> OutputFile:
    serial, node, path, start, is_filtered, *numbers, is_tagged = sequence(value)
    first, last, tasks, seen = map(NUMBER, numbers)
    where = text_to(1000)(node), parse_path(path), NUMBER(start), flag(is_filtered)
    return OutputFile(NUMBER(serial), *where, first, last, tasks, seen, flag(is_tagged))


def _runs(value: object) -> dict[str, Run]:
    encoded = mapping(value)
    runs = {}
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


DETAIL: dict[str, Parser[object]] = {  # the fields of Detail
    "node": shared(_message),
    "at": real,
    "why": _message,
    "original": _run_key,
    "sealed": flag,
    "breach": flag,
    "printed": flag,
    "inherits": NUMBER,
    "leads": real,
    "behind": shared(_run_key),
    "exit": number_to(255),
    "cause": _message,
    "end": real,
    "took": real,
    "out": _content,
    "err": _content,
    "left": _content,
    "large": many(parse_file, 1000),
    "home": flag,
    "borrowed": flag,
    "cpu": real,
    "peak": NUMBER,
    "oom": flag,
    "way": matching("full|local|directory|direct"),
    "caller": shared(text_to(1000)),
    "trace": _content,
    "safety": flag,
    "budget": NUMBER,
    "traced": _content,
    "generation": NUMBER,
    "waited": real,
    "untraced": flag,
    "covered": flag,
    "whole": many(DIGEST, FILES_MAX),
    "nospace": flag,
    "connected": flag,
    "lack": _message,
    "void": _message,
    "missed": parse_path,
    "beyond": flag,
    "awaits": matching("files|programs|disk"),
    "sign": _message,
    "blame": _message,
    "filled": _message,
    "room": NUMBER,
    "crowded": flag,
}
FIELDS: dict[str, tuple[str, Parser[object]]] = {  # JSON name -> attribute of Record
    "k": ("key", _key),
    "o": ("order", NUMBER),
    "by": ("adder", shared(text_to(300))),
    "who": ("account", shared(text_to(3000))),
    "at": ("added", lru_cache(maxsize=1, typed=True)(real)),
    "id": ("name", _name),
    "label": ("label", parse_label),
    "re": ("origin", _key),
    "home": ("home", parse_home),
    "c": ("command", text_to(COMMAND_BYTES_MAX, 1)),
    "n": ("needs", decode_needs),
    "del": ("deleted", flag),
    "gu": ("given_up", text_to(GIVEN_UP_BYTES_MAX)),
    "up": ("upheld", flag),
    "free": ("released", flag),
    "stop": ("cancelled", flag),
    "got": ("brought", _message),
    "fail": ("undelivered", _message),
    "fails": ("setbacks", NUMBER),
    "disks": ("accepted", parse_accepted),
    "lost": ("lost_attempt", NUMBER),
    "won": ("winner", _run_key),
    "waits": ("waits", NUMBER),
    "over": ("job_end", real),
    "map": ("template", text_to(COMMAND_BYTES_MAX)),
    "to": ("output", _output_file),
    "val": ("value", text_to(COMMAND_BYTES_MAX)),
    "no": ("serial", _key),
    "nos": ("aliases", _aliases),
    "with": ("siblings", _spans),
    "for": ("awaited", _spans),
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


def string_field(text: str, name: str) -> str:
    """Search a record's text for a field. Within a string, each quote is escaped."""
    start = text.find(f'"{name}":"')
    return "" if start < 0 else string(_read_at(text, start + len(name) + 3)[0])


class LazyText:
    """A record that `str` encodes, so that the disk's thread encodes long lists."""

    __slots__ = ("_record",)

    def __init__(self, record: Record) -> None:
        self._record = record

    def __str__(self) -> str:
        return self._record.text or text_of(self._record)


def decode(text: str) -> Record:
    """Make a record from its JSON text, or raise ValueError (D9)."""
    record = Record()
    name = "a record"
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
