"""Settings that are accepted, but are probably not what the user meant.

A misspelt name or a comma between tags never stops a start, because a variable of the
user's own, or a tag with a comma, may be intended. Every notice begins with the name of
its variable; commands/setup/temporary.bash relies on that.
"""

from __future__ import annotations

import os
import re
from typing import Iterator, Mapping

from node import text
from node.config.node_settings import NOT_SETTINGS, SETTINGS
from node.terminal import printable

PREFIX = "LEORONIC_"
NAMES = (*SETTINGS, "PYTHON")  # the launcher reads the last one
# Words that mean a setting without looking like it.
SYNONYMS = {
    "ADDRESS": "IP HOST BIND",
    "CORES": "CPU CPUS THREADS JOBS",
    "MEMORY": "RAM",
    "TAGS": "LABELS",
}
SIMILARITY_MIN = 0.6
SETTINGS_FILE = ".config/leoronic.env"  # see packaging/debian/leoronic.service
FILE_BYTES_MAX = 64 << 10

# Separators other than blanks, and quotes or comments that no shell has removed.
_NOT_IN_TAGS = re.compile(r"""[,;"']|(?:^|\s)#.*""", re.DOTALL)
_UNEXPANDED_PATH = re.compile(r"""^(?:[$"']|%h)|\s#|\r""")


def notices(environ: Mapping[str, str], user_home: str) -> list[str]:
    """Return a notice for each slip. This reads a file, so it may block."""
    found = [_about_name(name) for name in sorted(environ) if environ[name]]
    tags = environ.get("LEORONIC_TAGS", "")
    meant = tags_meant(tags)
    if meant:
        found.append(
            f"LEORONIC_TAGS gives this node {listed_tags(tags)}, since only blanks "
            f'separate tags. You may mean: LEORONIC_TAGS="{meant}"'
        )
    for name in ("LEORONIC_HOME", "LEORONIC_COOKIE_FILE"):
        if _UNEXPANDED_PATH.search(text.straighten(environ.get(name, ""))):
            found.append(
                f"{name} is taken literally, as the path [{environ[name]}]. "
                "If you mean another, write it in full and with nothing after it"
            )
    if user_home:
        found += _about_file(os.path.join(user_home, SETTINGS_FILE), environ)
    return [printable(notice) for notice in found if notice]


def tags_meant(tags: str) -> str:
    """Return the tags that were probably meant, or '' if these look right."""
    meant = _NOT_IN_TAGS.sub(" ", text.straighten(tags)).split()
    return "" if meant == tags.split() else " ".join(meant)


def listed_tags(tags: str) -> str:
    """Show where each tag begins and ends."""
    words = [f"[{tag}]" for tag in tags.split()]
    return ("the tags " if words[1:] else "the one tag ") + " ".join(words)


def _about_name(variable: str) -> str:
    """Return a notice if a variable looks like a setting but is none."""
    name = variable[len(PREFIX) :]
    if variable.startswith(PREFIX):
        if name in NAMES + NOT_SETTINGS:
            return ""
    elif not (variable.upper().startswith(PREFIX) and name.upper() in NAMES):
        return ""  # Our shell functions and their variables have the lowercase prefix.
    nearest = _nearest(name.upper())
    advice = f"Did you mean {PREFIX}{nearest}?" if nearest else "See: leoronic config"
    return f"{variable} is not a setting, and is ignored. {advice}"


def _nearest(name: str) -> str:
    from difflib import get_close_matches  # Only a slip needs it.

    words = {word: own for own in NAMES for word in SYNONYMS.get(own, "").split()}
    close = get_close_matches(name, NAMES, 1, SIMILARITY_MIN)
    parts = [part for part in name.split("_") if part in NAMES]  # as in NUM_CORES
    return words.get(name) or next(iter(close + parts), "")


def _about_file(path: str, environ: Mapping[str, str]) -> Iterator[str]:
    """Name the lines of the settings file that have not reached this process.

    Only systemd reads that file, and it skips the lines that it does not understand.
    """
    try:
        with open(path, "rb") as file:
            lines = text.split_lines(text.decode(file.read(FILE_BYTES_MAX)))
    except (OSError, text.TextError):
        return
    for number, line in enumerate(map(text.plain, lines), 1):
        match = re.match(r"[^#;]*?\b(LEORONIC_\w+)\b(?!\s*=$)", line, re.IGNORECASE)
        if match and match.group(1) not in environ:
            yield (
                f"{match.group(1)} in line {number} of {path} is not in force. Only "
                "the package's systemd unit reads that file, when it starts. Write "
                "NAME=VALUE, without `export`, in UTF-8 without a byte order mark"
            )
