"""What stays a node's own in a view, and what does not: /tmp, /run and its devices."""

import shutil
import subprocess

import pytest

from tests.support import requires
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan

pytestmark = [pytest.mark.timeout(1200), pytest.mark.ci]  # with debootstrap


def root_of(lan):
    return lan.scratch / lan.workers[0].name


def add_driver(root):
    """Install a library that has the name of NVIDIA's, and returns 7."""
    folder = root / "usr/lib/x86_64-linux-gnu"
    (folder / "nvidia").mkdir()
    compile_ = [
        "cc",
        "-shared",
        "-xc",
        "-",
        "-o",
        str(folder / "nvidia/libcuda.so.9.9"),
    ]
    subprocess.run(compile_, input=b"int cuInit(void) { return 7; }", check=True)
    (folder / "libcuda.so.1").symlink_to(
        "/usr/lib/x86_64-linux-gnu/nvidia/libcuda.so.9.9"
    )


@pytest.fixture(scope="module")
def lan():
    requires.programs("cc")
    own = "mount -t tmpfs none /run; mkdir -p /run/media/ann/USB; "
    own += "echo stick >/run/media/ann/USB/a"
    with bare_lan(Setup(), first=CALLER._replace(mounts=own)) as started:
        worker = started.workers[0]
        worker.stop()
        add_driver(root_of(started))
        worker.env["CUDA_VISIBLE_DEVICES"] = "2,3"
        worker.start()
        started.drain_callers()
        yield started


@pytest.fixture
def work(lan, request):
    return lan.first.folder("work" + str(abs(hash(request.node.name))))


@pytest.fixture
def name(lan):
    """A path in /tmp, where the caller has this host's files."""
    path = f"{lan.scratch}.file"
    yield path
    subprocess.run(["rm", "-f", path], check=True)


def test_a_file_in_tmp_is_the_callers_version(lan, work, name):
    (work / "s.sh").write_text(
        f"if [ -s {name} ]; then wc -l <{name}; else echo no; fi"
    )
    assert lan.first.check("leoronic_run sh s.sh", work) == "no\n"
    assert (
        lan.first.check(f"seq 5 >{name}; leoronic_run sh s.sh; rm {name}", work)
        == "5\n"
    )
    other = f"{root_of(lan)}{name}"
    subprocess.run(["sh", "-c", 'rm -f "$0"; seq 2 >"$0"', other], check=True)
    script = f"seq 9 >{name}; leoronic_run 'wc -l <{name}'; leoronic_run sh s.sh"
    assert lan.first.check(script, work) == "9\n9\n"
    assert lan.first.check(f": >{name}; leoronic_run sh s.sh", work) == "no\n"


def test_a_removable_disk_is_the_callers(lan, work):
    (work / "s.sh").write_text("cat /run/media/ann/USB/a")
    script = "leoronic_run cat /run/media/ann/USB/a; leoronic_run sh s.sh"
    assert lan.first.check(script, work) == "stick\nstick\n"


def test_the_nodes_cache_of_names_is_hidden(lan, work):
    (root_of(lan) / "run/nscd").mkdir()
    (root_of(lan) / "run/nscd/socket").touch()
    assert (
        lan.first.check("leoronic_run 'ls $(echo dcsn/nur/ | rev); id -un'", work)
        == "ann\n"
    )
    shutil.rmtree(str(root_of(lan) / "run/nscd"))


def test_devices_and_their_driver_are_the_nodes(lan, work):
    (work / "s.py").write_text(
        "import ctypes, os\n"
        "devices = os.environ['CUDA_VISIBLE_DEVICES']\n"
        "print(ctypes.CDLL('libcuda.so.1').cuInit(), devices)"
    )
    script = (
        "leoronic_run python3 s.py; CUDA_VISIBLE_DEVICES=0 leoronic_run python3 s.py"
    )
    assert lan.first.check(script, work) == "7 2,3\n" * 2
