"""The variables that a command reads, and refusing it if a task would lack one.

Such a variable is not exported, or the options leave the shell's variables out.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Mapping

from commands.bash import known_programs, syntax
from commands.bash.words import literal
from commands.inputs.input_request import InputRequest
from commands.port.call import Call
from commands.port.errors import UsageError
from commands.port.wording import quoted
from commands.software import code_variables
from commands.software.shell_variables import OURS, shell_variables
from commands.software.survey import Shell

ASKED_MAX = 10  # each is a round trip to the caller's shell
SHOWN_MAX = 10
# Bash, a login or the node sets these for every task.
_PROVIDED = re.compile(
    r"[0-9_].*|BASH.*|LC_.*|LANG|HOME|PATH|PWD|OLDPWD|USER|LOGNAME|SHELL"
    r"|HOSTNAME|HOSTTYPE|OSTYPE|MACHTYPE|E?UID|GROUPS|PPID|S?RANDOM|SECONDS|EPOCH.*"
    r"|LINENO|PIPESTATUS|FUNCNAME|SHLVL|SHELLOPTS|IFS|REPLY|MAPFILE|OPTARG|OPTIND"
    r"|TERM|TMPDIR|OMP_NUM_THREADS|DISPLAY|XDG_.*|SSH_.*|" + OURS.pattern
)
_MAY_READ = re.compile(r"\$|\(\(|env|ENV")
_WORD = re.compile(r"[\w.:-]+")
_FUNCTION = "BASH_FUNC_"  # An exported function is the variable BASH_FUNC_name%%.
_SETTERS = frozenset(
    "declare env export getopts let local mapfile printf read readarray "
    "readonly".split()
)


class _Use:
    """The variables of a command line, including the lines that it hands to shells."""

    def __init__(self, text: str) -> None:
        lines = list(known_programs.lines_within(syntax.parse(text)))
        self.expanded = lines[0].variables_read  # by the task's own bash
        # Other programs see only the variables that are exported.
        self.inherited = [name for line in lines[1:] for name in line.variables_read]
        self.assigned = {name for line in lines for name in line.counters}
        for command in (command for line in lines for command in line.commands):
            self.assigned.update(name for name, _ in command.assignments)
            if _SETTERS.intersection(command.words[:1]):
                self.assigned.update(w.partition("=")[0] for w in command.words[1:])
            if not command.words:
                continue
            for words in known_programs.invocations(command.words):
                code = known_programs.inline_code(words) or known_programs.input_text(
                    command
                )
                if known_programs.program_of(words[0]).endswith("awk"):
                    code = " ".join(map(literal, words))
                self.inherited += code_variables.looked_up_in(code or "")


async def describe_shell(call: Call, command: str, sends_variables: bool) -> Shell:
    """Ask the caller's shell for its exported variables."""
    found = await shell_variables(call)
    variables = found.travelling
    referred = await call.parse_aside(command, partial(referred_by, command, variables))
    return Shell(
        variables, [*found.assigned, *referred], sends_variables, found.staying
    )


def referred_by(command: str, variables: Mapping[str, str]) -> list[str]:
    """Return the variables that a line refers to, and the functions that it calls."""
    functions = {
        n[len(_FUNCTION) : -2]: n for n in variables if n.startswith(_FUNCTION)
    }
    referred: list[str] = []
    texts = [command]
    for text in texts:
        if _MAY_READ.search(text):
            use = _Use(text)
            referred += [*use.expanded, *use.inherited]
        if functions:
            for word in sorted(functions.keys() & _WORD.findall(text)):
                referred.append(functions.pop(word))
                texts.append(variables[referred[-1]][len("()") :])
    return [name for name in dict.fromkeys(referred) if name in variables]


async def check_unsent(
    call: Call, command: str, request: InputRequest, read_by_files: Mapping[str, str]
) -> None:
    """Raise UsageError if the command reads variables that it would not be given.

    A task that uses its node as it is gets only a message, since it is meant to have
    the node's variables.
    """
    caller = call.caller
    if not caller.can_ask:
        return
    found = await shell_variables(call)
    exported = {*found.travelling, *found.staying_names}
    is_sent = request.shell is not None and request.shell.sends_variables
    sent = {*request.variables, *(exported if is_sent else ())}
    may_read = read_by_files or _MAY_READ.search(command)
    use = await call.parse_aside(command, partial(_Use, command if may_read else ""))

    def is_lacking(name: str) -> bool:
        return not (name in sent or name in use.assigned or _PROVIDED.fullmatch(name))

    unsent: dict[str, str] = {}  # with the file that reads it, if there is one
    for name in list(filter(is_lacking, use.expanded))[:ASKED_MAX]:
        if await caller.has_variable(name):
            unsent[name] = ""
    readers = {**read_by_files, **dict.fromkeys(use.inherited, "")}
    unsent.update((name, "") for name in found.assigned if name not in sent)
    for name in filter(is_lacking, readers):
        if name in exported:
            unsent.setdefault(name, readers[name])
    if unsent:
        name, path = next(iter(unsent.items()))
        where = f" and read by {quoted(path)}" if path else ""
        options = " ".join(f"--env {each}" for each in list(unsent)[:SHOWN_MAX])
        message = f"${name} is set here{where}, but is not sent. Add: {options}"
        if request.shell is not None:
            raise UsageError(message)
        call.err(message)
