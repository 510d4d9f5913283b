"""Requests to the control port of this machine's node.

A request is a list of NUL-terminated words. The answer is a series of lines, each
starting with a letter: L is a line of output, O announces raw output, E is a message
and X carries the exit code.
"""

from __future__ import annotations

import glob
import os
import socket
from typing import Iterable, Iterator, NamedTuple

NO_NODE = "Leoronic is not running here. Start it with: leoronic --background"
SPELLING = ":leoronic\t"  # asks the node to advise `leoronic VERB`
BROKE_OFF = "the connection to the node was lost"
EXIT_UNREACHABLE = b"3"
JOINED = b"J\n"  # after this line, the node passes bytes between a worker and a script


class Part(NamedTuple):
    """One line of an answer, or the raw bytes that it announces."""

    kind: bytes
    data: bytes

    @property
    def output(self) -> bytes:
        """What this part adds to standard output."""
        if self.kind == b"L":
            return self.data + b"\n"
        return self.data if self.kind == b"O" else b""

    @property
    def message(self) -> str:
        """The text of an E line, without the program's name."""
        return os.fsdecode(self.data).replace("leoronic: ", "", 1)


def _state_directories() -> list[str]:
    given = os.environ.get("LEORONIC_HOME")
    if given:
        return [os.path.expanduser(given)]  # as the node does
    home = os.path.expanduser("~")
    if os.environ.get("HOME") == "":  # The node and the shell take that as unset.
        import pwd

        try:
            home = pwd.getpwuid(os.getuid()).pw_dir
        except KeyError:
            return []
    # Sorting puts a comrade before the ghosts of the same machine.
    return sorted(glob.glob(glob.escape(home) + "/.leoronic/*"))


def connect(*words: str, shell: str = "python", cwd: str = "/") -> socket.socket:
    """Send a request, and return the socket from which to read the answer."""
    for home in _state_directories():
        try:
            with open(os.path.join(home, "control")) as file:
                port, token, pid = file.read().split()[:3]
            os.kill(int(pid), 0)  # If the node was killed, anyone may have its port.
            node = socket.create_connection(("127.0.0.1", int(port)), timeout=None)
        except (OSError, ValueError):
            continue
        node.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        cwd = view_root() + cwd
        fields = [token, str(len(words)), cwd, "80", f" {shell} 24  {SPELLING}", *words]
        node.sendall(os.fsencode("".join(field + "\0" for field in fields)))
        return node
    raise ConnectionError(NO_NODE)


def view_root() -> str:
    """Return how the node's path to a file of this process begins, inside a task."""
    return os.environ.get("LEORONIC_VIEW_ROOT", "")


def read_parts(node: socket.socket) -> Iterator[Part]:
    """Yield the parts of an answer, up to its exit code."""
    with node.makefile("rb") as file:
        for line in file:
            kind, data = line[:1], line[2:-1]
            yield Part(kind, file.read(int(data)) if kind in b"OR" else data)
            if kind == b"X":
                return
    raise ConnectionError(BROKE_OFF)


def output_of(answer: Iterable[Part]) -> str:
    """Return the output of a complete answer, or raise the error that it reports."""
    parts = list(answer)
    code = parts[-1].data
    if code == b"0":
        return b"".join(part.output for part in parts).decode()
    said = "\n".join(part.message for part in parts if part.kind == b"E")
    raise ConnectionError(said) if code == EXIT_UNREACHABLE else ValueError(said)


def ask(*words: str, shell: str = "python", cwd: str = "/") -> str:
    """Run a command on the node and return what it prints.

    Raises ValueError if the node refuses, ConnectionError if there is no node.
    """
    with connect(*words, shell=shell, cwd=cwd) as node:
        return output_of(read_parts(node))


def await_joined(node: socket.socket) -> None:
    """Read the answer of pool_join. What follows it comes from the other end."""
    said = b""
    while not said.endswith(JOINED):
        byte = node.recv(1)  # A buffer would swallow what follows.
        if not byte:
            raise ConnectionError(os.fsdecode(said) or BROKE_OFF)
        said += byte
