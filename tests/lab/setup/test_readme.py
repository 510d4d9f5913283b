"""The README, typed into the terminals of a laptop and two bare machines.

The links have no speed limit, or a fast laptop would finish before it may be closed.
"""

import os
import re
import shutil
import signal
from contextlib import ExitStack, closing, suppress

import pytest

from commands.following.progress import MAY_LEAVE
from tests.support import requires
from tests.support.helpers import CHECKOUT, until
from tests.support.machines.new_lan import new_lan
from tests.support.machines.terminals import PROMPT, WAIT_S, Shell
from tests.support.manual_examples import examples, fenced, install_program, normal
from tests.support.tiers import extra

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1800)]  # with debootstrap
README = (CHECKOUT / "README.md").read_text()
CLUSTER, PHOTOS = README.split("\n## ")[1:3]
COUNT = 200  # The job must outlast the copying of ImageMagick to the others.
SCENES = 4
# ImageMagick pauses between rows, so a small photo takes a second and little computing.
SLOWLY = {"MAGICK_THROTTLE_LIMIT": "40", "MAGICK_THREAD_LIMIT": "1"}
EXPECTED = (
    r"^\[0\]\$ |^(> )? +'convert |^ann@old[23]: joined$"
    r"|leoronic: (made the cluster's cookie|old1 is ready|pid \d+|sends IMG)"
    r"|^  A machine without a copy of it|^leoronic: connecting to ann@old[23]$"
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


def comparable(lines):
    """Remove what differs between runs."""
    text = re.sub(r"old\d \d+", "oldN N", "\n".join(lines))
    return normal(re.sub(r"done in \w+:", "done in T:", text))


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


@pytest.fixture(params=["function", extra("program")])
def form(request):
    return request.param


@pytest.fixture
def lan(tmp_path, form):
    with new_lan(tmp_path) as lan:
        if form == "program":
            install_program(lan.first.user_home / "tools", "../../leoronic")
        yield lan


def test_a_cluster_is_made_by_copying_the_folder(lan, form):
    first, *others = lan.all
    for machine in others:
        copy = machine.user_home / "leoronic"
        shutil.copytree(str(machine.program), str(copy))
        machine.own(copy)
    comrade, ghost = re.findall(r"(?m)^\| `(.*?)` \|", CLUSTER)
    (ask_for_code,) = re.findall("`(.* cookie)`", CLUSTER)
    with ExitStack() as stack:
        *consoles, shell = (
            stack.enter_context(closing(Shell(machine)))
            for machine in [*lan.all, first]
        )
        for each in [*consoles, shell]:
            each.expect(PROMPT)
        consoles[0].type(comrade)
        consoles[0].expect("is ready")
        shell.type(ask_for_code)
        code = shell.expect(r"(?s)((?:\w{5}-)+\w+).*" + PROMPT)[1]
        for console, command in zip(consoles[1:], [comrade, ghost]):
            console.type(command)
            console.expect("code: $")
            console.type(code)
            console.expect("is ready")
        page = CLUSTER
        if form == "program":  # Its advice has the verbs' usual names.
            page = re.sub("leoronic_(?!utilities)", "leoronic ", page)
            page = page.replace("type: leoronic get_output", "type: leoronic logs")
        for command, shown in examples(page):
            start = len(shell.lines())
            shell.type(command)
            assert shell.expect(PROMPT)[1] == "0", command
            assert comparable(shell.lines()[start:-1]) == comparable([shown]), command
        for console in consoles:
            console.press("C")
            assert console.expect(PROMPT)[1] == "0"


def signal_all(machine, number):
    """Signal every process of a machine, including those that start meanwhile."""
    signalled = set()
    while set(machine.pids()) - signalled:
        for pid in set(machine.pids()) - signalled:
            signalled.add(pid)
            with suppress(ProcessLookupError):
                os.kill(pid, number)


def test_photos_are_shrunk_on_three_machines_while_the_laptop_is_closed(lan):
    requires.programs("convert")
    laptop, worker, _ = lan.all
    add_photos(laptop)
    laptop.env.update(SLOWLY)
    photos, notified = laptop.user_home / "photos", laptop.user_home / "notified"
    (change_directory, _), (job, shown) = examples(PHOTOS)
    preparations = *fenced("sh", PHOTOS)[0].splitlines(), change_directory
    assert f"`{MAY_LEAVE}`" in PHOTOS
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
    said = re.findall(r"leoronic: (?:sends|\d+ done).*", "\n".join(shell.lines()))
    assert comparable(said) == comparable([shown])
    assert {row["node"] for row in laptop.rows()} == {one.name for one in lan.all}
    small = photos_of(laptop, "small")
    assert [n for n, data in small if (photos / "small" / n).read_bytes() != data] == []
    assert len(os.listdir(str(photos / "small"))) == COUNT
    assert notified.read_text() == f"{COUNT} photos done, 0 failed; {COUNT} here\n"
