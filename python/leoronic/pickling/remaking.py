"""Decides whether a node may make a value that cannot be pickled by running its module.

That gives the value as it was after the import, so the script must not have changed it
since. The script refuses if one of its statements may have. A node refuses if the
*sketch* of its value, which is all that can be read of it, differs from the script's.
Neither is proof, so the user is also warned.
"""

from __future__ import annotations

import ast
import contextvars
import functools
import gc
import inspect
import io
import json
import os
import pickle
import types
import warnings
from collections import deque
from typing import Iterable, NoReturn

from .. import modules
from ..messages import digest_of
from . import pickler, statements
from .fingerprints import GlobalsFingerprinter
from .statements import PastSteps, Step
from .uses import Uses

REMEDY = "Create it inside the function, or in the pool's initializer"
HOLDERS = ("argparse", "functools", "types")  # Their instances hold the user's values.
ITEMS_MAX = 1000  # A longer collection is compared as a whole.
DESCRIPTORS = types.GetSetDescriptorType, types.MemberDescriptorType


class NotRemade(Exception):
    """A new value would differ from the script's; the text says why, or is empty."""


class Sketch:
    """The readable parts of a value, in a form that another process can compare."""

    def __init__(self, name: str, value: object) -> None:
        self.parts: dict[str, str] = {}  # by an expression such as CONFIG.scale
        self.opaque: list[object] = []  # the parts that cannot be pickled
        self.uses = Uses()  # the code in it
        self._seen: dict[int, object] = {}
        self._todo = deque([(name, value)])
        while self._todo:
            path, part = self._todo.popleft()
            self.parts[path] = self._describe(path, part)

    def _describe(self, path: str, value: object) -> str:
        if isinstance(value, os.PathLike) or type(value) is str:
            text = str(value)  # A workspace may have the file in another directory.
            has_suffix = os.path.splitext(text)[1][1:].isalpha()
            file = os.path.basename(text) if has_suffix else "/"
            return digest_of(file if text[:1] == "/" else text)
        if type(value) in pickler.SCALARS:
            return digest_of(pickle.dumps(value, 3))
        if id(value) in self._seen and not isinstance(value, tuple):
            return ""
        self._seen[id(value)] = value
        if isinstance(value, (dict, list, tuple)) and len(value) > ITEMS_MAX:
            digest = self._fingerprint(value)
            if digest:
                return digest
        contents = _contents_of(value)
        if contents is None:
            return self._describe_leaf(path, value)
        self._todo += [(path + step, part) for step, part in contents]
        kind = value if inspect.isroutine(value) else type(value)
        self._fingerprint(kind)
        return digest_of(kind.__name__, *sorted(step for step, _ in contents))

    def _describe_leaf(self, path: str, value: object) -> str:
        digest = self._fingerprint(value)
        if isinstance(value, (type, types.ModuleType)):
            return value.__name__
        if digest:
            return digest
        self.opaque.append(value)
        names = set(getattr(value, "__dict__", ()))
        for cls in type(value).__mro__:
            names.update(n for n, v in vars(cls).items() if isinstance(v, DESCRIPTORS))
        for name in sorted(name for name in names if name[:1] != "_"):
            try:
                part = getattr(value, name)
            except Exception:
                continue  # such as an attribute of a closed connection
            if type(part) in pickler.SCALARS or isinstance(part, type):
                self._todo.append((f"{path}.{name}", part))
        return type(value).__name__

    def _fingerprint(self, value: object) -> str:
        try:
            return digest_of(pickler.pack(GlobalsFingerprinter, value, self.uses, ()))
        except Exception:
            return ""


def _contents_of(value: object) -> list[tuple[str, object]] | None:
    """Return what a container or one of the user's objects holds; None for others."""
    kind = type(value)
    if isinstance(value, dict):
        keys = (k if type(k) in pickler.SCALARS else n for n, k in enumerate(value))
        return [(f"[{key!r}]", part) for key, part in zip(keys, value.values())]
    if isinstance(value, (list, tuple, deque)):
        return [(f"[{index}]", part) for index, part in enumerate(value)]
    if isinstance(value, types.MethodType):
        return [(".__self__", value.__self__)]
    found: dict[str, object] = {}
    if isinstance(value, types.FunctionType):
        if modules.is_own(value.__module__):
            cells = map(gc.get_referents, value.__closure__ or ())  # Some are empty.
            found = dict(zip(value.__code__.co_freevars, cells))
            found.update(__defaults__=value.__defaults__)
    elif isinstance(value, functools.partial):
        found.update(func=value.func, args=value.args, keywords=value.keywords)
    elif isinstance(value, type):
        return None
    elif modules.is_own(kind.__module__) or kind.__module__ in HOLDERS:
        own = (cls for cls in reversed(kind.__mro__) if modules.is_own(cls.__module__))
        found.update(pair for cls in own for pair in _data_in(cls, value))
        found.update(getattr(value, "__dict__", ()))
    else:
        return None
    return [(f".{name}", found[name]) for name in sorted(found)]


def _data_in(cls: type, instance: object) -> Iterable[tuple[str, object]]:
    """Yield the slots and the public constants that a class gives an instance."""
    for name, value in vars(cls).items():
        if isinstance(value, types.MemberDescriptorType):
            yield name, getattr(instance, name, None)
        elif name[:1] != "_" and not hasattr(value, "__get__"):
            yield name, value


# --- in the script --------------------------------------------------------------------


def modules_that_make(module: str, value: object, sketch: Sketch) -> set[str]:
    """Return the modules whose import gives an equivalent value, or raise NotRemade."""
    if any(map(_is_irreplaceable, sketch.opaque)) or not modules.is_unedited(module):
        raise NotRemade
    steps = [step for step in PastSteps().steps if _changes(step, value)]
    for step in steps:
        if not step.origin:
            where = (
                "the script" if step.scope.module == "__main__" else step.scope.module
            )
            line = step.node.lineno
            raise NotRemade(
                f", and a new one would lack what line {line} of {where} did"
            )
    return {module, *(step.origin for step in steps)}


def _changes(step: Step, value: object) -> bool:
    """Return whether a statement assigns a value, or uses it only for an effect."""
    node = step.node
    touched = statements.targets_of(node)
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
        is_printed = step.scope.objects_along(node.value.func)[-1] is print
        if not is_printed and not isinstance(value, io.IOBase):
            touched += [node.value.func, *node.value.args]
    return any(one is value for n in touched for one in step.scope.objects_along(n))


@functools.lru_cache(maxsize=None)
def announce(cause: str, module: str, remedy: str = REMEDY) -> None:
    """Warn, once, that nodes make their own value; refuse if that would never end."""
    source = modules.source_of(module)
    is_script = module in modules.MAIN_NAMES
    text = f"{cause}, so each worker makes its own by running the top "
    text += "level of " + ("the script" if is_script else module)
    if is_script and source is not None and "__name__" not in source.text:
        remedy = 'Put what is not a definition under if __name__ == "__main__":'
        raise pickle.PicklingError(f"{text}. {remedy}")
    warnings.warn(f"{text}. {remedy}", stacklevel=1)


def _is_irreplaceable(value: object) -> bool:
    """Return whether a new object would silently differ from an inherited one."""
    kind: type = type(value)
    if hasattr(value, "_b_base_"):  # of ctypes; a RawArray lies in shared memory
        return hasattr(value, "_wrapper")
    if pickler.is_local_handle(kind):
        return True
    if kind.__module__.startswith("multiprocessing"):
        return not kind.__name__.endswith(("Lock", "Semaphore", "Context"))
    if isinstance(value, io.IOBase):  # Opening it again would empty or rewind it.
        mode = str(getattr(value, "mode", ""))
        return "w" in mode or ("r" in mode and _has_been_read(value))
    if isinstance(value, types.GeneratorType):
        return inspect.getgeneratorstate(value) != inspect.GEN_CREATED
    if kind.__module__ == "itertools":  # From 3.14 on, they cannot be pickled.
        return True
    is_variable = isinstance(value, contextvars.ContextVar)
    return is_variable and value in contextvars.copy_context()


def _has_been_read(file: io.IOBase) -> bool:
    try:
        return file.tell() > 0
    except OSError:  # A loop is reading it, or it is a pipe.
        return True
    except ValueError:  # It is closed.
        return False


# --- on a node ------------------------------------------------------------------------


class Missing:
    """Replaces a value that differs from the script's, in case a call uses it."""

    def __init__(self, reason: str) -> None:
        self._reason = reason

    def _refuse(self, *args: object, **kwargs: object) -> NoReturn:
        raise pickle.PicklingError(self._reason)

    __getattr__ = __getitem__ = __call__ = __iter__ = __len__ = __enter__ = _refuse


_checked: dict[tuple[object, str], bytes] = {}  # Later, calls may change the values.


def check(owner: object, name: str, label: str, parts: bytes, is_used: bool) -> None:
    """Compare a value that an import has made with the sketch of the script's."""
    if _checked.get((owner, name)) == parts:
        return
    here = Sketch(label, vars(owner).get(name)).parts
    for path, expected in json.loads(parts).items():
        if here.get(path, expected) != expected:  # Versions differ in their attributes.
            reason = f"{label} can't be sent, and an import gives another {path} than "
            reason += f"the script has. {REMEDY}"
            if is_used:
                raise ValueError(reason)
            setattr(owner, name, Missing(reason))
            return
    _checked[owner, name] = parts
