"""A request to choose the input files of a call's tasks, and the answers to it."""

from __future__ import annotations

from typing import Mapping, Sequence

from commands.bash.placeholders import RowKind, shown_values
from commands.inputs.copy_plan import Copying, CopyPlan
from commands.port.remote_work import Json, WorkSite
from commands.software.survey import Shell
from leoronic.shared.file_choice import Omission, Reason
from node.contents.manifest import NUMBER_MAX
from node.software.job_setting import OF_ONE_MACHINE
from node.workspace.snapshot import Inputs
from records.compat import NamedTuple
from records.needs import File, Layer
from records.noted_disks import Disks, parse_disks

# The Snakemake plugin sets these two variables with --env.
UNLISTED = "leoronic_unlisted"  # a path that the tasks are not to see
GUESSED = "leoronic_guessed"  # how many of the last --send options are its guesses
UNSENDABLE = [reason for reason in Reason if not reason.can_be_sent]


class ReceiptTerms(NamedTuple):
    """What the receipts of a map's tasks are stored under, and with; see Basis."""

    line: str = ""  # these two as in a Ticket
    basis: str = ""
    command: str = ""
    meaning: str = ""
    is_list: bool = True
    is_grouped: bool = False
    keys: Mapping[str, str] = {}  # by the number of a row, unless its value will do
    sources: Sequence[str] = ()  # see Values
    checked_ns: int = 0
    earlier: str = ""  # for a retry: the basis that has the command
    # For the tasks that a release without receipts has run:
    logs: Sequence[str] = ()
    ended_ns: int = 0

    def key_of(self, row: int, values: Sequence[str]) -> str:
        """Return the key of a row's receipt."""
        return self.keys.get(str(row)) or shown_values(values, self.is_grouped)


class InputRequest(NamedTuple):
    """A request to choose the input files for the tasks of one call.

    It has either one command with placeholders, or one command for each row.
    """

    directory: str
    commands: Sequence[str]
    rows: Sequence[Sequence[str]]
    is_map: bool = False  # whether the command has placeholders
    columns: int = 0  # as in Fields
    names: Mapping[str, int] = {}
    row_kind: RowKind = RowKind.COLUMNS
    sends: Sequence[str] = ()  # --send
    no_send: bool = False
    variables: Mapping[str, str] = {}
    stdin: str = ""  # if it is short; it may list files
    other_values: Sequence[str] = ()  # of the same map, besides `rows`
    has_after: bool = False
    chain_began_ns: int = NUMBER_MAX  # when the first of the earlier tasks was added
    is_dry_run: bool = False
    may_split: bool = False  # whether there may be several portions and batches
    shell: Shell | None = None  # None: the tasks have their nodes' software, as it is
    staged: str = ""  # the folder in which a pool has put its own choice
    umask: int | None = None  # the caller's, if it is known
    can_mount: bool = True  # whether the caller's own machine has views
    copying: Copying = Copying.ALWAYS
    trusts_views: bool = False  # whether the tasks can do without weaker ways
    lists_on_use: bool = False  # whether a folder's listing may wait until it is used
    shell_pid: str = ""  # of a map's caller; see own_logs.py
    only: Sequence[int] | None = None  # the rows that get tasks, unless all do
    receipts: ReceiptTerms | None = None  # for the tasks of a map

    @property
    def chosen_rows(self) -> Sequence[int]:
        """The indexes of the rows for which files are chosen."""
        return range(len(self.rows)) if self.only is None else self.only

    def environ(self, site: WorkSite) -> dict[str, str]:
        """Return the variables of the tasks, as they would be on this node."""
        return {**site.environ, **Shell(*self.shell or ()).variables, **self.variables}

    def known_variables(self) -> dict[str, str]:
        """Return the variables with which the command's words are expanded."""
        shell = Shell(*self.shell or ())
        exported = shell.sent
        names = (name for name in shell.referred if not OF_ONE_MACHINE.fullmatch(name))
        return {**{n: exported[n] for n in names if n in exported}, **self.variables}


class InputPart(NamedTuple):
    """The files that all tasks of a call get, or that one task gets in addition."""

    paths: Sequence[str]  # every entry
    named: Sequence[str]  # the files and whole directories that were asked for
    omitted: Sequence[Omission]
    # Names to look for among the results of earlier tasks; None: it takes all of them.
    wanted: Sequence[str] | None

    def omitting(self, reasons: Sequence[Reason]) -> InputPart:
        """Return a copy that keeps only the omissions with one of these reasons."""
        return self._replace(omitted=[o for o in self.omitted if o.reason in reasons])


class ChosenInputs(NamedTuple):
    """The files chosen for a portion. Rows with equal inputs share one of `parts`."""

    roots: Sequence[str]  # the absolute paths that lead to the caller's directory
    shared: InputPart
    parts: Sequence[InputPart]
    inputs: list[Inputs]  # for each part that is stored so far, with the shared one
    indexes: Sequence[int]  # for each row, into `parts` and `inputs`
    size: int  # of all files, in bytes
    small_files: Sequence[str]  # stored only because the command runs code
    variables_read: Mapping[str, str]  # variable -> a sent file whose code reads it
    outside: Sequence[str]  # directories outside that the command may write to
    copies: CopyPlan = CopyPlan()  # without the paths that are in place
    disks: Disks = ()
    nearby: File | None = None  # see Needs


def parse_reply(fields: Json) -> ChosenInputs:
    """Read ChosenInputs from their JSON form."""
    reply = ChosenInputs(*fields)
    reply = reply._replace(
        copies=CopyPlan(*reply.copies), disks=parse_disks(reply.disks)
    )
    reply = reply._replace(nearby=File(*reply.nearby) if reply.nearby else None)
    shared = _parse_part(reply.shared)
    parts = list(map(_parse_part, reply.parts))
    return reply._replace(shared=shared, parts=parts, inputs=parse_inputs(reply.inputs))


def parse_inputs(fields: Json) -> list[Inputs]:
    """Read a batch of inputs from its JSON form."""
    return [
        Inputs(
            tuple(File(*file) for file in files),
            tuple(Layer(manifest, tuple(only)) for manifest, only in layers),
            *rest,
        )
        for files, layers, *rest in fields
    ]


def _parse_part(fields: Json) -> InputPart:
    paths, named, omitted, wanted = fields
    omissions = [
        Omission(path, Reason(why), is_named) for path, why, is_named in omitted
    ]
    return InputPart(paths, named, omissions, wanted)
