"""The parts that every node has. This file is also how each of our processes starts:

    python3 -ES -W ignore -X utf8 node/__init__.py MODULE ARGUMENT...

That calls `main` in MODULE, such as comrade or ghost. The module is imported rather
than run, because Python caches the bytecode of a module but compiles a script at every
start, and the compiler's memory stays with the process.

At the top level, import only modules that Python has already loaded at startup. Until
`_start` has fixed the import path, any other name could resolve to a task's file.
"""

import os
import sys

# -ES: PYTHONPATH and site packages are for tasks. -W: a user's regex may cause
# warnings. utf8: a file name means the same bytes on all nodes, whatever their locale.
OPTIONS = ("-ES", "-W", "ignore", "-X", "utf8")

_successor: "list[str]" = []


def command(module: str) -> "list[str]":
    """Return the command that runs a module's `main`; append its arguments."""
    return [sys.executable, *OPTIONS, os.path.abspath(__file__), module]


def become(module: str) -> None:
    """Replace this process, a script that the user ran directly, with `command`."""
    for fd in range(3):  # If one is closed, the next open file would take its place.
        try:
            os.fstat(fd)
        except OSError:
            os.set_inheritable(os.open(os.devnull, os.O_RDWR), True)
    os.execv(sys.executable, command(module) + sys.argv[1:])


def run_after_exit(successor: "list[str]") -> None:
    """Have this process exec a command once `main` returns, instead of exiting.

    The module's name and its arguments are appended to the command.
    """
    _successor[:] = successor


def _start(module: str, arguments: "list[str]") -> int:
    # The standard library comes first: a task may write `re.py` into our folder.
    program = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
    sys.path[:] = [*sys.path[1:], program]  # the first entry was this file's folder
    import signal

    # Exit quietly until the module installs its own handlers.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, frame: os._exit(0))
    main = __import__(module, fromlist=["main"]).main
    import node  # This file again: here it is __main__, and `node` is another copy.
    from node.errors import Quit
    from node.terminal import say

    umask = os.umask(0)  # Nodes change it.
    os.umask(umask)
    try:
        code = int(main(arguments) or 0)
        if node._successor:
            os.umask(umask)
            os.execv(node._successor[0], [*node._successor, module, *arguments])
        return code
    except (Quit, OSError) as error:
        say(str(error))
        return getattr(error, "code", Quit.code)


if __name__ == "__main__":
    code = _start(sys.argv[1], sys.argv[2:])
    sys.stdout.flush()
    os._exit(code)  # without joining threads, which may hang on a disk or the relay
