"""Turns calls into pickles at submit, with the globals and files that they need.

The function and each argument are pickled separately, so that a large one is stored
once however many calls use it. A node loads them anew for every call, so calls share
no state. Arguments that share an object are pickled together, which preserves that.
"""

from __future__ import annotations

import itertools
import os
import pickle
import re
import shlex
import sys
import threading
import time
from collections import Counter
from typing import Collection, Dict, Iterable, NamedTuple, Sequence, Tuple

from .. import modules, restore, settings
from ..calls import Captured
from ..inputs.call_files import FileReader
from ..messages import PROTOCOL, Need, Request, Root, digest_of, identity_of
from ..pickling import fingerprints, library_changes, pickler, process_state
from ..pickling.exporting import export
from ..pickling.pickler import ATOMS
from ..pickling.process_state import variables_in
from ..pickling.reachable import Reachable
from ..pickling.uses import Blob, Reduction, Uses
from ..settings import Function, Setting
from .forks import Forks
from .pool_options import PoolOptions

Arguments = Tuple[Tuple[object, ...], Dict[str, object]]

INLINE_BYTES = 512  # a larger pickle becomes a blob
CHEAP_SNAPSHOT_BYTES = 64 << 10  # a smaller snapshot is taken again at every submit
RETAKE_FACTOR = 10  # in a burst of submits, snapshots take a tenth of the time
SNAPSHOTS_MAX = 64
NAME_CHARS = 99


class PickledPart(NamedTuple):
    """A function or an argument, pickled."""

    token: object  # what represents it in the call's pickle
    digest: str  # the same in every run of the script; "" in a pool without a name
    uses: Uses


class CapturedState(NamedTuple):
    """A snapshot and its exported form."""

    snapshot: Reachable
    blobs: dict[str, Blob]
    needs: str
    expires: float  # after this, its mutable values are read again even in a burst


def name_of(function: object) -> str:
    """Return a function's name, looking through partials."""
    function = getattr(function, "func", function)
    return str(getattr(function, "__name__", type(function).__name__))[:NAME_CHARS]


class Capturer:
    """Captures the calls of one pool, for any thread."""

    def __init__(self, options: PoolOptions, forks: Forks) -> None:
        is_named, sends_files = bool(options.name), "no-send" not in options.given
        self.may_need_fork = False  # A worker may find that it does.
        self._options = options
        self._forks = forks
        self._setup_need: tuple[Need, str] | None = None
        self._setup_snapshots: list[Reachable] = []
        self.context = ""  # what else a named pool's results depend on
        self._is_named = is_named
        self._sends_files = sends_files
        # Never held while iterating over the user's calls, which may wait for others.
        self._lock = threading.RLock()
        self._files = FileReader(withholds=sends_files)
        self._provided: set[tuple[str, str]] = set()
        self._snapshots: dict[object, CapturedState] = {}
        self._roots: tuple[Root, ...] = ()
        self._roots_for: object = None
        self._variables: frozenset[str] = frozenset()  # Arguments may name these.
        self._seen: Counter[str] = Counter()
        self._serial = itertools.count()
        self._setup_uses: tuple[set[str], set[str]] = (set(), set())

    def capture_setup(
        self, initializer: Function | None, args: Sequence[object], is_spawning: bool
    ) -> tuple[list[tuple[str, bytes]], Captured | None]:
        """Capture the settings of libraries, with their packages, and the initializer.

        Settings that hold the user's code or large values go with the initializer.
        """
        plain = []
        complete = []
        for setting in library_changes.all_settings(is_spawning):
            uses = Uses()
            try:
                data = pickler.pack(pickler.GlobalsPacker, setting, uses, ())
            except Exception:
                what = f"value of {setting.name}"
                setting, uses = (
                    Setting(setting.package, settings.need_fork, (what,)),
                    Uses(),
                )
                data = pickle.dumps(setting, PROTOCOL)
            self.may_need_fork |= setting.is_unrepeatable
            if uses.code or uses.classes or uses.modules or uses.imported or uses.blobs:
                complete.append(setting)
            else:
                plain.append((setting.package, data))
                self.context = digest_of(self.context, data)
        if complete:
            initializer, args = settings.apply_then_call, (complete, initializer, args)
        if initializer is None:
            return plain, None
        return plain, self._capture_initializer(initializer, args)

    def _capture_initializer(
        self, function: object, args: Sequence[object]
    ) -> Captured:
        """Later calls include the files that the initializer may use."""
        try:
            (captured,), snapshots, strings = self._capture(
                function, [(tuple(args), {})]
            )
        except pickle.PicklingError as problem:  # A fork inherits it.
            why = f"the initializer can't be sent ({problem.__cause__})"
            (captured,), snapshots, strings = self._capture(int, [((), {})])
            captured = captured._replace(need=(Need.FORK, why))
        self._provided = snapshots[0].stored
        self._setup_uses = snapshots[0].names, strings
        self._setup_need, self._setup_snapshots = captured.need, snapshots
        self.context = digest_of(self.context, captured.request.id)
        return captured

    def capture(
        self,
        function: object,
        calls: Iterable[Arguments],
        send: Sequence[str],
        is_burst: bool,
        is_stable: bool = False,
        command: str = "",
    ) -> list[Captured]:
        """Capture calls of one function.

        `is_burst`: earlier calls are still open. `is_stable`: iterating over `calls`
        runs none of the user's code. `command` is a line for bash that they run.
        """
        found = self._capture(function, calls, send, is_burst, is_stable, command)
        captured, snapshots, _ = found
        need = captured[0].need if captured else None
        needs_fork = need is not None and need[0] is Need.FORK
        if need is not None and needs_fork and not self._options.may_fork:
            raise pickle.PicklingError(self._options.refusal(need[1]))
        if needs_fork or (self.may_need_fork and self._options.may_fork):
            template = self._forks.template_for([*self._setup_snapshots, *snapshots])
            return [each._replace(template=template) for each in captured]
        return captured

    def _need_of(
        self, snapshots: Sequence[Reachable], names: set[str], strings: set[str]
    ) -> tuple[Need, str] | None:
        """Return what keeps some calls on this machine, if anything is known to."""
        obstacles = (snapshot.uses.obstacle for snapshot in snapshots)
        why = next(filter(None, obstacles), process_state.handler_needed_by(names))
        if why:
            return Need.FORK, why
        secrets = process_state.secrets().difference(self._options.variables)
        secret = _first_mentioned(secrets, strings)
        advice = (Need.HOME, process_state.variable_advice(secret)) if secret else None
        return self._setup_need or advice

    def _capture(
        self,
        function: object,
        calls: Iterable[Arguments],
        send: Sequence[str] = (),
        is_burst: bool = False,
        is_stable: bool = False,
        command: str = "",
    ) -> tuple[list[Captured], list[Reachable], set[str]]:
        with self._lock:
            self._update_roots()
            self._variables = process_state.variable_names()
        head = self._pack(function)
        strings = {*_words_of(command), *self._setup_uses[1], *head.uses.strings}
        parts: dict[int, tuple[object, PickledPart]] = {}
        taken: dict[object, CapturedState] = {}
        packed = []
        for args, kwargs in calls:
            if not is_stable:
                parts.clear()
            data, digest, uses = self._pack_call(function, head, args, kwargs, parts)
            key = None
            if uses is not head.uses:
                strings |= uses.strings
                key = _starting_points(uses, self._variables)
            if key not in taken:
                with self._lock:
                    taken[key] = self._snapshot(uses, is_burst)
            packed.append((data, digest, uses.blobs, taken[key]))
        name = command[:NAME_CHARS] or name_of(function)
        names = {"subprocess" if command else name, *self._setup_uses[0]}
        names.update(["glob"] if re.search(r"[*?]", command) else [])
        snapshots = [one.snapshot for one in taken.values()]
        for snapshot in snapshots:
            names |= snapshot.names
            strings |= snapshot.uses.strings
        need = self._need_of(snapshots, names, strings)
        if not self._sends_files:
            names = set()
            strings = set()
        with self._lock:
            files = self._files.read(send, names, strings, self._roots, is_burst)
        context = digest_of(self.context, files.key()) if self._is_named else ""
        if self._is_named and _expanded_in(strings):
            context = digest_of(context, *_expanded_in(strings))
        if need is not None and need[0] is Need.FORK:
            context = os.urandom(16).hex()  # No stored result has the script's state.
        captured = []
        for data, digest, blobs, one in packed:
            call_id = self._next_id(context, one.snapshot.key, digest)
            request = Request(call_id, next(iter(one.blobs)), data)
            blobs = {**one.blobs, **blobs} if blobs else one.blobs
            captured.append(
                Captured(request, name, blobs, one.needs + name, files, need)
            )
        return captured, snapshots, strings

    def _next_id(self, *digests: str) -> str:
        if not self._is_named:
            return str(next(self._serial))
        same = digest_of(*digests)
        with self._lock:
            self._seen[same] += 1  # Equal calls may draw different random numbers.
            return digest_of(same, str(self._seen[same]))

    def _update_roots(self) -> None:
        """Find the directories that workspaces mirror: this one, then the code's."""
        state = os.getcwd(), len(sys.modules)
        if state == self._roots_for:
            return
        self._roots_for, paths = state, [state[0]]
        for name in ["__main__", *sorted(modules.loaded_own_modules())]:
            file = getattr(sys.modules.get(name), "__file__", None)
            if isinstance(file, str) and os.path.isfile(file):
                folder = os.path.dirname(os.path.abspath(file))
                if not pickler.is_under(folder, paths):
                    paths.append(folder)
        roots = tuple(Root(p, identity_of(p), modules.place_of(p)) for p in paths)
        if roots != self._roots:
            self._roots = roots
            self._snapshots.clear()

    # --- arguments --------------------------------------------------------------------

    def _pack(self, item: object) -> PickledPart:
        uses = Uses()
        roots = [root.path for root in self._roots]
        try:
            data = pickler.pack(pickler.Packer, item, uses, roots)
            digest = ""
            if self._is_named:
                again = Uses()
                digest = digest_of(
                    pickler.pack(fingerprints.Fingerprinter, item, again, roots)
                )
        except Exception as problem:
            remedy = "Create it inside the function, or in the pool's initializer"
            text = f"this can't be sent: {problem}. {remedy}"
            raise pickle.PicklingError(text) from problem
        if len(data) <= INLINE_BYTES:
            return PickledPart(Reduction(restore.loads, data), digest, uses)
        blob = Blob.of(data)
        uses.blobs[blob.digest] = blob
        return PickledPart(Reduction(restore.load_part, blob.digest), digest, uses)

    def _pack_call(
        self,
        function: object,
        head: PickledPart,
        args: tuple[object, ...],
        kwargs: dict[str, object],
        known: dict[int, tuple[object, PickledPart]],
    ) -> tuple[bytes, str, Uses]:
        """Return a call's pickle, its digest and what it depends on."""
        values = [*args, *kwargs.values()]
        digests = [head.digest, *kwargs]
        uses = head.uses
        mutable = set(head.uses.mutable)
        for index, value in enumerate(values):
            if type(value) in ATOMS:
                digests.append(_spell(value) if self._is_named else "")
                continue
            if id(value) not in known:
                known[id(value)] = value, self._pack(value)
            part = known[id(value)][1]
            if not mutable.isdisjoint(part.uses.mutable):
                whole = self._pack((function, args, kwargs))
                return pickle.dumps(whole.token, PROTOCOL), whole.digest, whole.uses
            mutable.update(part.uses.mutable)
            if uses is head.uses:
                uses = Uses()
                uses.add(head.uses)
            uses.add(part.uses)
            values[index] = part.token
            digests.append(part.digest)
        named = dict(zip(kwargs, values[len(args) :]))
        data = pickle.dumps((head.token, values[: len(args)], named), PROTOCOL)
        return data, digest_of(*digests) if self._is_named else "", uses

    # --- globals ----------------------------------------------------------------------

    def _snapshot(self, uses: Uses, is_burst: bool) -> CapturedState:
        """Return the current snapshot, which is often the previous one."""
        key = _starting_points(uses, self._variables)
        began = time.monotonic()
        old = self._snapshots.pop(key, None)
        if (
            old is not None
            and (old.snapshot.is_constant or (is_burst and began < old.expires))
            and old.snapshot.is_current()
        ):
            taken = old
        else:
            start = _without_data(uses, self._variables)
            snapshot = Reachable(start, self._roots, self._provided)
            pause = RETAKE_FACTOR * (time.monotonic() - began)
            expires = began + pause if snapshot.size > CHEAP_SNAPSHOT_BYTES else 0.0
            if old is not None and old.snapshot.version == snapshot.version:
                taken = CapturedState(snapshot, old.blobs, old.needs, expires)
            else:
                taken = CapturedState(
                    snapshot, export(snapshot), snapshot.needs(), expires
                )
        self._snapshots[key] = taken
        if len(self._snapshots) > SNAPSHOTS_MAX:
            del self._snapshots[next(iter(self._snapshots))]
        return taken


def _words_of(command: str) -> list[str]:
    """Return the words of a line for bash that may name files."""
    try:
        words = shlex.split(command)
    except ValueError:
        words = command.split()
    return [part for word in words for part in (word, *re.split("[;|&<>()=]", word))]


def _first_mentioned(names: Collection[str], strings: Iterable[str]) -> str:
    """Return a name that is a word in one of some strings, or ''."""
    text = " ".join(strings) if names else ""
    found = (name for name in sorted(names) if name in text)
    return next((name for name in found if re.search(rf"\b{name}\b", text)), "")


def _expanded_in(strings: set[str]) -> list[str]:
    """Return the variables, with their values, that a shell would put into strings."""
    names = re.findall(r"\$\{?(\w+)", " ".join(text for text in strings if "$" in text))
    return sorted(map("=".join, variables_in(names).items()))


def _spell(number: object) -> str:
    """Return an exact spelling; repr() refuses very long integers."""
    return hex(number) if type(number) is int else repr(number)


def _without_data(uses: Uses, variables: frozenset[str]) -> Uses:
    """Return the part of `uses` that a snapshot may keep for later calls."""
    start = Uses()
    start.add(uses)
    start.strings &= variables
    start.blobs.clear()
    return start


def _starting_points(uses: Uses, variables: frozenset[str]) -> object:
    return (
        *(tuple(uses.names), tuple(uses.code), tuple(uses.classes)),
        *(tuple(uses.modules), frozenset(uses.imported), frozenset(uses.packages)),
        *(uses.needs_same_python, uses.obstacle, variables & uses.strings),
    )
