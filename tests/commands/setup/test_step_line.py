"""The progress line of `join` and `leave`."""

import os
import pty
from contextlib import closing

from commands.setup.step_line import ERASE, StepLine


def test_a_step_fits_the_terminal_and_only_messages_stay():
    screen, terminal = pty.openpty()
    stderr = os.dup(2)
    os.dup2(terminal, 2)
    try:
        with closing(StepLine("old2")) as line:
            line.step = "starting " * 20
            shown = os.read(screen, 1000)
            assert shown.startswith(b"leoronic: old2: starting") and len(shown) < 80
            os.write(line.errors, b"no room\n")
        os.write(2, b"$")
        while not shown.endswith(b"$"):
            shown += os.read(screen, 1000)
    finally:
        os.dup2(stderr, 2)
        for descriptor in screen, terminal, stderr:
            os.close(descriptor)
    rows = [row.rpartition(ERASE)[2] for row in shown.split(b"\r\n")]
    assert rows == [b"no room", b"$"]
