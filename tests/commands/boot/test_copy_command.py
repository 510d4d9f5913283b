"""The printed command that copies an image to a stick."""

import re
import subprocess

import pytest

from commands.boot.boot_image import NEXT_STEPS
from tests.support.helpers import CHECKOUT

PRINTED = NEXT_STEPS.replace("{file}", "leoronic.img")
DOCUMENTED = (CHECKOUT / "docs/reference/stick.md").read_text()


@pytest.mark.parametrize("text", [PRINTED, DOCUMENTED], ids=["printed", "documented"])
def test_it_writes_only_to_a_device_that_exists(tmp_path, text):
    (line,) = re.findall(r"sudo (dd .*)", text)
    (tmp_path / "leoronic.img").write_text("cookie")
    (tmp_path / "sdb").touch()
    for name in "sdX", "sdc", "sbd", "sdb1", "sdb":
        words = re.sub(r"of=\S+", "of=" + name, line).split()
        done = subprocess.run(words, cwd=str(tmp_path), capture_output=True)
        assert (done.returncode == 0) == (tmp_path / name).exists() == (name == "sdb")
    assert (tmp_path / "sdb").read_text() == "cookie"
