"""What a task asks for, and how that is written as JSON. Pure (D6).

A field of Needs has its JSON name and its parser in NEEDS. Default values are left out
of the text, so a field can be added without changing older records.
"""

from __future__ import annotations

import json
import re
from functools import lru_cache
from typing import Iterable, Mapping

import conditions
from conditions import Condition, ConditionKind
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
from records.compat import NamedTuple
from records.digests import is_in_place
from records.features import parse_features
from records.keys import LABEL, split_key
from records.noted_disks import Disks, parse_disks
from records.submitter import (
    DIRECTORY_NAME,
    GIVEN_NAME,
    IF_ASKED,
    IN_TURN,
    KEEP,
    MINE,
    MISSES_MAX,
    NEARBY_NAME,
    NODE,
    REMOVE,
    REQUIREMENTS_MAX,
    SIDE_BY_SIDE,
    USUAL,
    VARIABLES_NAME,
    Submitter,
)
from records.tickets import TICKET

# The names of the inputs that describe the caller's machine. They do not become files
# in the task's directory.
PROFILE_NAMES = (VARIABLES_NAME, DIRECTORY_NAME)
MANIFEST_NAME = "(inputs)"  # stands in `Needs.files` where a file's name would
_JOB_FILES = MANIFEST_NAME, NEARBY_NAME, *PROFILE_NAMES  # Many tasks have the same.
_SHOWN_KINDS = {GIVEN_NAME: "variables", NEARBY_NAME: "files"}


class File(NamedTuple):
    """A content with the name and the mode bits under which a task knows it."""

    name: str
    digest: str  # SHA-256 in hex
    size: int
    mode: int

    @property
    def shown(self) -> str:
        """What messages call it."""
        if self.name.startswith("//"):
            kind = _SHOWN_KINDS.get(self.name, self.name.lstrip("/"))
            return f"the list of the caller's {kind}"
        return self.name


class Layer(NamedTuple):
    """One manifest of a workspace. Later layers override earlier ones."""

    manifest: str  # its digest; the content is one of the task's `Needs.files`
    only: tuple[str, ...] = ()  # the paths to take from it; (): all


class Workspace(NamedTuple):
    """How to build the private directory of a task, and what else it is given."""

    layers: tuple[Layer, ...] = ()
    stdin: str = ""  # the digest of its standard input, one of `Needs.files`
    env: tuple[
        str, ...
    ] = ()  # NAME=VALUE, or NAME if the file GIVEN_NAME has the values
    # Paths and patterns that the command names. If some match results of the tasks that
    # it runs after, it receives only those; otherwise it receives all of them.
    named: tuple[str, ...] = ()
    withheld: tuple[str, ...] = ()  # paths that the command names but were not sent
    mirror: bool = False  # --mirror; see `removes_at_home` in ways.py
    recipe: tuple[str, ...] = ()  # what leoronic_retry needs to read the inputs again
    umask: int | None = None  # the caller's; None if that is unknown


class LargeData(NamedTuple):
    """How a task's large inputs are handled, so that they fill no disk (D23)."""

    is_large: bool = False  # Its call's inputs exceed the limit, or are read in place.
    # The digests of large files that all tasks share. A view may read them in parts.
    divisible: tuple[str, ...] = ()
    # The size of the files in place that are too many for `Needs.files`. Only their
    # manifest lists them, and a worker gets them from the caller.
    unlisted_bytes: int = 0


class StartTime(NamedTuple):
    """The start time of --at, as the adding comrade saw it; see countdowns.py."""

    text: str  # as typed
    delay_s: float = 0.0  # from the add until the start
    writer: str = ""  # the process that added the task
    due: float = 0.0  # by the monotonic clock of that process
    node: str = ""  # the id of that process's node
    wall: float = 0.0  # by the wall clock of that node

    @property
    def name(self) -> str:
        """The identifier of this start time, which is unique in the cluster."""
        return f"{self.writer}@{self.due}"


class Needs(NamedTuple):
    """What a task asks for. Tasks with equal needs share one object."""

    memory: int = 0  # bytes
    cores: int = 1
    storage: int = 0  # bytes
    concurrency: bool = True
    conditions: tuple[Condition, ...] = ()
    files: tuple[File, ...] = ()
    keep_names: bool = False
    timeout: float = 0.0  # seconds; 0: none
    retries: int = 0
    priority: int = 0
    # For a task with a private directory: patterns for the results that go home, joined
    # by ';'. None: the task runs in its node's working directory.
    results: str | None = None
    workspace: Workspace | None = None  # if `results` is set
    # An exit code by which the command says that it failed on a healthy node; 0: none.
    own_failure: int = 0
    # None: the task has its node's programs and variables, whatever they are.
    submitter: Submitter | None = None
    # The command as it was typed, which is the one to run in a view. It is set only if
    # paths in the record's command were redirected to the workspace.
    typed: str = ""
    merges_output: bool = False  # The caller has one file for stdout and stderr.
    race: bool = False  # An idle core may run a second copy; see racing.py.
    at_most: int = 0  # the limit on simultaneous runs of its job; 0: none
    resources: tuple[tuple[str, int], ...] = ()  # counted resources, sorted by name
    start: StartTime | None = None
    data: LargeData = LargeData()
    halt: int = 0  # with --halt: a number that grows from call to call; see halting.py
    ticket: str = ""  # of a map's task; see tickets.py
    disks: Disks = ()  # of the caller's machine; see Record.disks
    # Only for a seven-field task; see preferring.py. The requirements that its command
    # cannot do without, and whether another task has added it.
    programs: tuple[str, ...] = ()
    is_nested: bool = False
    # The caller's standard input was not sent, so the task fails if it reads its own.
    lacks_input: bool = False
    # If the task ends with its caller: the id that the caller's node had at the add.
    # Only a node that runs the task copies its inputs from there (D26).
    keeper: str = ""
    # The manifest of the small files that the task does not name. It stays on the
    # caller's node, unless a plain workspace fetches it (D26).
    nearby: File | None = None

    @property
    def common(self) -> Needs:
        """These needs without what differs between the tasks of one map."""
        return self._replace(
            files=(), workspace=None, typed="", ticket="", data=NO_NEEDS.data
        )

    @property
    def stored_files(self) -> tuple[File, ...]:
        """All that its add has stored."""
        return (*self.files, self.nearby) if self.nearby else self.files

    @property
    def has_workspace(self) -> bool:
        """Whether the task runs in a private directory, not in its node's."""
        return self.results is not None

    @property
    def allows_copies(self) -> bool:
        """Whether a run may get a second copy. Without --race, that is sealed."""
        submitter = self.submitter
        conditions = self.worker_conditions
        if submitter and (submitter.is_for_one_machine or not submitter.may_repeat):
            return False
        if self.race:
            return all(each.kind is not ConditionKind.IS for each in conditions)
        if submitter is None or conditions or self.at_most or self.resources:
            return False
        uses_nodes_programs = submitter.programs == NODE or submitter.foreign
        return submitter.serves_views and not (submitter.is_pool or uses_nodes_programs)

    @property
    def worker_conditions(self) -> tuple[Condition, ...]:
        """The conditions that each node decides for itself."""
        if not self.conditions:
            return ()
        return tuple([each for each in self.conditions if each.kind.is_worker])

    @property
    def queue_conditions(self) -> list[Condition]:
        """The conditions on other tasks."""
        return [each for each in self.conditions if not each.kind.is_worker]

    @property
    def written_conditions(self) -> tuple[Condition, ...]:
        """The conditions without those that --keep-names implies."""
        implied = ConditionKind.MAY_PLACE
        return tuple(each for each in self.conditions if each.kind is not implied)

    @property
    def after(self) -> tuple[str, ...]:
        """The keys of the tasks and the labels of the jobs that must succeed first."""
        after = ConditionKind.AFTER
        return tuple([each.argument for each in self.conditions if each.kind is after])

    @property
    def receives_results(self) -> bool:
        """Whether the results of the tasks in `after` are laid over its inputs."""
        if self.submitter is not None and self.submitter.follows_delivery:
            return False
        return bool(self.after) and self.workspace is not None

    @property
    def disk(self) -> int:
        """The bytes that must be free where the task runs: STORAGE and its files."""
        if not self.files:
            return self.storage
        sizes = [file.size for file in self.files if file.name not in PROFILE_NAMES]
        return self.storage + sum(sizes) + self.data.unlisted_bytes

    def is_from(self, lasting_id: str) -> bool:
        """Return whether a node is the task's submitter."""
        return self.submitter is not None and self.submitter.node == lasting_id

    def disk_on(self, lasting_id: str, has_view: bool) -> int:
        """Return `disk` without the inputs that need no room on a node."""
        data = self.data
        if not any(data):
            return self.disk
        is_at_home = self.is_from(lasting_id)
        if not has_view:
            piece = self.piece
            return self.disk - (piece.size if piece and is_at_home else 0)
        if data.is_large and is_at_home:
            layers = self.workspace.layers if self.workspace else ()
            copied = {layer.manifest for layer in layers}
            return self.storage + sum(
                [f.size for f in self.files if f.digest in copied]
            )
        shared = [file.size for file in self.files if file.digest in data.divisible]
        return self.disk - sum(shared) - data.unlisted_bytes

    @property
    def reads_in_place(self) -> bool:
        """Whether the caller has to leave some of its inputs alone."""
        digests = (file.digest for file in self.files)
        return bool(self.data.unlisted_bytes) or any(map(is_in_place, digests))

    @property
    def piece(self) -> File | None:
        """Its standard input, if that is a piece of the file with that name."""
        digest = self.workspace.stdin if self.workspace else ""
        files = self.files if is_in_place(digest) else ()
        return next((file for file in files if file.digest == digest), None)

    def file(self, name: str) -> File | None:
        """Return the file with this name, if it has one."""
        return next((file for file in self.files if file.name == name), None)


NO_NEEDS = Needs()


# --- as JSON --------------------------------------------------------------------------


COMMAND_BYTES_MAX = 120000  # one argument of execve holds 128 KiB; files add names
NEEDS_BYTES_MAX = 600000  # as JSON; a record must fit into one frame
FILES_MAX = 10000  # of one task
CONDITIONS_MAX = FILES_MAX + 1000  # --keep-names adds one for each file
CONDITION_BYTES_MAX = 10000
PATH_BYTES_MAX = 5000
RETRIES_MAX = 100
PROGRAMS_MAX = 20  # that one seven-field task prefers to find
RESOURCES_MAX, UNITS_MAX = 100, 1000  # kinds of one node or task; units of each
RESOURCE_NAME = re.compile("[a-z][a-z0-9_]{0,39}")
_mode = number_to(0o777)
parse_path = text_to(PATH_BYTES_MAX)
_file_name = text_to(PATH_BYTES_MAX, 1)
_condition_text = text_to(CONDITION_BYTES_MAX)
_long_texts = many(text_to(COMMAND_BYTES_MAX), 10000)
_paths = many(parse_path, 10000)
_digests = many(DIGEST, FILES_MAX)
shared = lru_cache(maxsize=256)  # makes many equal values share one object
NEEDS_CACHED = 64  # Each call has its own, which take a few KiB.


def parse_optional_digest(value: object) -> str:
    return "" if value == "" else DIGEST(value)


def parse_file(value: object) -> File:
    name, digest, size, mode = sequence(value)
    parse = _job_file if name in _JOB_FILES else _new_file
    return parse(name, digest, size, mode)


def _new_file(name: object, digest: object, size: object, mode: object) -> File:
    return File(_file_name(name), DIGEST(digest), NUMBER(size), _mode(mode))


_job_file = lru_cache(maxsize=256, typed=True)(_new_file)  # shared by a job's tasks


def _layer(value: object) -> Layer:
    manifest, only = sequence(value)
    return Layer(DIGEST(manifest), _paths(only))


_layers = many(_layer, 10000)


def _workspace(value: object) -> Workspace:
    layers, stdin, env, named, withheld, mirror, recipe, umask = sequence(value)
    return Workspace(
        layers=_layers(layers),
        stdin=parse_optional_digest(stdin),
        env=_long_texts(env),
        named=_long_texts(named),
        withheld=_long_texts(withheld),
        mirror=flag(mirror),
        recipe=_long_texts(recipe),
        umask=None if umask is None else _mode(umask),
    )


def parse_resource(value: object) -> tuple[str, int]:
    name, count = sequence(value)
    return matching(RESOURCE_NAME)(name), number_to(UNITS_MAX, 1)(count)


def _start_time(value: object) -> StartTime:
    text, delay_s, writer, due, node, wall = sequence(value)
    word = text_to(100)
    return StartTime(
        word(text), real(delay_s), word(writer), real(due), word(node), real(wall)
    )


def _large_data(value: object) -> LargeData:
    is_large, divisible, unlisted_bytes = sequence(value)
    return LargeData(flag(is_large), _digests(divisible), NUMBER(unlisted_bytes))


def _build(value: object) -> tuple[str, int]:
    name, size = sequence(value)
    return parse_path(name), NUMBER(size)


def _link(value: object) -> tuple[str, str]:
    path, target = sequence(value)
    if not conditions.relative_inside(parse_path(path)):
        raise ValueError("not a path in a workspace")
    return parse_path(path), parse_path(target)


@lru_cache(maxsize=NEEDS_CACHED)
def _decode_submitter(text: object) -> Submitter:
    values: dict[str, object] = dict(zip(SUBMITTER, _UNSTORED))
    for name, each in mapping(json.loads(string(text))).items():
        values[name] = SUBMITTER[name](each)
    return Submitter._make(values.values())


@lru_cache(maxsize=NEEDS_CACHED)
def _encode_submitter(submitter: Submitter) -> dict[str, object]:
    return _unusual(SUBMITTER, submitter, _UNSTORED)


def _condition(value: object) -> Condition:
    condition = Condition(_condition_text(value))
    if condition.kind in conditions.ON_ONE_TASK:
        if not (condition.is_on_job and LABEL.fullmatch(condition.argument)):
            split_key(condition.argument)
    return condition


@lru_cache(maxsize=NEEDS_CACHED)
def _checked_submitter(submitter: Submitter) -> Submitter:
    return _decode_submitter(canonical(_encode_submitter(submitter)))


@lru_cache(maxsize=NEEDS_CACHED)
def checked_needs(needs: Needs) -> Needs:
    """Return needs as a peer would read them; ValueError if they exceed a limit."""
    values = _USUAL_NEEDS.copy()
    values.update(_unusual(_NEEDS_IN_ORDER, needs._replace(submitter=None), NO_NEEDS))
    values["by"] = needs.submitter and _checked_submitter(needs.submitter)
    return Needs._make(values.values())


@lru_cache(maxsize=NEEDS_CACHED)
def encode_needs(needs: Needs) -> str:
    """Return the JSON text of needs, or raise ValueError if they exceed a limit."""
    fields = _unusual(_NEEDS_IN_ORDER, needs._replace(submitter=None), NO_NEEDS)
    if needs.submitter is not None:
        fields["by"] = _encode_submitter(needs.submitter)
    return canonical(fields)


@lru_cache(maxsize=NEEDS_CACHED)
def text_of_needs(needs: Needs) -> str:
    """Return the JSON text of a record's needs, which have been checked already."""
    values = zip(_NEEDS_IN_ORDER, needs, NO_NEEDS)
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


@lru_cache(maxsize=NEEDS_CACHED)
def decode_needs(text: object) -> Needs:
    """Read what `encode_needs` wrote; equal texts give the same object."""
    values = _USUAL_NEEDS.copy()
    values["by"], rest = _submitters.split(string(text))
    for name, value in mapping(json.loads(rest)).items():
        values[name] = _NEEDS_IN_ORDER[name](value)
    return Needs._make(values.values())


class _SubmitterReader:
    """Reads the start of the needs' text, which the tasks of one add have in common."""

    def __init__(self) -> None:
        self._latest: tuple[str, Submitter | None] = ("{", None)

    def split(self, text: str) -> tuple[Submitter | None, str]:
        """Return the submitter if the text begins with one, and the other fields."""
        start, submitter = self._latest
        if submitter is None or not text.startswith(start):
            if not text.startswith(_SUBMITTER_FIELD):
                return None, text
            end = json.JSONDecoder().raw_decode(text, len(_SUBMITTER_FIELD))[1]
            if not text.startswith(',"', end):
                return None, text
            submitter = _decode_submitter(text[len(_SUBMITTER_FIELD) : end])
            start = text[: end + 2]
            self._latest = start, submitter
        return submitter, '{"' + text[len(start) :]


_SUBMITTER_FIELD = '{"by":'
_submitters = _SubmitterReader()


NEEDS: dict[str, tuple[str, Parser[object]]] = {  # field of Needs -> JSON name, parser
    "memory": ("mem", NUMBER),
    "cores": ("cores", number_to(1000000, 1)),
    "storage": ("sto", NUMBER),
    "concurrency": ("con", flag),
    "conditions": ("if", many(_condition, CONDITIONS_MAX)),
    "files": ("files", many(parse_file, FILES_MAX)),
    "keep_names": ("keep", flag),
    "timeout": ("time", real),
    "retries": ("try", number_to(RETRIES_MAX)),
    "priority": ("pri", number_to(1 << 31, -(1 << 31))),
    "results": ("res", parse_path),
    "workspace": ("ws", _workspace),
    "own_failure": ("own", number_to(255)),
    "submitter": ("by", lambda value: _decode_submitter(canonical(value))),
    "typed": ("typed", text_to(COMMAND_BYTES_MAX)),
    "merges_output": ("merge", flag),
    "race": ("race", flag),
    "at_most": ("most", NUMBER),
    "resources": ("units", many(parse_resource, RESOURCES_MAX)),
    "start": ("start", _start_time),
    "data": ("data", _large_data),
    "halt": ("halt", NUMBER),
    "ticket": ("slip", matching(TICKET)),
    "disks": ("disks", parse_disks),
    "programs": ("prog", many(parse_path, PROGRAMS_MAX)),
    "is_nested": ("nested", flag),
    "lacks_input": ("unsent", flag),
    "keeper": ("keeper", text_to(100)),
    "nearby": ("near", parse_file),
}
_NEEDS_IN_ORDER = dict(NEEDS[field] for field in Needs._fields)
_USUAL_NEEDS: dict[str, object] = dict(zip(_NEEDS_IN_ORDER, NO_NEEDS))
SUBMITTER: dict[str, Parser[object]] = {  # in the order of the fields of Submitter
    "id": text_to(1000),
    "os": text_to(1000),
    "use": matching(f"{USUAL}|{MINE}|{NODE}"),
    "one": flag,
    "req": many(parse_path, REQUIREMENTS_MAX),
    "far": many(parse_path, REQUIREMENTS_MAX),
    "size": many(_build, REQUIREMENTS_MAX),
    "exe": flag,
    "ln": many(_link, REQUIREMENTS_MAX),
    "var": text_to(64),
    "rep": flag,
    "view": flag,
    "site": text_to(64),
    "at": NUMBER,
    "nested": flag,
    "pool": flag,
    "plain": flag,
    "missed": many(parse_path, MISSES_MAX),
    "trace": flag,
    "pkg": text_to(64),
    "above": parse_path,
    "home": parse_path,
    "paths": many(parse_path, REQUIREMENTS_MAX),
    "unlisted": flag,
    "usage": text_to(64),
    "tools": flag,
    "cpu": parse_features,
    "only": parse_path,
    "direct": matching(f"{IN_TURN}|{SIDE_BY_SIDE}"),
    "lean": flag,
    "unkept": flag,
    "stay": DIGEST,
    "setid": flag,
    "seen": NUMBER,
    "rm": matching(f"{REMOVE}|{KEEP}|{IF_ASKED}"),
    "out": parse_path,
    "got": flag,
}
_UNSTORED = Submitter(removals="")  # what the absence of each field means
