"""Saying what takes the place of a script's #SBATCH lines, which bash ignores. Pure."""

from __future__ import annotations

import re
from typing import Mapping

from commands.port.other_tools import Topic, find_counterpart
from commands.port.wording import quoted, typed, typed_path

DIRECTIVES_MAX = 10
_DIRECTIVE = re.compile(r"(?m)^#SBATCH[ \t]+(--[\w-]+|-\w)[= \t]*(\S*)")
# Spellings that the table has under another name, since ours take them.
_SYNONYMS = {"-c": "--cpus-per-task", "-d": "--dependency", "--time": "-t"}


def ignored_directives(command: str, texts: Mapping[str, str]) -> list[str]:
    """Return warnings about the scripts that a command names, given their texts."""
    if re.search(r"\bsbatch\b|SLURM_\w+=", command):  # The user has seen to it.
        return []
    warnings = []
    for path, text in texts.items():
        is_named = path in command and "#SBATCH" in text
        for name, value in _DIRECTIVE.findall(text) if is_named else ():
            advice = _advice(name, value.strip("'\""), path)
            warnings.append(f"#SBATCH {name} in {quoted(path)} is ignored{advice}")
    warnings.sort(
        key=lambda text: "SLURM_ARRAY" in text
    )  # The last line is read first.
    return warnings[-DIRECTIVES_MAX:]


def _advice(name: str, value: str, path: str) -> str:
    row = find_counterpart(_SYNONYMS.get(name, name), value, Topic.SLURM)
    if row is None:
        return ""
    advice = row.advice_for(value)
    return "; " + re.sub(
        "'(.*)job.sh'", lambda x: typed(x[1] + typed_path(path)), advice
    )
