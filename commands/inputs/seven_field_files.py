"""The FILES of seven-field tasks: checking them, storing them, and naming them."""

from __future__ import annotations

import errno
import os
import re
import shlex
import stat
from typing import Iterable, Sequence

from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.remote_work import Json, WorkSite
from commands.port.wording import quoted
from conditions import ConditionKind
from node.errors import InputError
from node.workspace.copy_names import kept_name, renames
from records.needs import FILES_MAX, File, Needs
from records.record import NewTask
from records.submitter import split_requirement

NOT_FOUND = [*map(os.strerror, (errno.ENOENT, errno.ENOTDIR, errno.ENAMETOOLONG))]
EXAMPLE_CHARS_MAX = 60
_LONGEST = File("", "0" * 64, 10**12, 0o777)  # as long as any file's description


class BadFile(UsageError):
    """One of the FILES cannot be read."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"FILES cannot include {quoted(path)}: {reason}")
        self.path = path


def store_files(site: WorkSite, paths: Json) -> Json:
    """A remote function: store whole files. All are checked before any is copied."""
    from node.workspace.snapshot import store_whole_files

    try:
        for path in paths:
            _check_readable(path)
        stored = store_whole_files(site.contents, [(path, path) for path in paths])
    except InputError as error:
        return {"bad": [error.filename, error.strerror]}
    return {"files": stored}


def _check_readable(path: str) -> None:
    try:
        mode = os.stat(path).st_mode
    except OSError as error:
        raise InputError(error.errno, error.strerror, path) from None
    if stat.S_ISDIR(mode):
        raise InputError(0, "it is a directory. To send one, use leoronic_add", path)
    if not stat.S_ISREG(mode):
        raise InputError(0, "it is not a regular file", path)
    if not os.access(path, os.R_OK):
        raise InputError(0, "Permission denied", path)


def existing_files(site: WorkSite, paths: Json) -> Json:
    """A remote function: return those of some absolute paths that are regular files."""
    return [path for path in paths if os.path.isfile(path)]


async def store(call: Call, paths: Iterable[str]) -> dict[str, File]:
    """Store files of the caller's; return them by the paths given. Raises BadFile."""
    full_paths = {path: call.path(path) for path in paths}
    if not full_paths:
        return {}
    distinct = list(dict.fromkeys(full_paths.values()))
    reply = await remote_work.run_on(call, call.ghost, store_files, distinct)
    if "bad" in reply:
        bad, reason = reply["bad"]
        path = next(p for p, full in full_paths.items() if full == bad)
        raise BadFile(path, reason + _about_separators(path, reason))
    files = {row[0]: File(*row) for row in reply["files"]}
    await remote_work.fetch(call, call.ghost, files.values())
    return {path: files[full]._replace(name=path) for path, full in full_paths.items()}


def _about_separators(path: str, reason: str) -> str:
    """Return advice if a name that is not found may be a list of several."""
    names = [name for name in re.split(r"[\s,:]+", path) if name]
    if reason not in NOT_FOUND or len(names) < 2:
        return ""
    listed = shlex.quote(";".join(names))
    example = f", as in {listed}" if len(listed) <= EXAMPLE_CHARS_MAX else ""
    return f". Several files are separated by ';'{example}"


def with_longest_files(needs: Needs) -> Needs:
    """Return needs as large as they will be once their files are stored."""
    if len(needs.files) > FILES_MAX:
        raise UsageError(
            f"FILES has {len(needs.files):,} files, and the limit is about 6,000, or "
            "fewer with long names. Pack them into an archive, or use leoronic_add"
        )
    return with_files(needs, [_LONGEST] * len(needs.files))


def with_files(needs: Needs, stored: Sequence[File]) -> Needs:
    """Complete a task's FILES, and add the conditions that --keep-names implies."""
    files = tuple(new._replace(name=old.name) for old, new in zip(needs.files, stored))
    if not needs.keep_names:
        return needs._replace(files=files)
    digests = {place_of(file.name): file.digest for file in files}
    if len(digests) < len(files):
        raise UsageError("two FILES have the same name. Leave out --keep-names")
    places = (ConditionKind.MAY_PLACE.of(f"{d} {name}") for name, d in digests.items())
    return needs._replace(files=files, conditions=(*needs.conditions, *places))


def without_files(programs: tuple[str, ...], needs: Needs) -> tuple[str, ...]:
    """Leave out the programs that are FILES, whose names the node will replace."""
    if needs.keep_names or not needs.files:
        return programs
    names = {os.path.basename(file.name) for file in needs.files}
    paths = ((text, split_requirement(text)[1]) for text in programs)
    return tuple(text for text, path in paths if os.path.basename(path) not in names)


def place_of(path: str) -> str:
    """Return where a file goes under --keep-names."""
    try:
        return kept_name(path)
    except ValueError:
        raise BadFile(path, "it is not the name of a file") from None


def renaming_warnings(task: NewTask) -> list[str]:
    """Return what may go wrong when the names of FILES are replaced in COMMANDS."""
    if task.needs.keep_names or not task.needs.files:
        return []
    names = [file.name for file in task.needs.files]
    unused = dict(enumerate(names))
    _, warnings = renames(task.command, names, lambda index: unused.pop(index, ""))
    return warnings + [
        f"COMMANDS does not spell {quoted(name)} as FILES does, so the task will not "
        "find that file"
        for name in unused.values()
    ]
