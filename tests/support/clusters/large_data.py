"""Files of a few hundred KB that take the paths of a film library; see every_way.py."""

import os
import shlex
from contextlib import suppress
from hashlib import md5

from records.record import SMALL_BYTES
from tests.support.helpers import until

LIMIT_BYTES = 1 << 20
SMALL_LIMIT = {"LEORONIC_COPY_LIMIT": str(LIMIT_BYTES)}
FILE_BYTES = 400_000  # Three are large together.
IN_PLACE = "are read in place; leave them alone until the job ends"
# For 32-bit machines: a file with marks beyond 2 and 4 GiB.
MAKE_OVER_4_GIB = """mkdir large; cd large; truncate -s 4100M in
for at in 0 2049 4097 4099; do
    echo mark $at | dd of=in bs=1M seek=$at conv=notrunc status=none
done
"""


def library(folder, names="abc", size=FILE_BYTES):
    """Write random files; return their bytes by name."""
    files = {name: os.urandom(size) for name in names}
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)
    return files


def sums(*contents):
    """Return what `md5sum` prints for each of these on its standard input."""
    return "".join(f"{md5(data).hexdigest()}  -\n" for data in contents)


def stored(node):
    """Return the contents of the copies in a node's state directory."""
    found = []
    for path in [*node.home.glob("files/*"), *node.home.glob("views/kept/*/*")]:
        with suppress(FileNotFoundError):
            found.append(path.read_bytes())
    return found


def await_bound(*nodes, besides=0, earlier=()):
    """Wait until the copies on some nodes are within the bound.

    Small contents do not count. A call that adds no task leaves its manifests for ten
    minutes, in addition to the bound, and earlier tests have used the same nodes.
    It also leaves the inputs that it has copied, so `earlier` contents do not count.
    """

    def size(node):
        own = (data for data in stored(node) if data not in earlier)
        return sum(len(data) for data in own if len(data) > SMALL_BYTES)

    until(
        "the copies are within the bound",
        lambda: all(size(node) <= LIMIT_BYTES + besides for node in nodes),
    )


class Gate:
    """A point at which tasks wait. `line` is the command for that."""

    def __init__(self, caller):
        self._began, self._go = caller.shared / "began", caller.shared / "go"
        began, go = shlex.quote(str(self._began)), shlex.quote(str(self._go))
        self.line = f"echo >>{began}; until sleep 0.05; test -e {go}; do :; done"

    @property
    def starts(self):
        return len(self._began.read_bytes()) if self._began.exists() else 0

    def await_start(self, count=1):
        until("a task has come to the gate", lambda: self.starts >= count)

    def open(self):
        self._go.touch()
