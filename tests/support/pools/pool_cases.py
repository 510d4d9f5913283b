"""A script that prints the same lines on a Cluster as on a ProcessPoolExecutor.

    python pool_cases.py processes | OPTION=VALUE...

test_pool_answers.py copies it into a folder with the files that it uses. Each pool is
created after the globals that its calls need have been set.
"""

import abc
import dataclasses
import enum
import functools
import importlib
import multiprocessing
import os
import random
import socket
import sys
import threading
import typing
import warnings
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from random import random as draw

import helper

from leoronic import Cluster

random.seed(1)
socket.setdefaulttimeout(30)
SCALE = 1
FROM_ENVIRONMENT = int(os.environ["POOL_CASE"])
HERE = Path(__file__).resolve().parent
LOCK = threading.Lock()
MISSING = object()
REGISTRY = {}
MODEL = None


class Colour(enum.Enum):
    RED = 1
    BLUE = 2

    def other(self):
        return Colour(3 - self.value)


class Point(typing.NamedTuple):
    x: int
    y: int = 5


@dataclasses.dataclass(frozen=True)
class Job:
    size: int
    tags: tuple = dataclasses.field(default_factory=tuple)

    def __post_init__(self):
        object.__setattr__(self, "tags", (*self.tags, "checked"))


class Shape(abc.ABC):
    sides = 0

    @abc.abstractmethod
    def area(self):
        return 1


class Square(Shape):
    __slots__ = ("size",)

    def __init__(self, size):
        self.size = size

    def area(self):
        return super().area() * self.size**2 * self.sides


class Refusal(Exception):
    pass


def append(items, x):
    items.append(x)
    return items


def same(first, second):
    return first is second[0]


def scaled(x, default=MISSING):
    with LOCK:
        return x * SCALE, FROM_ENVIRONMENT, os.environ["POOL_CASE"], default is MISSING


@functools.lru_cache(maxsize=None)
def fibonacci(n):
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def dispatch(name):
    return REGISTRY[name](10), getattr(helper, name)(10)


def objects(colour, job):
    bigger = dataclasses.replace(job, size=job.size + 1)
    return colour.other(), Point(1), bigger, Square(3).area(), helper.Box(2).double()


def import_inside():
    from lazy.inner import VALUE

    return VALUE


def beside():
    with open(os.path.join(os.path.dirname(__file__), "data.txt")) as file:
        return file.read(), (HERE / "data.txt").read_text()


def size_of(path):
    return path, Path(path).stat().st_size


def read_note():
    with open("note.txt") as file:
        return file.read()


def write(x):
    Path("out", "%d.txt" % x).write_text(str(x * x))


def refuse():
    raise Refusal("no", 3)


def load(value):
    global MODEL
    MODEL = value


def model():
    return MODEL


def draws(_):
    return os.getpid(), random.random(), draw()


def talk():
    print("printed by a call", flush=True)
    warnings.warn("warned by a call", stacklevel=1)


def versions():
    return helper.version(), helper.Box(1).double()


def new_pool(**options):
    if sys.argv[1] == "processes":
        return ProcessPoolExecutor(2, multiprocessing.get_context("fork"), **options)
    given = dict(word.split("=") for word in sys.argv[1:])
    return Cluster(max_workers=2, **given, **options)


def main():
    with new_pool() as pool:
        print(list(pool.map(functools.partial(append, []), range(20))))
        items = [1]
        print(pool.submit(same, items, [items]).result())
        print(pool.submit(scaled, 2).result(), pool.submit(fibonacci, 60).result())
        print(pool.submit(dispatch, "triple").result())
        found = pool.submit(objects, Colour.RED, Job(1)).result()
        print(found, found[0] is Colour.BLUE, type(found[2]) is Job)
        print(pool.submit(import_inside).result())
        print(pool.submit(beside).result())
        paths = ["data.txt", Path("data.txt"), HERE / "data.txt"]
        print(
            [
                (path == paths[i], size)
                for i, (path, size) in enumerate(pool.map(size_of, paths))
            ]
        )
        for text in "first", "again":
            Path("note.txt").write_text(text)
            print(pool.submit(read_note).result())
        list(pool.map(write, range(3)))
        print([path.read_text() for path in sorted(Path("out").iterdir())])
        error = pool.submit(refuse).exception()
        print(type(error) is Refusal, error.args, "in refuse" in str(error.__cause__))
        pool.submit(talk).result()
    numbers = []
    for run in range(2):
        with new_pool(initializer=load, initargs=[run]) as pool:
            print(pool.submit(model).result())
            numbers += [x for _, *pair in pool.map(draws, range(4)) for x in pair]
    print(len(set(numbers)))
    source = Path("helper.py").read_text()
    for edit, reloads in ("2", False), ("3", True):
        Path("helper.py").write_text(source.replace("1  # version", edit))
        if reloads:
            importlib.reload(helper)
        with new_pool() as pool:
            print(pool.submit(versions).result())


if __name__ == "__main__":
    SCALE, Shape.sides, REGISTRY["triple"] = 7, 4, lambda x: x + 3
    main()
