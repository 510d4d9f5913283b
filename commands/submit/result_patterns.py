"""Telling our --results from that of GNU parallel.

Here it chooses the files that come back. There it names a new directory, or a table,
for the outputs. Taken for ours, such a line would succeed and drop every result.
"""

from __future__ import annotations

import os
import re
from shlex import quote

from commands.adding.options import Options
from commands.bash.placeholders import SIMPLE
from commands.port import remote_work
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.submit.values import Values

_FILE = re.compile(r"[^/]\.(?!(?:csv|tsv|json)$)\w+$")  # and not one of its tables


async def check_results(call: Call, options: Options, values: Values) -> None:
    """Refuse a map's --results that nothing shows to be a result of its tasks."""
    unknown = []
    for word in options.all("--results"):
        path = os.path.normpath(word)
        if SIMPLE.search(path):
            raise _refusal(word, SIMPLE.sub("*", path))
        is_pattern = path == "." or re.search(r"[*?[]", path)
        if not (is_pattern or _FILE.search(word) or _is_named(path, values)):
            unknown.append(path)
    if unknown:
        request = [call.cwd, unknown]
        path = await remote_work.run_on(call, call.ghost, first_empty, request)
        if path:
            raise _refusal(path, path + "*")


def _is_named(path: str, values: Values) -> bool:
    name = re.compile(rf"(?<![\w.]){re.escape(os.path.basename(path))}(?![\w.-])")
    texts = (value for row in values.rows for value in row)
    return bool(name.search(values.command)) or any(map(name.search, texts))


def first_empty(
    site: remote_work.WorkSite, request: remote_work.Json
) -> remote_work.Json:
    """A remote function: return the first path that is absent or an empty folder."""
    directory, paths = request
    for path in paths:
        full = os.path.join(directory, path)
        is_folder = os.path.isdir(full) and os.access(full, os.R_OK)
        if not os.path.lexists(full) or (is_folder and not os.listdir(full)):
            return path
    return ""


def _refusal(word: str, pattern: str) -> UsageError:
    return UsageError(
        f"--results {quote(word)} would drop all other files, and save no output. "
        "For a file with each output, leave it out and write: "
        "'mkdir -p out; COMMAND {} >out/{#}'. "
        "For a table, type afterwards: leoronic_get_output --csv JOB. "
        f"If the tasks write it, use: --results {quote(pattern)}"
    )
