"""What a pool leaves in a temporary folder for its node, when it adds tasks.

    FOLDER/handover.json  a PoolHandover
    FOLDER/loaded.json    LoadedPrograms
    FOLDER/files/         the prefetch as it was at submit, and the pool's own files

commands/pool/staged_inputs.py reads it. A script may have the package of the last
release, so a new field needs a default.
"""

from __future__ import annotations

from typing import Mapping, NamedTuple, Sequence

DESCRIPTION, LOADED, FILES = "handover.json", "loaded.json", "files"
WAY_VARIABLE = "LEORONIC_POOL_WAY"  # tells a pool's task in which way it runs
WHOLE_AT_HOME = "whole"  # its value in a view of the whole tree on the script's machine


class LoadedPrograms(NamedTuple):
    """What a worker on the script's machine has loaded; it is sent ahead to others."""

    name: str = ""  # equal for calls that need the same packages
    session: int = 0  # of its processes; 0 if there is no such worker
    modules: Sequence[str] = ()  # the files of bytecode that it has read


class PoolHandover(NamedTuple):
    """What a shell's line and variables would tell the node."""

    outside: Sequence[str]  # paths and patterns outside the directory that calls name
    unignored: Sequence[str]  # the directories inside it that they name
    prefixes: Sequence[str]  # where the script's interpreter and modules are
    variables: Mapping[str, str]
    missed: Sequence[str]  # dummies that earlier workers have opened
    uses_views: bool
    is_plain_at_home: bool  # on the script's own machine, it uses none all the same
    outlives_script: bool
    withheld: Sequence[str] = ()  # files that privacy.py has kept out of the prefetch
    sent_outside: Sequence[str] = ()  # the paths of `send` outside the directory
    ignores_modes: bool = False  # as in Consent
    is_exact: bool = False  # Its workers can follow the rule for tasks.
