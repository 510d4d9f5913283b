"""LibreOffice has one private profile, and allows one instance for it."""

import fcntl
import re

import pytest

from tests.support import requires
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.manual_examples import GUIDE, TYPES, fenced, install_program

pytestmark = pytest.mark.timeout(1800)
NAMES = "a", "b b", "c", "d"
(RECIPE,) = fenced("sh", GUIDE["Office documents"])
OPTION, CONVERT = re.findall("leoronic map (.*) ('.*'.*)", RECIPE)[0]


@pytest.fixture(autouse=True)
def _one_at_a_time(tmp_path_factory):
    """All tests' laptops share /tmp, where they would find each other's socket."""
    with open(tmp_path_factory.getbasetemp().parent / "office.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def write_documents(laptop):
    """Return their folder. This also makes the profile."""
    folder = laptop.folder("letters")
    for name in NAMES:
        (folder / f"{name}.txt").write_text(name)
    laptop.check("soffice --headless --convert-to odt *.txt; rm *.txt", folder)
    return folder


def convert(laptop, folder, options=""):
    """Run the map, which must make every PDF; return its messages."""
    line = f"rm -rf pdf; leoronic map {options} {CONVERT}"
    code, _, err = laptop.sh(line, 600, cwd=folder)
    made = {path.name: path.read_bytes()[:4] for path in folder.glob("pdf/*")}
    assert (code, made) == (0, {f"{name}.pdf": b"%PDF" for name in NAMES}), err
    return err.decode()


@pytest.mark.parametrize("form", TYPES)
def test_office_documents(form):
    """Other machines convert with the advised option, and without a profile."""
    requires.programs("soffice")
    with bare_lan(Setup(), rate="") as lan:
        laptop = lan.first
        if form == "program":
            install_program(laptop.user_home / "tools", laptop.program)
        folder = write_documents(laptop)
        laptop.check(f"leoronic map --no-wait --name job {CONVERT}", folder)
        moved = "until leoronic why job | grep private; do sleep 1; done"
        said = laptop.check(f"{moved}; leoronic undrain; leoronic wait job 2>&1")
        assert len(list(folder.glob("pdf/*.pdf"))) == len(NAMES)

        lan.drain_callers()
        assert re.findall("add: (.*)", said)[-1] == OPTION
        convert(laptop, folder, OPTION)
        laptop.check("rm -r ~/.config/libreoffice")
        convert(laptop, folder)


@pytest.mark.parametrize("has_views", [True, False], ids=["views", "copies"])
def test_one_machine_converts_with_a_profile_and_without(has_views):
    requires.programs("soffice")
    first = CALLER._replace(has_views=has_views)
    with bare_lan(first=first, rate="", is_drained=False) as lan:
        folder = write_documents(lan.first)
        assert "--direct" not in convert(lan.first, folder)
        lan.first.check("rm -r ~/.config/libreoffice")
        assert "--direct" not in convert(lan.first, folder)
