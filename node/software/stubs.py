"""Stubs: scripts on a task's PATH in place of the programs that this machine lacks.

Whatever language calls one, and whatever becomes of its error, the stub reports the
call through a FIFO and then waits to be killed. So the task never goes on as if the
program had run. A stub needs no variable, since a script may have cleared them: it
names its ancestors, one of which is the parent process of its task.

All stubs of one set are hard links to one script, in a folder of their own.
"""

from __future__ import annotations

import os
import shlex
from contextlib import suppress
from typing import Iterator, Sequence

from node.contents.filesystem import remove_tree
from records.compat import NamedTuple

PREFIX = "leoronic-stubs"  # of the top folder's name
READ_BYTES = 1 << 16  # all that a pipe holds
# $0 is the stub. A line may have put the real program behind it on the PATH. Should the
# node not know the task, the stub fails in the end, as a missing program does.
SCRIPT = """#!{bash} -p
name=${{0##*/}} pid=$$ ancestors=
if {is_last}; then
	set -f; IFS=:
	for folder in ${{PATH##*"${{0%/*}}"}}; do
		real=$folder/$name
		[[ $folder && -f $real && -x $real ]] && exec "$real" "$@"
	done
	IFS=' '
fi
trap '' TERM
while ((pid > 1)) && read -r status </proc/$pid/stat; do
	set -- ${{status##*) }}
	pid=$2 ancestors+="$2 $4 "
done 2>/dev/null
printf '%s/%s\\n' "$ancestors" "$name" 1<>{calls}
read -r -t 30 <>{never}
echo "$name: command not found" >&2
exit 127
"""


class StubCall(NamedTuple):
    """A task has called a stub."""

    pids: set[int]  # the stub's ancestors, and their sessions
    name: str


def is_stub_folder(folder: str) -> bool:
    """Return whether a folder of a task's PATH holds stubs."""
    return os.path.basename(os.path.dirname(folder)).startswith(PREFIX)


class Stubs:
    """One node's stubs. Only `calls` may be used in the event loop.

    They go into the first of `places` in which programs can be executed.
    """

    def __init__(self, places: Sequence[str], bash: str) -> None:
        self.fd = -1  # of the FIFO, once there are stubs
        self._places = places
        self._bash = bash
        self._top = ""
        self._folders: dict[tuple[frozenset[str], bool], str] = {}

    def folder_for(self, names: frozenset[str], is_last: bool) -> str:
        """Return a folder with these stubs, for the end or the start of a PATH."""
        folder = self._folders.get((names, is_last), "")
        if not os.path.isdir(folder):
            self._top = self._top or self._make_top()
            folder = f"{self._top}/{os.urandom(4).hex()}"
            self._fill(folder, names, is_last)
            self._folders[names, is_last] = folder
        return folder

    def _make_top(self) -> str:
        for place in self._places:
            top = f"{place}/{PREFIX}-{os.urandom(4).hex()}"
            try:
                os.mkdir(top, 0o700)
                self._fill(f"{top}/trial", frozenset(["trial"]), False)
                if os.pathsep not in top and os.access(f"{top}/trial/trial", os.X_OK):
                    os.mkfifo(f"{top}/calls")
                    os.mkfifo(f"{top}/never")
                    self.fd = os.open(f"{top}/calls", os.O_RDWR | os.O_NONBLOCK)
                    return top
            except OSError:  # The next place may have room, links and FIFOs.
                pass
            with suppress(OSError):
                remove_tree(top)
        raise OSError("there is no place where it can put stubs for missing programs")

    def _fill(self, folder: str, names: frozenset[str], is_last: bool) -> None:
        top = os.path.dirname(folder)
        script = folder + ".sh"
        text = SCRIPT.format(
            bash=self._bash,
            is_last=str(is_last).lower(),
            calls=shlex.quote(f"{top}/calls"),
            never=shlex.quote(f"{top}/never"),
        )
        with open(script, "xb") as file:
            file.write(os.fsencode(text))
        os.chmod(script, 0o500)
        os.mkdir(folder)
        for name in names:
            if "/" not in name:
                os.link(script, f"{folder}/{name}")

    def calls(self) -> Iterator[StubCall]:
        """Yield the calls that have been reported. Each line was written at once."""
        if self.fd < 0:
            return
        with suppress(BlockingIOError):
            for line in os.read(self.fd, READ_BYTES).splitlines():
                pids, _, name = os.fsdecode(line).partition("/")
                yield StubCall({int(p) for p in pids.split() if p.isdecimal()}, name)

    def remove(self) -> None:
        """Remove all stubs, also those that a crash has left in the first place."""
        if self.fd >= 0:
            os.close(self.fd)
        tops = [self._top] if self._top else []
        self.fd = -1
        self._top = ""
        self._folders = {}
        with suppress(OSError):
            names = (n for n in os.listdir(self._places[0]) if n.startswith(PREFIX))
            tops += (f"{self._places[0]}/{name}" for name in names)
        for top in tops:
            with suppress(OSError):
                remove_tree(top)
