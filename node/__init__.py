"""What every node has; and how each of our processes starts, by this very file:

    python3 -ES -W ignore -X utf8 node/__init__.py comrade ARGUMENT...

It calls `main` of comrade.py, ghost.py or a module of the relay's. They are imported,
not run as scripts: Python keeps what it made of a module, but compiles a script at each
start, and the memory for that (1.8 MiB for comrade.py) stays with the process.

Rule. Imports only what each start of Python has loaded: any other import could be taken
from the working directory.
"""

import _signal  # type: ignore[import-not-found]
import os
import sys

# -ES: PYTHONPATH and packages are for tasks. -W: a user's regex may give rise to
# warnings. utf8: file names are the same bytes on all nodes, whatever their locale.
OPTIONS = ("-ES", "-W", "ignore", "-X", "utf8")


def command(module: str) -> "list[str]":
    """Give the words of a command that starts a role; its arguments may follow."""
    return [sys.executable, *OPTIONS, os.path.abspath(__file__), module]


def become(module: str) -> None:
    """Start a role in the place of this process, the script that a user has called."""
    for fd in range(3):  # Else the next file that is opened would be stdin, or stdout.
        try:
            os.fstat(fd)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
    os.execv(sys.executable, command(module) + sys.argv[1:])


def _start(module: str, arguments: "list[str]") -> int:
    # The library first: a task may write `re.py` into the program's folder.
    own = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    sys.path[:] = [*sys.path[1:], own]  # the first one is the folder of this file
    for number in (_signal.SIGINT, _signal.SIGTERM, _signal.SIGHUP):
        if _signal.getsignal(number) != _signal.SIG_IGN:  # until the role hears them
            _signal.signal(number, lambda number, frame: os._exit(0))
    role = __import__(module, fromlist=["main"])
    from node.loop import Quit, say

    try:
        return int(role.main(arguments) or 0)
    except (Quit, OSError) as problem:
        say(str(problem))
        return getattr(problem, "code", Quit.code)


if __name__ == "__main__":
    code = _start(sys.argv[1], sys.argv[2:])
    sys.stdout.flush()
    os._exit(code)  # at once: a thread may hang in a disk, a proxy in its relay
