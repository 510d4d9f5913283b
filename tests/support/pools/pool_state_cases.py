"""A script whose calls depend on state that a forked process would inherit.

    python pool_state_cases.py processes | OPTION=VALUE...

It prints the same lines on a Cluster as on a ProcessPoolExecutor.
"""

import abc
import collections.abc
import copyreg
import csv
import dataclasses
import decimal
import glob
import itertools
import json
import logging
import math
import multiprocessing
import os
import sys
import threading
import time
import types
import typing
import warnings
from concurrent.futures import ProcessPoolExecutor

from leoronic import Cluster

TABLE = {}
MISSING = object()
NUMBERS = itertools.count(5)
HANDMADE = types.ModuleType("handmade")
HANDMADE.double = lambda x: 2 * x


class Doubt(UserWarning):
    pass


class Plugin(abc.ABC):
    """Keeps a table of its subclasses."""

    by_key = {}
    table = TABLE

    def __init_subclass__(cls, key):
        Plugin.by_key[key] = cls

    @abc.abstractmethod
    def run(self):
        pass


class Real(Plugin, key="real"):
    def run(self):
        return "ran"


class Outsider:
    def __init__(self, size):
        self.size, self.lock = size, threading.Lock()


class Single:
    instance = None

    def __new__(cls):
        cls.instance = cls.instance or super().__new__(cls)
        return cls.instance


@dataclasses.dataclass
class Base:
    size: int


@dataclasses.dataclass
class Derived(Base):
    other: "Outsider"


def loud_dumps(value):
    return "patched"


def settings():
    mask = os.umask(0)
    os.umask(mask)
    seventh, hour = decimal.Decimal(1) / 7, time.localtime(0).tm_hour
    return seventh, hour, mask, csv.field_size_limit(), math.answer, json.dumps(1)


def variables():
    return [os.getenv("INHERITED_%d" % number) for number in (1, 2)]


def doubt():
    warnings.warn("doubtful", Doubt, stacklevel=1)


def log():
    logging.getLogger("case").info("logged %d", 1)
    logging.getLogger("case").debug("not logged")


def plugins():
    try:
        Plugin()
    except TypeError:
        outsider = Outsider(1)
        is_registered = isinstance(outsider, Plugin)
        is_sequence = isinstance(outsider, collections.abc.Sequence)
        return Plugin.by_key["real"]().run(), Plugin.__doc__, is_registered, is_sequence


def oddities():
    fields = [field.type for field in dataclasses.fields(Derived)]
    hints = typing.get_type_hints(Derived)
    return fields, hints, Single().mark, next(NUMBERS), HANDMADE.double(4)


def fill():
    TABLE["filled"] = True


def by_default(value=MISSING, table=TABLE):
    return value, table


def filled():
    return by_default()[1], Plugin.table


def is_missing():
    return by_default()[0] is MISSING


def large_files():
    return [os.path.getsize(path) for path in glob.glob("*.large")]


def new_pool(**options):
    if sys.argv[1] == "processes":
        return ProcessPoolExecutor(1, multiprocessing.get_context("fork"), **options)
    given = dict(word.split("=") for word in sys.argv[1:])
    return Cluster(max_workers=1, **given, **options)


def main():
    decimal.getcontext().prec = 40
    os.environ.update(TZ="JST-9", ASSIGNED="by the script")
    time.tzset()
    os.umask(0o027)
    csv.field_size_limit(10**7)
    math.answer = 42
    warnings.simplefilter("error", Doubt)
    logging.basicConfig(level=logging.INFO, filename="../log", format="%(message)s")
    Plugin.register(Outsider)
    collections.abc.Sequence.register(Outsider)
    copyreg.pickle(Outsider, lambda outsider: (Outsider, (outsider.size,)))
    Single().mark = next(NUMBERS)
    with open("one.large", "wb") as file:
        file.write(bytes(2 << 20))
    with new_pool(initializer=fill) as pool:
        print(pool.submit(variables).result(), pool.submit(os.getenv, "NAMED").result())
        print(pool.submit(os.system, 'test "$ASSIGNED" = "by the script"').result())
        print(repr(pool.submit(doubt).exception()))
        pool.submit(log).result()
        print(pool.submit(filled).result(), pool.submit(is_missing).result())
        print(pool.submit(plugins).result(), pool.submit(Outsider, 3).result().size)
        print(pool.submit(oddities).result())
        print(pool.submit(large_files).result())
    with open("../log") as file:
        print(file.read())
    json.dumps = loud_dumps
    with new_pool() as pool:
        print(pool.submit(settings).result())


if __name__ == "__main__":
    main()
