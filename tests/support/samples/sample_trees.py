"""Creating and reading small directory trees."""

import os
import stat

from node.delivery.tar_reader import SENT
from node.delivery.tar_writer import COLLECTED
from tests.support.fakes.round_trips import write


def tree(top):
    """Return each path's mode below a directory, and each file's time and bytes."""
    found = {}
    for path in sorted(top.rglob("*")):
        status, name = path.lstat(), str(path.relative_to(top))
        if path.name not in (COLLECTED, SENT):
            found[name] = (oct(status.st_mode),)
            if stat.S_ISREG(status.st_mode):
                found[name] += (status.st_mtime_ns, path.read_bytes())
    return found


def fill(top):
    """Put nine files with varied names, sizes and modes into a directory."""
    write(top, **{"sub dir__deeper__x.txt": "hello", ".hidden": "h", "nothing": ""})
    (top / "empty").mkdir(mode=0o700, exist_ok=True)
    for name in ("-rf", "$(id)", "new\nline", "\u00e9", os.fsdecode(b"bytes \xff")):
        (top / name).write_text("odd")
    (top / "large").write_bytes(os.urandom(300_001))
    os.chmod(str(top / "large"), 0o640)
    os.utime(str(top / "large"), ns=(1, 1234567890123456789))
