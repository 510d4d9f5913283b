"""The command line of leoronic borrow."""

from __future__ import annotations

import getopt
import re
from typing import Callable, Sequence, TypeVar

from commands.port.errors import UsageError, invalid_argument, parse_argument
from records.compat import NamedTuple
from records.units import parse_duration, parse_size

T = TypeVar("T")
PILOTS_MAX = 500  # A cluster knows 1,000 nodes at most.
# Options of sbatch after which it would not submit one job that runs a pilot, and end.
UNSUITABLE = re.compile(
    r"--(ar\w*|wait|wr\w*|tes[\w-]*)(=.*)?|-[HOQksv]*(a.*|W.*)|:|--", re.DOTALL
)
CLUSTERS = re.compile(r"(?:^| )(?:--clusters?[= ]|-[HOQksv]*M ?)(\S+)")


class BorrowOptions(NamedTuple):
    """What to borrow, and where."""

    host: str  # as ssh takes it; '': Slurm is on this machine
    cores: int
    memory: int  # bytes; 0: the partition's default
    seconds: int
    at_most: int
    idle_s: float
    setup: str  # bash that runs before python3 on the cluster
    sbatch: Sequence[str]

    @property
    def clusters(self) -> str:
        """The value of sbatch's --clusters, or ''."""
        words = (word.replace(" ", "_") for word in self.sbatch)
        return "".join(CLUSTERS.findall(" ".join(words))[-1:])


def parse(arguments: Sequence[str]) -> BorrowOptions:
    """Read the arguments, or raise UsageError."""
    own = list(arguments)
    sbatch = []
    if "--" in own:
        own, sbatch = own[: own.index("--")], own[own.index("--") + 1 :]
    try:
        long_options = ["time=", "at-most=", "idle=", "setup="]
        pairs, hosts = getopt.gnu_getopt(own, "c:m:", long_options)
    except getopt.GetoptError as error:
        raise UsageError(f"{error.msg}. Options for sbatch go after --") from None
    if len(hosts) > 1:
        raise UsageError(f"only one host can be given, not {' and '.join(hosts)}")
    for word in filter(UNSUITABLE.fullmatch, sbatch):
        raise UsageError(
            f"sbatch cannot be given {word}: borrow submits each pilot as a job of its "
            "own. For several pilots, use --at-most N"
        )
    given = dict(pairs)

    def value(name: str, default: str, read: Callable[[str], T], remedy: str) -> T:
        return parse_argument(name, given.get(name, default), read, remedy)

    duration = "Write a duration with its unit, such as 30m or 2h"
    options = BorrowOptions(
        host="".join(hosts),
        cores=value("-c", "1", _count(100_000), "Write a number of cores"),
        memory=value("-m", "0", parse_size, "Write a size, such as 512M or 16G"),
        seconds=int(value("--time", "1h", parse_duration, duration)),
        at_most=value("--at-most", "1", _count(PILOTS_MAX), f"Write 1 to {PILOTS_MAX}"),
        idle_s=value("--idle", "5m", parse_duration, duration),
        setup=given.get("--setup", ""),
        sbatch=sbatch,
    )
    if options.seconds < 60 or given.get("--time", "").isdecimal():
        # To Slurm a bare number means minutes, and to Leoronic seconds.
        raise invalid_argument("--time", given["--time"], duration + ", 1m at least")
    if 0 < options.memory < 1 << 20:
        raise invalid_argument("-m", given["-m"], "Write a unit, as in 512M or 16G")
    if options.idle_s < 1:
        raise invalid_argument("--idle", given["--idle"], "Write 1s or more")
    return options


def _count(most: int) -> Callable[[str], int]:
    def read(text: str) -> int:
        if not 1 <= int(text) <= most:
            raise ValueError(text)
        return int(text)

    return read
