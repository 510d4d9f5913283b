"""Turns a snapshot into the blobs from which a node restores it."""

from __future__ import annotations

import functools
import pickle
import re
import sys
import types
from typing import Iterable, Mapping

from .. import modules, restore
from ..messages import PROTOCOL, Definitions, Source
from . import pickler
from .process_state import variables_in, without_secrets
from .reachable import READS_VARIABLES, Binding, Reachable, is_code
from .uses import Blob, Reduction, Uses

# Objects of these types have no identity to keep, or keep it by other means.
NOT_KEPT = (int, float, str, bytes, tuple, frozenset, type, types.ModuleType)


class EndOfValue:
    """Follows a value in a pickle, and so tells the pickler that it is complete."""

    def __init__(self, value: object) -> None:
        self.value = value


class BindingsPacker(pickler.GlobalsPacker):
    """Pickles bindings so that all references to a global lead to one object.

    A worker skips the bindings that it has already. Its object for such a binding must
    also be the one that new bindings refer to, in place of the copy that they bring.
    """

    def __init__(self, snapshot: Reachable, uses: Uses, roots: Iterable[str]) -> None:
        super().__init__(uses, roots)
        versions = snapshot.versions()
        self._names: dict[int, list[tuple[bytes, bytes]]] = {}  # by id of the value
        for binding in snapshot.bindings.values():
            if binding.value is not None and not isinstance(binding.value, NOT_KEPT):
                name = binding.identity.encode(), versions[binding.identity].encode()
                self._names.setdefault(id(binding.value), []).append(name)
        self._kept: dict[int, Reduction] = {}
        self._unfinished: set[int] = set()

    def persistent_id(self, item: object) -> object:
        """Wrap the value of a binding in restore.keep."""
        if type(item) is EndOfValue:
            self._unfinished.discard(id(item.value))
            return 0
        if id(item) not in self._names or id(item) in self._unfinished:
            return super().persistent_id(item)
        if id(item) not in self._kept:
            self._unfinished.add(id(item))
            names = tuple(self._names[id(item)])
            self._kept[id(item)] = Reduction(
                restore.keep, names, item, EndOfValue(item)
            )
        return self._kept[id(item)]


def export(snapshot: Reachable) -> dict[str, Blob]:
    """Return the blobs that carry a snapshot. The first holds its Definitions."""
    uses = Uses()
    versions = snapshot.versions()
    sources = _sources(snapshot)
    variables = dict(snapshot.variables)
    for source in sources.values():
        if any(word in source.text for word in READS_VARIABLES):
            variables.update(variables_in(re.findall(r"['\"](\w+)", source.text)))
    packer = functools.partial(BindingsPacker, snapshot)
    paths = [root.path for root in snapshot.roots]
    definitions = Definitions(
        sources=sources,
        packages=snapshot.packages,
        late_imports=tuple(snapshot.late_imports),
        python=snapshot.python,
        variables=without_secrets(variables),
        roots=snapshot.roots,
        is_for_forks=bool(snapshot.uses.obstacle),
        absent=tuple(snapshot.absent),
        versions=versions,
        bindings=pickler.pack(packer, _steps(snapshot, versions), uses, paths),
    )
    blob = Blob.of(pickle.dumps(definitions, PROTOCOL))
    return {blob.digest: blob, **uses.blobs}


def _steps(snapshot: Reachable, versions: Mapping[str, str]) -> tuple[Reduction, ...]:
    # Code goes first, since loading an instance may run methods of its class.
    bindings = reversed(list(snapshot.bindings.values()))
    ordered = sorted(bindings, key=lambda binding: not is_code(binding.value))
    # Imports go before that, so that their side effects cannot alter a binding.
    own = {binding.owner for binding in ordered if type(binding.owner) is str}
    own |= snapshot.uses.imported | {
        module for module, _ in snapshot.uses.code if module
    }
    imports = [Reduction(restore.find, module) for module in sorted(own)]
    return (*imports, *(_step(b, versions[b.identity]) for b in ordered))


def _step(binding: Binding, version: str) -> Reduction:
    owner = binding.owner
    owner = Reduction(restore.find, owner) if type(owner) is str else owner
    names = binding.identity.encode(), version.encode()
    return Reduction(restore.bind, *names, owner, binding.name, binding.value)


def _sources(snapshot: Reachable) -> dict[str, Source]:
    names = ["__main__"]
    uses = snapshot.uses
    if snapshot.bindings or snapshot.unloaded or uses.code or uses.imported:
        names += modules.loaded_own_modules()
    if "cloudpickle" in uses.imported:
        names += [n for n in sys.modules if modules.top_level(n) == "cloudpickle"]
    found = {name: modules.source_of(name) for name in sorted(names)}
    sources = {name: source for name, source in found.items() if source is not None}
    sources["__main__"] = sources["__main__"]._replace(text="")
    return {**snapshot.unloaded, **sources}
