"""Writes the folder from which the node takes the inputs of a pool's tasks."""

from __future__ import annotations

import json
import os
import shlex
import sys
import tempfile
import time
from typing import Mapping, NamedTuple, Sequence

from ..inputs.call_files import LikelyFiles, Manners, Workaround
from ..inputs.states import lies_in
from ..messages import PROGRAM, Plan, ScriptSite, dumps, identity_of
from ..pickling.process_state import INCIDENTAL_VARIABLE, variables_in
from ..pickling.uses import Blob
from ..shared.handover import (
    DESCRIPTION,
    LOADED,
    WAY_VARIABLE,
    LoadedPrograms,
    PoolHandover,
)
from .file_checks import context_of
from .package import package_archive
from .pool_options import PoolOptions

FIXED_TIME = 1_500_000_000  # of the program's files, so that equal ones are stored once
HASH_SEED = 1  # Like forked processes, all workers agree on the hash of a string.
# The task removes its folder, so that calls do not find it among their files.
ENTRY_POINT = b"""import os, sys
archive = os.open(sys.path[0] + "/package.zip", os.O_RDONLY)
sys.path[0] = "/proc/%s/fd/%d" % (os.readlink("/proc/self"), archive)
from leoronic.on_node.task import main
sys.exit(main())
"""
START = """python=$(
[ "${way}" != {unsuited} ] && command -v {python} || command -v python3)
export PYTHONHASHSEED={hash_seed} PYTHONOPTIMIZE={optimize}
exec "$python" -B {program} "$@"
"""


class TaskRequest(NamedTuple):
    """How some tasks are to run, and with which files."""

    files: LikelyFiles
    manners: Manners
    needs: str  # of its calls
    excluded: Sequence[str]  # nodes
    is_for_workers: bool = False
    missed: Sequence[str] = ()  # see PoolHandover


def origin_of(
    directory: str, named: Sequence[str], manners: Manners, options: PoolOptions
) -> ScriptSite:
    """Describe the script's machine, for tasks that are added now."""
    return ScriptSite(
        directory=directory,
        identity=identity_of(directory),
        identity_above=identity_of(os.path.dirname(directory)),
        home=os.path.expanduser("~"),
        prefix=sys.prefix,
        python_path=os.environ.get("PYTHONPATH", ""),
        context=context_of(directory),
        named=named,
        present=list(filter(os.path.exists, named)),
        since_ns=time.time_ns(),
        temporary=tempfile.gettempdir(),
        is_observed=Workaround.UNOBSERVED not in manners,
        keeps_results=bool(options.name),
    )


def program_files(
    options: PoolOptions, plan: Plan, large_blobs: Sequence[Blob] = ()
) -> dict[str, bytes]:
    """Return the files of a task's program folder."""
    seed = os.environ.get("PYTHONHASHSEED", "")
    # A directory view shows a venv in the directory, but cannot run it.
    is_inside = not options.interpreter and lies_in(sys.prefix, plan.origin.directory)
    start = START.format(
        way=WAY_VARIABLE,
        unsuited="directory" if is_inside else "none",
        python=shlex.quote(options.interpreter or sys.executable or "python3"),
        hash_seed=seed if seed.isdigit() else HASH_SEED,
        optimize=sys.flags.optimize or "",
        program=PROGRAM,
    )
    files = {"start": os.fsencode(start), "__main__.py": ENTRY_POINT}
    files.update({"package.zip": package_archive()}, plan=dumps(plan), **options.wheels)
    files.update(("blobs/" + blob.digest, blob.data) for blob in large_blobs)
    return files


def write_program(folder: str, program: Mapping[str, bytes]) -> None:
    """Put the program folder into another."""
    for name, data in program.items():
        path = os.path.join(folder, PROGRAM, name)
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(data)
        os.utime(path, (FIXED_TIME, FIXED_TIME))


def write_description(
    folder: str, task_request: TaskRequest, options: PoolOptions, loaded: LoadedPrograms
) -> None:
    """Write what shared/handover.py describes."""
    with open(os.path.join(folder, LOADED), "w") as file:
        json.dump(loaded._replace(name=sys.prefix + task_request.needs)._asdict(), file)
    prefixes = (
        sys.prefix,
        sys.base_prefix,
        *map(str, sys.path),
        *task_request.files.roots,
    )
    handover = PoolHandover(
        outside=task_request.files.outside,
        unignored=task_request.files.view.unignored,
        prefixes=[path for path in prefixes if path != task_request.files.view.home],
        variables=_variables(options),
        missed=task_request.missed,
        uses_views=Workaround.WITHOUT_VIEW not in task_request.manners,
        is_plain_at_home=Workaround.QUICK in task_request.manners,
        outlives_script=bool(options.name) and not task_request.is_for_workers,
        withheld=task_request.files.view.withheld,
        sent_outside=task_request.files.view.sent_outside,
        ignores_modes=task_request.files.view.ignores_modes,
        is_exact=True,
    )
    with open(os.path.join(folder, DESCRIPTION), "w") as file:
        json.dump(handover._asdict(), file)


def _variables(options: PoolOptions) -> dict[str, str]:
    """A worker sets PYTHONPATH itself, and only if it has the script's Python."""
    # The script's PATH would change what `python` and `requirements` mean.
    variables = (
        variables_in(os.environ) if options.chooses_python else os.environ.copy()
    )
    return {
        name: value
        for name, value in variables.items()
        if name != "PYTHONPATH" and not INCIDENTAL_VARIABLE.fullmatch(name)
    }
