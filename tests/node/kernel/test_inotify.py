"""A watch tells whether a task has read a file before replacing it."""

import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from node.kernel.inotify import OpenWatch

QUEUE_LIMIT = "/proc/sys/fs/inotify/max_queued_events"


@pytest.fixture
def watch(tmp_path):
    (tmp_path / "f").write_text("old\n")
    with closing(OpenWatch()) as watch:
        watch.begin([str(tmp_path)])
        yield watch


def was_read(watch, folder, script):
    watch.on_task([str(folder / "f"), str(folder), str(folder / "absent")])
    subprocess.run(["sh", "-ec", script], cwd=folder, check=True)
    words = "".join(watch.take_reads()).split()[1:]
    return dict(word.split(":") for word in words).get(os.fsencode(folder / "f").hex())


@pytest.mark.parametrize(
    "script, flag",
    [
        ("cat f; echo >f", "1"),
        ("{ read x; echo >f; } <f", "1"),
        ("{ rm f; cat >f; } <f", "1"),
        ("{ read x; echo >&0; } <>f", "1"),
        ("sed -i s/o/0/ f", "1"),
        ("mv f g; cp g f", "1"),
        ("ln -s f g; cat g; echo >f", "1"),
        ("echo >g; mv g f; cat f", "0"),
        ("echo >f; cat f", "0"),
        ("{ echo; cat f >&2; } >f", "0"),  # as ffmpeg -movflags faststart does
        ("echo >f; mv f g; mv g f", "0"),
        ("echo 1<>f", "0"),
        (": <f; echo >f", None),
    ],
)
def test_only_a_read_of_the_old_file_counts(watch, tmp_path, script, flag):
    assert was_read(watch, tmp_path, script) == flag


def test_each_task_of_a_batch_is_judged_alone(watch, tmp_path):
    was_read(watch, tmp_path, "cat f")
    assert was_read(watch, tmp_path, "echo >g; mv g f") == "0"
    assert was_read(watch, tmp_path, "cat f; echo >f") == "1"
    assert watch.take_opened() == [f"{tmp_path}/f"]


def test_a_file_is_not_called_unread_after_events_were_lost(watch, tmp_path):
    (tmp_path / "g").touch()
    (tmp_path / "h").touch()
    watch.on_task([str(tmp_path / "f")])
    for number in range(int(Path(QUEUE_LIMIT).read_text())):
        (tmp_path / "gh"[number % 2]).read_bytes()
    (tmp_path / "f").read_bytes()
    assert watch.take_reads() == []


def test_no_watch_of_a_file_outlasts_its_task(watch, tmp_path):
    assert was_read(watch, tmp_path, ":") == "0"
    assert Path(f"/proc/self/fdinfo/{watch.fd}").read_text().count("inotify wd") == 1
