"""`bash leoronic --demo`: it shows what it promises, and leaves nothing behind."""

import os
import re
import signal
import subprocess

import pytest

from tests.support.helpers import copy_program, processes_of, until
from tests.support.tiers import extra

PATIENCE_S = 60.0  # The demo takes about 5 s on two idle cores.


class Demo:
    """A demo in folders of its own; its processes have DEMO_OF in their environment."""

    def __init__(self, top):
        program = copy_program(top / "pro gram")
        (top / "tmp").mkdir()
        self.top, self.printed = top, ""
        env = {name: os.environ[name] for name in ("PATH", "LEORONIC_PYTHON")}
        env.update(HOME=str(top), TMPDIR=str(top / "tmp"), DEMO_OF=str(top))
        env.update(LEORONIC_PORT="1", LEORONIC_TAGS="users")  # not the demo's
        self.process = subprocess.Popen(
            ["bash", str(program / "leoronic"), "--demo"],
            env=env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,  # a process group of its own, as on a terminal
        )

    def read_until(self, text=""):
        """Read the output up to a line with the text, or to the end if it is ''."""
        for line in iter(self.process.stdout.readline, b""):
            self.printed += line.decode()
            if text and text in line.decode():
                return

    def assert_ends(self, code):
        """Check its exit code, and that no process and no file is left."""
        self.process.stdout.close()
        assert self.process.wait(PATIENCE_S) == code, self.printed
        until("nothing runs", lambda: not processes_of(self.top, b"DEMO_OF"))
        assert os.listdir(str(self.top / "tmp")) == []


@pytest.mark.slow
def test_the_demo_shows_a_cluster_at_work_and_leaves_nothing(tmp_path):
    demo = Demo(tmp_path)
    demo.read_until()
    demo.assert_ends(0)
    text = demo.printed
    assert text.count(" is ready") == 5 and "users" not in text
    for printed in ("hello world", "hi there\nfolks", "bash: -c: line .*matching.*"):
        assert re.search(r"^\$ leoronic_get_output .*\n%s$" % printed, text, re.M)
    assert "\n5\n4\n" in text and "\n8.date\n" in text
    assert len(re.findall(r"^127\.0\.0\.\d .* ready ", text, re.M)) == 5


@pytest.mark.slow
@pytest.mark.parametrize(
    "seen, number, code",
    [
        ("Three comrades", signal.SIGINT, 130),
        extra("field by field", signal.SIGINT, 130),
        ("Two ghosts", signal.SIGHUP, 143),
        ("Three comrades", 0, 143),  # The reader exits, as with `| head`
    ],
)
def test_a_demo_that_is_interrupted_leaves_nothing(seen, number, code, tmp_path):
    demo = Demo(tmp_path)
    demo.read_until(seen)
    if number:
        os.killpg(demo.process.pid, number)  # as a terminal does
        demo.read_until()
    demo.assert_ends(code)
