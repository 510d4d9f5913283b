"""The parts that every node has. This file is also how each of our processes starts:

    python3 -ES -W ignore -X utf8 node/__init__.py MODULE ARGUMENT...

That calls `main` in MODULE, such as comrade or ghost. The module is imported rather
than run, because Python caches the bytecode of a module but compiles a script at every
start, and the compiler's memory stays with the process.

An update that was killed may have left the files of two versions in this folder. This
file needs none of them to finish that update, and does so first.

The node shares some code with the package in python/leoronic. Importing `node` makes
the name `leoronic` mean that folder.

At the top level, import only modules that Python has already loaded at startup. Until
`_start` has fixed the import path, any other name could resolve to a task's file.
"""

import os
import sys

TYPE_CHECKING = False  # typing is not loaded at startup
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec

# The scripts and python/leoronic have copies, since each may be the first code to run.
NOT_LINUX = "Linux is needed; use WSL2 on Windows, and a Linux VM on macOS or BSD"
if not sys.platform.startswith(("linux", "android")):  # Imports would fail next.
    sys.stderr.write(f"leoronic: {NOT_LINUX}\n")
    sys.exit(111)

# -ES: PYTHONPATH and site packages are for tasks. -W: a user's regex may cause
# warnings. utf8: a file name means the same bytes on all nodes, whatever their locale.
OPTIONS = ("-ES", "-W", "ignore", "-X", "utf8")

# The programs that have links, and so need OpenSSL with our settings.
_LINKED = ("comrade", "ghost", "node.relay", "roles.pilot", "commands.borrow.borrow")
# For those programs. By default, glibc gives each thread a heap of its own, and keeps
# the buffers of past transfers in all of them. Blocks up to a piece of a file stay on
# the one heap, since fetching them from the kernel each time would slow a transfer.
_HEAP = {
    "MALLOC_ARENA_MAX": "1",
    "MALLOC_MMAP_THRESHOLD_": "1100000",
    "MALLOC_TRIM_THRESHOLD_": "3300000",
}

_PROGRAM = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_successor: "list[str]" = []


class _PackageFinder:
    """Finds python/leoronic, and nothing else.

    No order of sys.path would do: a task may write `leoronic.py` into the program's
    folder, and a user may keep `net.py` in python/.
    """

    @staticmethod
    def find_spec(name: str, *_: object) -> "ModuleSpec | None":
        if name != "leoronic":
            return None
        from importlib.machinery import PathFinder

        return PathFinder.find_spec(name, [_PROGRAM + "/python"])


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


def _limit_heap(module: str) -> None:
    """Start afresh with _HEAP, unless the user has such settings. Tasks get none of it.

    Setting the same through ctypes would cost every idle node 0.3 MiB.
    """
    if _HEAP.items() <= os.environ.items():
        for name in _HEAP:
            del os.environ[name]
    elif _HEAP.keys().isdisjoint(os.environ):
        with open("/proc/self/environ", "rb") as file:  # Python may add LC_CTYPE.
            pairs = [os.fsdecode(x).partition("=") for x in file.read().split(b"\0")]
        environ = {name: value for name, _, value in pairs if name}
        os.execve(sys.executable, command(module) + sys.argv[2:], {**environ, **_HEAP})


def _cache_only_whole_bytecode() -> None:
    """On a full disk, Python may cache part of a module and then never import it."""
    from importlib import machinery

    class Loader(machinery.SourceFileLoader):
        def set_data(self, path: str, data: object, *, _mode: int = 0o666) -> None:
            assert isinstance(data, (bytes, bytearray))
            super().set_data(path, data, _mode=_mode)
            try:
                if os.path.getsize(path) < len(data):
                    os.unlink(path)
            except OSError:
                pass  # Nothing was cached.

    extensions = machinery.ExtensionFileLoader, machinery.EXTENSION_SUFFIXES
    sources = Loader, machinery.SOURCE_SUFFIXES
    compiled = machinery.SourcelessFileLoader, machinery.BYTECODE_SUFFIXES
    hook = machinery.FileFinder.path_hook(extensions, sources, compiled)
    sys.path_hooks.insert(0, hook)


def _finish_updates(program: str, module: str) -> None:
    """Carry out committed journals (update/switching.py), and then start afresh."""
    journals = program + "/.leoronic_update"
    if not os.path.isdir(journals):
        return
    import glob
    import runpy

    scripts = glob.glob(glob.escape(journals) + "/*/finish.py")
    for script in scripts:
        try:
            runpy.run_path(script, run_name="__main__")
        except OSError as error:
            if os.path.exists(script):  # Otherwise another process has finished it.
                problem = f"an update of {program} was cut short and cannot be finished"
                sys.stderr.write(f"leoronic: {problem}: {error}\n")
                sys.exit(111)
    if scripts:
        os.execv(sys.executable, command(module) + sys.argv[2:])


def _is_on_trial() -> bool:
    """Return whether an update has started this node. Version 1.2 does not say so."""
    try:
        with open("/proc/%d/cmdline" % os.getppid(), "rb") as file:
            parent = file.read().split(b"\0")[1 + len(OPTIONS) :][1:2]
    except OSError:
        parent = []
    installers = [b"commands.update"], [b"node.update.restart"]  # its modules
    return "leoronic_installer" in os.environ or parent in installers


def _start(module: str, arguments: "list[str]") -> int:
    if module in _LINKED:
        if not os.path.exists("/proc/self"):
            fix = "as root, type: mount -t proc proc /proc"
            sys.stderr.write(f"leoronic: /proc is not mounted; {fix}\n")
            return 111
        _limit_heap(module)
    # The standard library comes first: a task may write `re.py` into our folder.
    sys.path[:] = [*sys.path[1:], _PROGRAM]  # the first entry was this file's folder
    import signal

    # Exit quietly until the module installs its own handlers.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, lambda number, frame: os._exit(0))
    _cache_only_whole_bytecode()
    _finish_updates(_PROGRAM, module)
    import node  # This file again: here it is __main__, and `node` is another copy.
    from node.errors import Quit
    from node.terminal import say
    from node.tls import openssl

    why_not = openssl.load() if module in _LINKED else ""
    if why_not:
        say(f"links cannot be encrypted: {why_not}; {openssl.REMEDY}")
        return Quit.code
    main = __import__(module, fromlist=["main"]).main
    umask = os.umask(0)  # Nodes change it.
    os.umask(umask)
    try:
        if module in ("comrade", "ghost") and _is_on_trial():
            from node.update import candidate

            candidate.prepare()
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
else:
    sys.meta_path.insert(0, _PackageFinder)
