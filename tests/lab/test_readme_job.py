"""The README's job, typed into a shell: join two bare machines, map, close the laptop.

The links have no speed limit, or a fast laptop would finish before it may be closed.
"""

import os
import re
import signal
from contextlib import closing, suppress

import pytest

from commands.following.progress import MAY_LEAVE
from tests.support import requires
from tests.support.helpers import CHECKOUT, until
from tests.support.machines.new_lan import PROMPT, WAIT_S, Shell, new_lan
from tests.support.manual_examples import fenced

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1800)]  # with debootstrap
HEADING = "## Shrink a folder of photos on three machines"
COUNT = 200  # The job must outlast the copying of ImageMagick to the others.
SCENES = 4
# ImageMagick pauses between rows, so a small photo takes a second and little computing.
SLOWLY = {"MAGICK_THROTTLE_LIMIT": "40", "MAGICK_THREAD_LIMIT": "1"}
EXPECTED = (
    r"^\[0\]\$ |^(> )? +'convert |^ann@old[23]: joined$"
    r"|leoronic: (made the cluster's cookie|old1 is ready|pid \d+|sends IMG)"
    r"|^leoronic: connecting to ann@old[23]$"
    r"|^leoronic: (after a machine reboots|to add other)|^  To have it return"
    r"|^leoronic: old[23]: 2 cores at \d+% of .*; can use your programs$"
    r"|^leoronic: \d+ done in \w+: old\d \d+, old\d \d+, old\d \d+$"
)
NOTIFY_SEND = '#!/bin/sh\necho "$1; $(ls ~/photos/small | wc -l) here" >>~/notified\n'
# Each photo is one of a few scenes with its number as the comment, which convert keeps.
MAKE_SCENES = f"""
convert -seed 1 -size 600x400 plasma: scene.ppm
for n in $(seq 0 {SCENES - 1}); do
    convert scene.ppm -roll +$n+0 -set comment 'photo NNN' large$n.jpg
    convert large$n.jpg -resize 50% small$n.jpg
done
"""


def readme_commands():
    section = (CHECKOUT / "README.md").read_text().split(HEADING)[1].split("\n## ")[0]
    assert f"`{MAY_LEAVE}`" in section
    return re.split(r"(?<!\\)\n", "".join(fenced("sh", section)).strip())


def add_photos(laptop):
    """Give it notify-send and the photos."""
    notifier = laptop.user_home / "tools/bin/notify-send"
    notifier.write_text(NOTIFY_SEND)
    notifier.chmod(0o755)
    laptop.own(laptop.user_home)
    laptop.check(MAKE_SCENES, cwd=laptop.folder("scenes"))
    folder = laptop.folder("photos")
    for name, data in photos_of(laptop, "large"):
        (folder / name).write_bytes(data)
    laptop.own(folder)


def photos_of(laptop, size):
    """Yield the name and the contents of each photo, large or small."""
    for n in range(COUNT):
        scene = (laptop.user_home / f"scenes/{size}{n % SCENES}.jpg").read_bytes()
        assert b"photo NNN" in scene
        yield f"IMG {n + 1}.jpg", scene.replace(b"photo NNN", b"photo %03d" % n)


@pytest.fixture
def lan(tmp_path):
    requires.programs("convert")
    with new_lan(tmp_path) as lan:
        add_photos(lan.first)
        lan.first.env.update(SLOWLY)
        yield lan


def signal_all(machine, number):
    """Signal every process of a machine, including those that start meanwhile."""
    signalled = set()
    while set(machine.pids()) - signalled:
        for pid in set(machine.pids()) - signalled:
            signalled.add(pid)
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def test_photos_are_shrunk_on_three_machines_while_the_laptop_is_closed(lan):
    laptop, worker, _ = lan.all
    photos, notified = laptop.user_home / "photos", laptop.user_home / "notified"
    *preparations, job = readme_commands()
    with closing(Shell(laptop)) as shell:
        shell.expect(PROMPT)
        for command in preparations:
            shell.type(command)
            assert shell.expect(PROMPT)[1] == "0", command
        shell.type(job)
        assert shell.expect(f"{MAY_LEAVE}|{PROMPT}")[0] == MAY_LEAVE
        lan.unplug(laptop)
        signal_all(laptop, signal.SIGSTOP)

        assert set(worker.states().values()) != {"done"}
        all_done = ["done"] * COUNT
        until("all are done", lambda: [*worker.states().values()] == all_done, WAIT_S)
        assert not notified.exists()

        signal_all(laptop, signal.SIGCONT)
        lan.plug(laptop)
        assert shell.expect(PROMPT)[1] == "0"
        until("it is notified", notified.exists)

    assert [line for line in shell.lines() if not re.search(EXPECTED, line)] == []
    assert {row["node"] for row in laptop.rows()} == {one.name for one in lan.all}
    small = photos_of(laptop, "small")
    assert [n for n, data in small if (photos / "small" / n).read_bytes() != data] == []
    assert len(os.listdir(str(photos / "small"))) == COUNT
    assert notified.read_text() == f"{COUNT} photos done, 0 failed; {COUNT} here\n"
