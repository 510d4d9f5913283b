"""The bash that runs the user's --setup before a program. This module does no I/O.

The same script starts the agent on the login node and a pilot in its job.

1. The setup runs in a login shell, since sites define `module` in their profiles. If
   the user's profile never returns (`exec zsh`), only /etc/profile is read.
2. Directories that a profile drops from the PATH are put back in front.
3. The setup fails if one of its own commands does, as with `set -e`. Commands inside
   functions and sourced files do not count: few of those are written for that.
"""

from __future__ import annotations

import shlex
from typing import Iterable

from commands.setup.ssh import END, Answer, answering

STARTED, SUCCEEDED = "setup", "ready"  # kinds of answer

# Profiles get no input and print nowhere. Descriptors 57 and 58 keep the real ones.
LOGGING_IN = """exec 57<&0 58>&1 </dev/null >/dev/null 2>&1
export LEORONIC_BORROW_PATH=$PATH
"$BASH" -lc 'exec /bin/sh -c "exit 77"' 57<&- 58>&-
[[ $? == 77 ]] && exec "$BASH" -lc {script}
exec "$BASH" -c '. /etc/profile; '{script}"""
ON_ERROR = "leoronic_code=$?; [[ ${{BASH_SOURCE-}} ]] || {{ {} >&58; exit 1; }}"
SETTING_UP = """set +eu; trap - EXIT; exec >&58 2>&1
leoronic_lost=
IFS=: read -ra leoronic_folders <<<"$LEORONIC_BORROW_PATH"
for leoronic_folder in "${{leoronic_folders[@]}}"; do
[[ :$PATH: == *:"$leoronic_folder":* ]] || leoronic_lost+=$leoronic_folder:
done
PATH=$leoronic_lost$PATH
builtin cd -- {directory} 2>/dev/null || builtin cd
{started}
trap {on_error} ERR
eval {setup}
trap - ERR; set +eu; exec <&57 >&58 2>&1 57<&- 58>&-
{succeeded}
{then}"""


def with_setup(setup: str, directory: str, then: str) -> str:
    """Return a script that runs `setup` in `directory`, a bash word, and `then`."""
    if not setup.strip():
        return then
    script = SETTING_UP.format(
        directory=directory,
        started=answering(STARTED),
        on_error=shlex.quote(ON_ERROR.format(answering(END, "$leoronic_code"))),
        setup=shlex.quote(setup),
        succeeded=answering(SUCCEEDED),
        then=then,
    )
    return LOGGING_IN.format(script=shlex.quote(script))


def failure(answers: Iterable[Answer]) -> str:
    """Return how the setup failed, from all answers of such a script, or ''."""
    previous = ""
    for kind, code, said in answers:
        if previous == STARTED and kind == END:
            return said or (f"exit code {code}" if code else "it ended the shell")
        previous = kind
    return ""
