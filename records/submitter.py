"""What a task keeps about the machine and the shell that added it. Pure (D6).

A task of `run`, `map` or `add` should give what its command line would give there. Its
record holds what the leader needs to place it. Only a worker needs its variables, so
they are a content, which all jobs of a shell share (node/software/profile.py).

A *requirement* is something that a machine has or lacks, written as KIND SUBJECT:

    program convert                       on the PATH; or, with a slash, at that path
    environment /home/ann/.venv           a venv or a conda environment
    path /home/ann/lib                    a directory that an interpreter searches
    locale de_DE.UTF-8
    architecture x86_64                   it can run such programs
    compiler x86_64                       its own compilers make such programs
    library x86_64 libc.so.6 GLIBC_2.34   a shared library; the version is optional
    build 81570533 python3                that very file, if the PATH has the program
    packages 5f0c19d2                     the same installed packages
    home 9a41c7e0 ~                       the very same folder, as on a file server
"""

from __future__ import annotations

from functools import lru_cache
from typing import Sequence

from records.compat import NamedTuple

PROGRAM, ENVIRONMENT, PATH, LOCALE = "program", "environment", "path", "locale"
ARCHITECTURE, COMPILER, LIBRARY = "architecture", "compiler", "library"
BUILD, PACKAGES, SHARED_HOME = "build", "packages", "home"
REQUIREMENTS_MAX = 100  # of one task
MISSES_MAX = 4  # dummies that a task opens before it gets the whole directory

# Whose programs a task uses; see ways.py. USUAL stands for no --programs. Formats up to
# 7 store nothing for that, and their tasks count as ANY.
USUAL, MINE, ANY, NODE = "usual", "mine", "", "node"
# How the direct runs of a job are ordered: as in a loop, or as --direct asks.
IN_TURN, SIDE_BY_SIDE = "turn", "side"
# Whether the files that a task removes are removed at home, or kept (--no-remove). With
# --no-send it cannot tell what else it has done with them, so --mirror has to ask.
REMOVE, KEEP, IF_ASKED = "remove", "keep", "asked"
# These stand in `Needs.files` where a file's name would. No path has two slashes.
VARIABLES_NAME = "//variables"
GIVEN_NAME = "//given"  # the values of --env, if the record has only their names
NEARBY_NAME = "//nearby"  # a manifest that lists `Needs.nearby`, without the bytes
DIRECTORY_NAME = "//files"  # see node/view/directory_index.py
SAME_FILE = "//"  # in `paths`: a likeness.place_of follows, so no other file will do


class Submitter(NamedTuple):
    """The node at which a task was added, and what the task needs of its software.

    In these comments, "the submitter" is that node.
    """

    node: str = ""  # the submitter's lasting id
    system: str = ""  # the submitter's operating system, release and architecture
    programs: str = ANY
    # The task's conditions name one node, and the task sees that machine as it is.
    is_for_one_machine: bool = False
    required: tuple[str, ...] = ()  # the task's requirements that the submitter meets
    foreign: tuple[str, ...] = ()  # the task's requirements that the submitter lacks
    # The name and the build of each of the submitter's programs that the task calls;
    # see node/software/likeness.py.
    builds: tuple[tuple[str, int], ...] = ()
    runs_files: bool = False  # The task may execute files of its workspace.
    # Links to environments, such as a venv. Each is a path in the workspace and its
    # target on the submitter.
    links: tuple[tuple[str, str], ...] = ()
    variables_read: str = ""  # a hash of the caller's variables that the task refers to
    may_repeat: bool = True  # False after an explicit --retries 0
    serves_views: bool = False  # The submitter serves its files to views of this task.
    site: str = ""  # equal for nodes that see the same files; see Offer
    # When the submitter listed the task's directory, in microseconds by its own wall
    # clock.
    listed_us: int = 0
    is_nested: bool = False  # The task was added by another task, from inside a view.
    # A Python pool added the task, and is its client. The task runs that client's
    # Python and traces its own processes, so the node cannot trace or seal it, and it
    # is never in a range or a series. The client writes its conditions, decides what a
    # failure means, and adds to the job over time.
    is_pool: bool = False
    is_plain_at_home: bool = False  # On the submitter, the task runs without a view.
    # The paths that were missed by the pool's workers which this task replaces.
    missed: tuple[str, ...] = ()
    wants_trace: bool = True  # False if the task is of no use without the submitter
    # A hash of the submitter's installed packages. It is set if the task runs code,
    # which may load any of them.
    packages: str = ""

    # The next four fields describe files that a copy of the directory would lack; see
    # cluster/scheduling/rules/way_choice.py.
    above: str = ""  # a path that leads through .., or to the real directory
    # A SHARED_HOME requirement, if the command names a path in the home directory.
    home: str = ""
    paths: tuple[str, ...] = ()  # the command's other paths outside its directory
    is_unlisted: bool = False  # The task may use files that would get no dummies.
    usage: str = ""  # equal for jobs that probably load the same programs and modules
    is_tools_only: bool = False  # The task calls only well-known tools, and no code.
    features: str = ""  # the instruction sets of the submitter; see features.py
    # Why only the submitter's machine may run the task, as a clause that begins with
    # "it". A sentence with the option that would lift this may follow.
    home_only: str = ""
    direct: str = ""  # IN_TURN or SIDE_BY_SIDE, if the add has chosen the direct way
    # Only the files that the command names were sent, so a view has to supply all
    # others.
    lacks_neighbours: bool = False
    # The task may choose files by a status that their copies lack, such as the access
    # time. --mirror then removes nothing.
    reads_unkept_status: bool = False
    # The name under which the submitter has the caller's variables that do not travel;
    # see node/store/home_variables.py. '' if no shell was asked.
    staying: str = ""
    calls_set_id: bool = False  # Its line or code names a program that gains rights.
    # A checksum of the direct runs before this step that were known to have ended
    # before its directory was listed; see cluster/contents/inheritance.py.
    direct_seen: int = 0
    # REMOVE, KEEP or IF_ASKED. Formats up to 7 store none, and their tasks keep the
    # rules of delivery with which they were added; see `is_exact` in ways.py.
    removals: str = REMOVE
    # A path outside the directory that the task spells out, and may write to. A copy
    # would do that unobserved.
    outside: str = ""
    # The results of the steps before this one were in its directory when that was
    # listed, so it receives none of them; see commands/submit/earlier_steps.py.
    follows_delivery: bool = False

    @property
    def is_open_ended(self) -> bool:
        """Whether it runs for as long as its client sends it work.

        Its length then says nothing about its machine, and it needs its caller.
        """
        return self.is_pool and not self.wants_trace

    def is_at(self, lasting_id: str, site: str) -> bool:
        """Return whether a node is the submitter, or sees the same files."""
        return lasting_id == self.node or bool(site and site == self.site)

    def has_architecture(self, architecture: str) -> bool:
        """Return whether its system is of an architecture that a node has named."""
        return self.system.endswith(" on " + architecture)

    @property
    def requirements(self) -> tuple[str, ...]:
        """What a machine needs to run the task with its own programs."""
        return self.required + self.foreign

    @property
    def likeness(self) -> list[str]:
        """The requirements that a machine meets if it has the submitter's builds."""
        texts = [requirement(BUILD, str(build), name) for name, build in self.builds]
        if self.packages:
            texts.append(requirement(PACKAGES, self.packages))
        return texts


@lru_cache(maxsize=256)
def lookups_for(submitter: Submitter) -> tuple[str, ...]:
    """Return all requirements that are looked up on the other machines."""
    likeness = submitter.likeness if submitter.serves_views else []
    return (*submitter.requirements, *likeness, *filter(None, [submitter.home]))


@lru_cache(maxsize=256)
def demands_of(submitter: Submitter | None) -> Submitter | None:
    """Return only what decides where a task may run, so that tasks share groups."""
    if submitter is None:
        return None
    return submitter._replace(
        builds=(),
        runs_files=False,
        links=(),
        variables_read="some" if submitter.variables_read else "",
        may_repeat=True,
        listed_us=0,
        missed=(),
        above=".." if submitter.above else "",
        paths=(),
        outside="a path outside the directory" if submitter.outside else "",
        usage="",
        is_tools_only=False,
        features="",
        staying="",
        direct_seen=0,
        calls_set_id=False,
    )


def requirement(kind: str, *words: str) -> str:
    """Write a requirement."""
    return " ".join([kind, *filter(None, words)])


def split_requirement(text: str) -> tuple[str, str]:
    """Return a requirement's kind and subject."""
    kind, _, subject = text.partition(" ")
    return kind, subject


def shown_requirements(texts: Sequence[str]) -> list[str]:
    """Return what a machine lacks. No library helps if it lacks the architecture."""
    is_foreign = any(text.startswith(ARCHITECTURE) for text in texts)
    wanted = (text for text in texts if not (is_foreign and text.startswith(LIBRARY)))
    return list(map(shown_requirement, wanted))


def shown_requirement(text: str) -> str:
    """Return a requirement as it reads after "lacks"."""
    kind, subject = split_requirement(text)
    if kind == LIBRARY:
        return " with ".join(subject.split(" ")[1:])
    if kind == COMPILER:
        return f"a compiler for {subject}"
    if kind in (ENVIRONMENT, LOCALE, ARCHITECTURE):
        return f"the {kind} {subject}"
    return subject
