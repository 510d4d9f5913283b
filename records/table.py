"""The records of a queue by key, with most of them compressed. Pure (D6)."""

from __future__ import annotations

import sys
from itertools import chain, islice
from struct import Struct
from typing import Iterator, Mapping, TypeVar, overload

from records.encoding import decode, parse_home, parse_label, string_field, text_of
from records.folding import MODEL_BYTES, Folder, compress, expand
from records.keys import hash64
from records.record import Record, State, derive

T = TypeVar("T")

_HEAD = Struct("!QBBd")  # of a packed record: its order, state, model and end
_STATES = list(State)
UNFOLDED = 1000  # live tasks, beyond which waiting ones are folded
MODELS_MAX = 256  # They are never freed, and their number must fit a byte.
# A packed record above POOR_BYTES is unlike its model, probably that of another job.
POOR_BYTES = 158
# A new model is made after this many bytes of such records for each existing model. So
# the first jobs get theirs soon, and the models still last for 255 MiB of such records.
WASTE_BYTES_PER_MODEL = 8 << 10
# The latest finished records stay unpacked too, because the disk, the peers and
# deliveries ask for them.
RECENT_MAX, BUSY_FACTOR = 32, 16  # Ranges end at once, so a busy node keeps more.


class Records(Mapping[str, Record]):
    """The records by key. Each look-up of a packed one returns a new object."""

    def __init__(self, names: Mapping[str, list[str]]) -> None:
        self.names = names  # a user's own id -> keys
        self.live: dict[str, Record] = {}  # tasks that wait or run
        self.packed: dict[str, bytes] = {}  # the others, in the order they finished
        self._models: list[bytes] = []  # zlib dictionaries; new records use the last
        self._waste = 0  # bytes of poorly packed records since that one
        self._recent: dict[str, tuple[Record, str]] = {}  # by key, with their texts
        self._folder = Folder()
        self._by_age: list[str] | None = None
        self._away: set[str] = set()  # those of them that have yet to be delivered

    def __getitem__(self, key: str) -> Record:
        record = self.live.get(key)
        if record is None:
            recent = self._recent.get(key)
            record = recent[0].copy() if recent else decode(self.text(key))
            record.state = derive(record)
            record.same = self.names.get(record.name, ())
        return record

    @overload
    def get(self, key: str) -> Record | None: ...

    @overload
    def get(self, key: str, default: T) -> Record | T: ...

    def get(self, key: str, default: object = None) -> object:
        """Return a record or `default`, without the exception that Mapping catches."""
        return self[key] if key in self.packed else self.live.get(key, default)

    def __contains__(self, key: object) -> bool:
        return key in self.live or key in self.packed

    def __len__(self) -> int:
        return len(self.live) + len(self.packed)

    def __iter__(self) -> Iterator[str]:
        return chain(self.packed, self.live)

    def index_fields(self, key: str) -> Record:
        """Return a live record, or else one with only the fields that indexes use.

        Those are its key, order, state, hash, id, serials, job, first try and home.
        Unpacking all of it takes ten times as long.
        """
        if key in self.live:
            return self.live[key]
        order, _, state = self.head(key)
        text = self.text(key)
        record = Record(key, order)
        record.state = state
        record.digest = hash64(text)
        record.name, record.origin = string_field(text, "id"), string_field(text, "re")
        if record.name:
            record.serial = string_field(text, "no")
            record.aliases = string_field(text, "nos")
        label, home = string_field(text, "label"), string_field(text, "home")
        record.label = parse_label(label) if label else record.label
        record.home = parse_home(home) if home else record.home
        return record

    def text(self, key: str) -> str:
        """Return a record as its JSON text."""
        if key in self.live:
            return self.live[key].text or text_of(self.live[key])
        if key in self._recent:
            return self._recent[key][1]
        _, _, model, _ = _HEAD.unpack_from(self.packed[key])
        return expand(self.packed[key][_HEAD.size :], self._models[model])

    def fold(self, record: Record, text: str) -> None:
        """Have a waiting task take less memory, if many others are before it."""
        if len(self.live) > UNFOLDED and record.needs.files and not record.runs:
            self._folder.fold(record, text)

    def pack(self, key: str, text: str) -> None:
        """Keep a record as compressed text: 100,000 of them take about 25 MiB."""
        record = self.live.pop(key)
        if not self.live:
            self.live.clear()  # Only this gives the dictionary's memory back.
        data = text.encode("ascii")
        state = _STATES.index(record.state)
        models = len(self._models)
        if self._waste >= models * WASTE_BYTES_PER_MODEL and models < MODELS_MAX:
            self._models.append(data[-MODEL_BYTES:])
            self._waste = 0
        head = _HEAD.pack(record.order, state, len(self._models) - 1, record.ended_at())
        self.packed[key] = head + compress(data, self._models[-1])
        if len(self.packed[key]) > POOR_BYTES:
            self._waste += len(self.packed[key])
        self._recent[key] = record, text
        if record.is_away:
            self._away.add(key)
        most = RECENT_MAX * (BUSY_FACTOR if self.live or self._away else 1)
        while len(self._recent) > most:
            self._drop_recent(next(iter(self._recent)))

    def unpack(self, key: str) -> None:
        """Forget the packed form of a record that has changed, or is gone."""
        if self.packed.pop(key, None) is not None:
            self._drop_recent(key)

    def _drop_recent(self, key: str) -> None:
        self._recent.pop(key, None)
        self._away.discard(key)

    def head(self, key: str) -> tuple[int, str, State]:
        """Return a record's order, key and state, without unpacking it."""
        if key in self.live:
            return self.live[key].order, key, self.live[key].state
        order, state, _, _ = _HEAD.unpack_from(self.packed[key])
        return order, key, _STATES[state]

    def ended_at(self, key: str) -> float:
        """Return `Record.ended_at` without unpacking; 0 if the record is gone."""
        if key in self.packed:
            return float(_HEAD.unpack_from(self.packed[key])[-1])
        return self.live[key].ended_at() if key in self.live else 0.0

    def sort_by_end(self) -> None:
        """Put the packed records in order, which the disk does not keep."""
        self.packed = {
            k: self.packed[k] for k in sorted(self.packed, key=self.ended_at)
        }

    def by_age(self) -> list[str]:
        """Return all keys, oldest first. The list is kept while it only grows."""
        if self._by_age is None:
            self._by_age = [key for _, key, _ in sorted(self.heads())]
        return self._by_age

    def on_membership(self, record: Record, is_gone: bool) -> None:
        """Learn that a record is about to come, or to go."""
        keys = self._by_age
        if (
            keys
            and not is_gone
            and self.head(keys[-1])[:2] < (record.order, record.key)
        ):
            keys.append(record.key)
        else:
            self._by_age = None

    def latest(self, count: int) -> list[str]:
        """Return the keys of the last few packed records, by their ends."""
        if sys.version_info < (3, 8):  # A dictionary cannot be reversed.
            return list(self.packed)[-count:]
        return list(islice(reversed(self.packed), count))[::-1]

    def heads(self) -> Iterator[tuple[int, str, State]]:
        """Yield the order, key and state of each record, without unpacking any."""
        for key, packed in self.packed.items():
            order, state, _, _ = _HEAD.unpack_from(packed)
            yield order, key, _STATES[state]
        for key, record in self.live.items():
            yield record.order, key, record.state
