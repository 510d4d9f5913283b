"""The one definition of every task option. Pure.

The shell's parser, leoronic_add_task and its task files, the pool's keywords, help and
Tab completion all follow from TASK_OPTIONS. The table is in this package because a pool
needs it without a node's folders. changes.md shows how to add a row.
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple

# The verbs that take an option. "submit" stands for the verbs that a pool calls, and
# "pool" for the keywords of Cluster.
SHELL = ("run", "map", "add", "submit")
SHELL_AND_POOL = (*SHELL, "pool")
SEVEN_FIELDS = ("add_task", "add_sweep")
ALL = (*SHELL_AND_POOL, *SEVEN_FIELDS)
# Limits: leoronic_retry takes new ones.
LIMIT, LIMIT_OF_ALL = (*SHELL_AND_POOL, "retry"), (*ALL, "retry")


class OptionEffect(Enum):
    """What an option changes. That decides how --resume and a pool treat it."""

    # Where or when a task starts. A pool then runs no call in a child of the script.
    START = "start"
    # What the command does. As START; and an earlier result with another value is not
    # reused, neither by --resume nor by a named pool.
    OUTCOME = "outcome"
    # A limit on each attempt. Warm workers do not get it, as they run many calls: the
    # pool must apply it to each call itself (pool/worker_links.py).
    ATTEMPT = "attempt"
    # Anything else, such as which files travel or what the verb prints.
    OTHER = "other"


class Size(NamedTuple):
    """A value such as 512M, stored in bytes."""


class Duration(NamedTuple):
    """A value such as 1h30m, stored in seconds."""


class Integer(NamedTuple):
    """A whole number in a range."""

    low: int
    high: int


class OneOf(NamedTuple):
    """One of some words."""

    words: tuple[str, ...]


class TaskOption(NamedTuple):
    """One option."""

    term: str  # as help shows it: the spelling, and a metavar if it takes a value
    help: str  # lines that fit 80 columns beside the terms; "": it is not listed
    takers: tuple[str, ...]  # one of the groups above, or single verbs
    effect: OptionEffect
    # The field of records.needs.Needs that gets its value; a flag inverts the default.
    # "": the verb reads the option itself, through commands/adding/options.py.
    field: str = ""
    value: Size | Duration | Integer | OneOf | None = None  # None: any text
    keyword: str = ""  # in Cluster(...), if it is not the spelling without dashes
    also: str = ""  # further spellings, separated by blanks
    called: str = ""  # in error messages, if not by its spelling
    seven_field_help: str = ""  # if leoronic_add_task explains it in other words

    @property
    def spelling(self) -> str:
        """What the user types, with its dashes."""
        return self.term.split()[0].partition("[")[0]

    @property
    def spellings(self) -> list[str]:
        """All that the user may type for it."""
        return [self.spelling, *self.also.split()]

    @property
    def metavar(self) -> str:
        """What stands for its value in help; "" for a flag."""
        return self.term.partition(" ")[2]

    @property
    def name(self) -> str:
        """Its keyword in Cluster(...), with dashes in place of underscores."""
        return self.keyword or self.spelling.lstrip("-")


def options_of(taker: str) -> list[TaskOption]:
    """Return the options of a verb or of the pool, in the order of help."""
    return [option for option in TASK_OPTIONS if taker in option.takers]


START, OUTCOME, ATTEMPT, OTHER = OptionEffect
PROGRAMS_WORDS = ("any", "mine", "node")
PROGRAMS_VARIABLE = "LEORONIC_PROGRAMS"  # of the caller: the default for --programs

# fmt: off
TASK_OPTIONS = (
    TaskOption(
        "-c N", "it needs N cores (default 1)",
        LIMIT, START, field="cores", value=Integer(1, 100_000),
        keyword="cores", called="CORES",
    ),
    TaskOption(
        "-m SIZE", "it needs this much memory: 512M, 2G",
        LIMIT, START, field="memory", value=Size(),
        keyword="memory", called="MEMORY",
    ),
    TaskOption(
        "-d SIZE", "it needs this much free disk space",
        LIMIT, START, field="storage", value=Size(),
        keyword="disk", called="STORAGE",
    ),
    TaskOption(
        "--alone", "it needs a node to itself",
        LIMIT, START, field="concurrency",
    ),
    TaskOption(
        "--needs NAME[=N]", "it needs a counted resource of its node, such as gpu",
        SHELL_AND_POOL, START,
    ),
    TaskOption(
        "--at-most N", "run no more than N tasks of its job at a time",
        LIMIT, START, field="at_most", value=Integer(1, 1_000_000),
    ),
    TaskOption(
        "--on NODE|TAG", "run it on that node, or on one with that tag",
        SHELL_AND_POOL, START,
    ),
    TaskOption(
        "--everywhere", "run it once on each machine, and label the output by node",
        ("run",), START,
    ),
    TaskOption(
        "--if CONDITION", "start it once this holds; see leoronic_task_format",
        SHELL_AND_POOL, START,
    ),
    TaskOption(
        "--after NAME|ID", "start it once those have succeeded, with their results",
        SHELL_AND_POOL, START,
    ),
    TaskOption(
        "--at TIME", 'start it no earlier than: 22:00, "2027-01-05 8:00", +2h',
        SHELL, START,
    ),
    TaskOption(
        "--name NAME", "add it to the job of that name",
        SHELL, OTHER,
    ),
    TaskOption(
        "--keep-names",
        "keep the names of FILES; otherwise each gets a unique name,\n"
        "which replaces the original in COMMANDS",
        SEVEN_FIELDS, OTHER, field="keep_names",
    ),
    TaskOption(
        "--timeout T", "stop it after T: 90, 10m, 1h30m",
        LIMIT_OF_ALL, ATTEMPT, field="timeout", value=Duration(),
        seven_field_help="stop it after T: seconds, or 90s, 10m, 1h30m",
    ),
    TaskOption(
        "--retries N", "repeat a failure N times; 0: repeat only for a lost node",
        LIMIT_OF_ALL, ATTEMPT, field="retries", value=Integer(0, 100),
        seven_field_help="run it again, up to N times, if it fails",
    ),
    TaskOption(
        "--priority N", "tasks with a higher N start first (default 0)",
        LIMIT_OF_ALL, OTHER, field="priority", value=Integer(-1_000_000, 1_000_000),
    ),
    TaskOption(
        "--race", "repeat slow tasks on idle cores; effects may happen twice",
        SHELL, START, field="race",
    ),
    TaskOption(
        "--programs WHOSE",
        "any: also use machines that cannot run your programs, with\n"
        "their own; node: use each node's; mine: only yours",
        SHELL_AND_POOL, START, value=OneOf(PROGRAMS_WORDS),
    ),
    TaskOption(
        "--direct", "run it on this machine, in the real directory",
        ("run", "map", "add", "pool"), START,
    ),
    TaskOption(
        "--send PATH", "also send this file or directory, whatever its size",
        SHELL, OTHER,
    ),
    TaskOption(
        "--no-send", "send nothing but what --send names",
        SHELL_AND_POOL, OTHER,
    ),
    TaskOption(
        "--no-copy", "read the inputs in place; leave them alone until it ends",
        ("run", "map", "add"), OTHER,
    ),
    TaskOption(
        "--results GLOB", "bring back only such files, as in '*.png'",
        SHELL_AND_POOL, OTHER,
    ),
    TaskOption(
        "--no-results", "bring back nothing",
        SHELL_AND_POOL, OTHER,
    ),
    TaskOption(
        "--no-remove", "keep the files that it removes",
        SHELL_AND_POOL, OTHER,
    ),
    TaskOption(
        "--mirror", "remove them even with --results, --no-results or --no-send",
        SHELL_AND_POOL, OTHER,
    ),
    TaskOption(
        "--env NAME[=V]", "set this variable, or send one that is not sent by itself",
        SHELL_AND_POOL, OUTCOME,
    ),
    TaskOption(
        "-i", "send standard input, even if it is not a pipe for it alone",
        SHELL, OTHER,
    ),
    TaskOption(
        "-n", "do not send standard input",
        SHELL, OTHER,
    ),
    TaskOption(
        "--notify COMMAND",
        "run this here when the job has ended, however it ended; it\n"
        "sees $LEORONIC_JOB, $LEORONIC_DONE and $LEORONIC_FAILED",
        ("run", "map", "add"), OTHER,
    ),
    TaskOption(
        "--dry-run", "print the command and its files, and add nothing",
        SHELL, OTHER,
    ),
    TaskOption(
        "--max-args N", "or -n N: give each task N values; {} is that many words",
        ("map",), OTHER, value=Integer(1, 1_000_000), also="-N",
    ),
    TaskOption(
        "-j N", "or -P N: the same as --at-most N; 0 sets no limit",
        ("map",), START, value=Integer(0, 1_000_000),
        also="-P --jobs --max-procs",
    ),
    TaskOption(
        "--tag", "put the value and a tab before each line of output",
        ("map",), OTHER,
    ),
    TaskOption(
        "--halt", "after a failure, cancel the tasks that have not started",
        ("map",), START,
    ),
    TaskOption(
        "--pipepart FILE", "one task for each piece of FILE, on its standard input",
        ("map",), OTHER,
    ),
    TaskOption(
        "--block SIZE", "a piece ends with the first line beyond this size: 10M",
        ("map",), OTHER, value=Size(),
    ),
    TaskOption(
        "--record-lines N", "cut only between records of N lines, as in FASTQ",
        ("map",), OTHER, value=Integer(1, 1_000_000_000),
    ),
    TaskOption(
        "--record-start TEXT", "cut only before a line that begins so, as in FASTA",
        ("map",), OTHER,
    ),
    TaskOption(
        "--header-lines N", "every piece begins with the file's first N lines",
        ("map",), OTHER, value=Integer(0, 1_000_000_000),
    ),
    TaskOption(
        "--csv FILE", "one task for each row, with {column} or {1}, {2}",
        ("map",), OTHER,
    ),
    TaskOption(
        "--separator C",
        "its cells are separated by C: a character, tab or none",
        ("map",), OTHER,
    ),
    TaskOption(
        "--header", "a header names the columns, or begins every piece",
        ("map",), OTHER,
    ),
    TaskOption(
        "--no-header", "the first line has values, like the others",
        ("map",), OTHER,
    ),
    TaskOption(
        "-a FILE", "the values are the lines of FILE",
        ("map",), OTHER, also="--arg-file",
    ),
    TaskOption(
        "-0", "values end with NUL, as from find -print0",
        ("map",), OTHER, also="--null",
    ),
    TaskOption(
        "--encoding NAME", "the encoding of a list or table that is not UTF-8",
        ("map",), OTHER,
    ),
    TaskOption(
        "--resume", "skip what succeeded with the same command and inputs",
        ("map",), OTHER,
    ),
    TaskOption(
        "--remake", "the same as --resume",
        ("map",), OTHER,
    ),
    TaskOption(
        "--skip-missing", "like --resume, but also skip a value whose result is gone",
        ("map",), OTHER,
    ),
    TaskOption(
        "--no-wait", "add the tasks, print the job's name and return",
        ("map",), OTHER,
    ),
    TaskOption(
        "--send", "each value names a file, which is sent along; {} is its copy",
        ("add_sweep",), OTHER,
    ),
    TaskOption(
        "--same-files", "use the stored input files, not those of now",
        ("retry",), OTHER,
    ),
    # Those of GNU parallel and xargs, mostly for what a map does anyway.
    TaskOption("-I TEXT", "", ("map",), OTHER),
    TaskOption("-r", "", ("map",), OTHER, also="--no-run-if-empty"),
    TaskOption("--keep-order", "", ("map",), OTHER, also="-k"),
    TaskOption("--bar", "", ("map",), OTHER),
    TaskOption("--eta", "", ("map",), OTHER),
    TaskOption("--progress", "", ("map",), OTHER),
    TaskOption("--will-cite", "", ("map",), OTHER),
    # For clients: where the results go, that each value is also its task's id, and
    # where a pool has put the inputs.
    TaskOption("--home DIRECTORY", "", SHELL, OTHER),
    TaskOption("--ids", "", ("submit",), OTHER),
    TaskOption("--staged FOLDER", "", ("submit",), OTHER),
)
# fmt: on
