"""`leoronic boot_image` with a stand-in for Debian. tests/vm boots the real one."""

import io
import os
import shutil
import signal
import struct
import subprocess
import tarfile

import pytest

from node import program
from tests.support import requires
from tests.support.clusters.nodes import Member
from tests.support.helpers import CHECKOUT, COOKIE, until

pytestmark = pytest.mark.medium
BUILDS = """
for word; do [[ $word != *sync-out* ]] || eval "cd ${word#*/out }"; done
echo built >>~/builds
echo 'I: extracting archives...'
mkdir -p stick/EFI/BOOT
echo kernel >stick/linux; echo debian >stick/system; printf 'grub%999s' >bios
"""
# What mmdebstrap prints with a keyring that ends at Debian 11.
UNKNOWN_KEY = """
echo 'I: running apt-get update...'
echo "W: GPG error: http://deb.debian.org/debian trixie InRelease: The following" \\
    "signatures couldn't be verified because the public key is not available:" \\
    NO_PUBKEY 6ED0E7B82643E131
"""
NOT_SIGNED = """
echo "E: The repository 'http://deb.debian.org/debian trixie InRelease' is not signed."
"""


@pytest.fixture
def user():
    requires.programs("mcopy", "mmdebstrap")
    node = Member("127.0.0.7", env={"LEORONIC_VIEW": "off"})
    (node.top / "bin").mkdir()
    node.env["PATH"] = f"{node.top}/bin:{node.env['PATH']}"
    replace(node, "mmdebstrap", BUILDS)
    replace(node, "newuidmap", "")
    yield node
    node.close()


def replace(user, tool, script):
    (user.top / "bin" / tool).write_text("#!/bin/bash\n" + script)
    (user.top / "bin" / tool).chmod(0o755)


def read(user, name):
    command = ["mcopy", "-i", "a.img@@1M", "::" + name, "-"]
    return subprocess.check_output(command, cwd=str(user.directory))


def settings(user):
    return dict(
        line.split("=") for line in read(user, "settings").decode().splitlines()
    )


def packed(user):
    with tarfile.open(fileobj=io.BytesIO(read(user, "program.tar.gz"))) as tar:
        return {entry.name: tar.extractfile(entry).read() for entry in tar}


def leftovers(user):
    return [*user.directory.iterdir(), *user.top.glob(".cache/leoronic/boot/system-*")]


def test_without_a_node_it_writes_a_private_image_and_builds_only_once(user):
    peers = {
        "LEORONIC_PEERS": "127.0.0.8 192.0.2.7"
    }  # No node runs, so none is dialled.
    code, out, err = user.sh("umask 0; leoronic boot_image a.img", env=peers)
    assert code == 0 and b"installing it" in err
    assert b"dd if=a.img" in out and b"leaked cookie" in out
    assert b"behind NAT" in out  # It knows only one comrade.
    assert max(map(len, out.splitlines())) <= 80
    (image,) = user.directory.iterdir()
    data = image.read_bytes()
    assert image.stat().st_mode & 0o777 == 0o600 and data.startswith(b"grub")
    assert struct.unpack_from("<2I", data, 454) == (2048, len(data) // 512 - 2048)
    assert settings(user)["LEORONIC_PEERS"] == "192.0.2.7"
    files = packed(user)
    assert files.pop(".leoronic_cookie").decode().strip() == COOKIE.strip()
    assert sorted(files) == program.list_files(str(CHECKOUT))

    image.chmod(0o644)
    peers = {"LEORONIC_PEERS": "192.0.2.7 192.0.2.8"}
    code, out, _ = user.ask("boot_image", "a.img", "--ghost", env=peers)
    assert code == 0 and b"NAT" not in out
    assert settings(user)["OPTION"] == "--ghost" and not image.stat().st_mode & 0o077
    assert (user.top / "builds").read_text() == "built\n"


def test_a_running_node_decides_and_not_the_shell(user):
    user.start()
    shell = {"LEORONIC_PORT": "9", "LEORONIC_COOKIE_FILE": str(user.top / "other")}
    code, _, err = user.ask("boot_image", "a.img", env=shell)
    assert code == 0 and b"no PC will find this cluster" in err  # It is on loopback.
    assert settings(user)["LEORONIC_PORT"] == str(user.port)
    assert packed(user)[".leoronic_cookie"].decode().strip() == COOKIE.strip()


def test_before_the_first_start_it_makes_the_cookie(user):
    (user.top / "cookie").unlink()
    user.call("leoronic_boot_image", "a.img")
    assert packed(user)[".leoronic_cookie"] == (user.top / "cookie").read_bytes()


def test_it_writes_to_no_device_and_over_no_other_file(user):
    user.sh("mkfifo pipe; ln -s /dev/null link; echo mine >thesis")
    for words in "link|pipe|/dev/sdzz|thesis|.|no/a|a/||a b|a --x".split("|"):
        code, out, err = user.ask("boot_image", *words.split())
        assert (code, out) == (2, b"") and err.startswith(b"leoronic: "), words
    assert sorted(path.name for path in leftovers(user)) == ["link", "pipe", "thesis"]
    assert (user.directory / "thesis").read_text() == "mine\n"


def test_it_names_all_missing_tools_at_once(user):
    (user.top / "bin/mmdebstrap").unlink()
    (user.top / "bin/bash").symlink_to(shutil.which("bash"))
    code, _, err = user.ask("boot_image", "a.img", env={"PATH": f"{user.top}/bin"})
    assert code == 1 and b"apt install mmdebstrap mtools\n" in err
    assert not leftovers(user)


@pytest.mark.slow
def test_without_a_network_it_says_so_and_leaves_nothing(user):
    requires.as_root(shutil.which("unshare"), "needs unshare")
    (user.top / "bin/mmdebstrap").unlink()
    user.prefix = ["unshare", "--net"]
    code, _, err = user.ask("boot_image", "a.img", timeout=150)
    assert code == 1 and b"needs the internet" in err
    assert not leftovers(user)


def test_it_says_where_to_get_a_keyring_only_if_that_is_the_obstacle(user):
    replace(user, "mmdebstrap", UNKNOWN_KEY + NOT_SIGNED + "seq 9; exit 25")
    code, _, err = user.ask("boot_image", "a.img")
    assert code == 1 and b"/pool/main/d/debian-archive-keyring/\n" in err
    assert b"dpkg -x debian-archive-keyring_" in err and b"internet" not in err
    assert max(map(len, err.splitlines())) <= 80
    replace(user, "mmdebstrap", UNKNOWN_KEY + "echo E: Failed to fetch; exit 25")
    code, _, err = user.ask("boot_image", "a.img")
    assert code == 1 and b"needs the internet" in err and b"keyring" not in err


def test_a_failure_while_writing_keeps_the_earlier_image(user):
    user.call("leoronic_boot_image", "a.img")
    before = (user.directory / "a.img").read_bytes()
    replace(user, "mmd", "echo Disk full >&2; exit 1")
    code, _, err = user.ask("boot_image", "a.img")
    assert code == 1 and b"no image was written: mmd has failed: Disk full" in err
    assert [path.read_bytes() for path in user.directory.iterdir()] == [before]


def test_an_interrupted_build_is_stopped_and_not_cached(user):
    replace(user, "mmdebstrap", BUILDS + "echo $$ >~/p; mv ~/p ~/pid; exec sleep 999")
    command = ["bash", str(CHECKOUT / "leoronic"), "boot_image", "a.img"]
    pipes = {"stderr": subprocess.PIPE}
    with subprocess.Popen(
        command, cwd=user.directory, env=user.env, **pipes
    ) as process:
        assert any(b"installing it" in line for line in process.stderr)
        until("it builds", (user.top / "pid").exists)
        process.terminate()
        assert process.wait() == 128 + signal.SIGTERM
    assert not os.path.exists("/proc/" + (user.top / "pid").read_text().strip())
    assert not leftovers(user)
