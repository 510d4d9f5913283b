"""A script with unusual classes, which prints the same on a Cluster as on processes.

    python pool_class_cases.py processes | OPTION=VALUE...

It has no main guard, so it fails if a node runs its top level.
"""

import collections
import ctypes
import datetime
import enum
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor

from leoronic import Cluster


class Unit(str, enum.Enum):
    def __new__(cls, text, value, factor):
        member = str.__new__(cls, text)
        member._value_, member.factor = value, factor
        cls._value2member_map_[text] = member
        return member

    METRE = "m", "metre", 1.0
    MILE = "mi", "mile", 1609.3


class Word(str, enum.Enum):
    YES = "yes"
    AYE = "yes"
    __str__ = str.__str__

    def __init__(self, text):
        self.loud, self.__doc__ = text.upper(), text.title()


class Numbered(enum.Enum):
    def __new__(cls, *_):
        member = object.__new__(cls)
        member._value_ = len(cls.__members__) + 1
        return member

    def __init__(self, low, high):
        self.span = high - low


class Size(Numbered):
    SMALL = 1, 3
    LARGE = 3, 9


class Code(bytes, enum.Enum):
    def __new__(cls, value):
        member = bytes.__new__(cls, [value])
        member._value_ = value
        return member

    BELL = 7


class Day(datetime.date, enum.Enum):
    LEAP = 2024, 2, 29


class Corner(collections.namedtuple("Pair", "x y"), enum.Enum):
    FAR = 3, 4


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2
    BOTH = 3

    def __init__(self, bits):
        self.label = "bits %d" % bits


class Point(ctypes.Structure):
    _pack_, _layout_ = 1, "ms"
    _fields_ = [("tag", ctypes.c_char), ("xy", ctypes.c_double * 2)]
    scale = 1

    def total(self):
        return sum(self.xy) * self.scale


class Header(ctypes.BigEndianStructure):
    _fields_ = [("size", ctypes.c_uint16), ("kind", ctypes.c_uint8, 3)]


class Either(ctypes.Union):
    _fields_ = [("point", Point), ("next", ctypes.POINTER(ctypes.c_int))]


COUNT, ROW = ctypes.c_int(1), (ctypes.c_int * 3)(1, 2, 3)
COUNT.value, ROW[1], Point.scale = 5, 20, 10


def texts(unit):
    return unit, unit.value, unit + "!", unit.factor, Unit("m"), Unit("mile") is unit


def words():
    return Word.AYE, str(Word.YES), Word("yes").loud, Word.YES.__doc__


def sizes():
    return [(size, size.value, size.span) for size in Size]


def mixed():
    return Code.BELL + b"", Code(7).name, Day.LEAP.isoformat(), Corner.FAR.y


def flags():
    return (Access.READ | Access.WRITE).label, Access.WRITE + 1


def structures(point):
    sizes = ctypes.sizeof(Point), ctypes.sizeof(Either)
    return point.total(), sizes, bytes(Header(258, 1))[:2], COUNT.value, list(ROW)


def new_pool():
    if sys.argv[1] == "processes":
        return ProcessPoolExecutor(1, multiprocessing.get_context("fork"))
    return Cluster(max_workers=1, **dict(word.split("=") for word in sys.argv[1:]))


with new_pool() as pool:
    print(pool.submit(texts, Unit.MILE).result())
    for function in words, sizes, mixed, flags:
        print(pool.submit(function).result())
    print(pool.submit(structures, Point(b"a", (1, 2))).result())
    print(pool.submit(Point, b"b", (3, 4)).result().total())
