"""A node's settings: the environment, the state directory and the cookie."""

import fcntl
import os
import pwd
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from node.config import cookie, homes, node_settings
from node.errors import Misuse
from tests.support import requires
from tests.support.clusters.nodes import Member, await_component
from tests.support.helpers import until
from tests.support.machines.netlab import lab

__all__ = ["lab"]

HEX = b"0123456789abcdef" * 4
NAME = cookie.COOKIE_NAME
ID = "3d1219c7c4c5404aaa1f6d2a48adfda4\n"

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture(autouse=True)
def work(tmp_path, monkeypatch):
    """Run each test in its own working directory, with a fixed machine id."""
    for name in ("work", "program", "home"):
        (tmp_path / name).mkdir()
    (tmp_path / "id").write_text(ID)
    monkeypatch.setattr(homes, "MACHINE_IDS", ("/none", str(tmp_path / "id")))
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "work"


@pytest.fixture
def read(tmp_path):
    """Return the function that reads settings: read(PORT="7118")."""

    def read(role="comrade", user_home=str(tmp_path / "home"), **given):
        environ = {"LEORONIC_" + name: value for name, value in given.items()}
        environ["HOME"] = user_home
        return node_settings.read_settings(environ, str(tmp_path / "program"), role)

    return read


def test_every_setting_is_read_from_the_environment(read, tmp_path):
    found = read(
        HOME="state",
        ADDRESS=" 127.0.0.5",
        PORT="7200",
        PEERS="10.0.0.2, 10.0.0.3",
        DISCOVERY="off",
        COOKIE_FILE="~/c",
        CORES="3",
        MEMORY="1.5G",
        TAGS=" gpu  ssd ",
        RELAY_CORE="off",
        NICE="19",
    )
    assert found.home == str(tmp_path / "work" / "state")
    assert (found.address, found.port, found.discovery) == ("127.0.0.5", 7200, False)
    assert found.peers == ("10.0.0.2", "10.0.0.3")
    assert found.cookie_file == str(tmp_path / "home" / "c")
    assert (found.cores, found.memory, found.nice) == (3, 3 * 2**29, 19)
    assert (found.tags, found.relay_core) == (("gpu", "ssd"), False)


def test_without_settings_the_defaults_apply_and_nothing_is_written(read, tmp_path):
    before = sorted(tmp_path.rglob("*"))
    found = read()
    assert (found.address, found.port, found.peers, found.tags) == ("", 7117, (), ())
    assert (found.discovery, found.relay_core, found.nice) == (True, True, 0)
    assert found.cores is found.memory is None
    assert read(**dict.fromkeys(node_settings.SETTINGS, "")) == found
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.parametrize(
    "given",
    "PORT=abc PORT=0 PORT=65536 ADDRESS=localhost ADDRESS=10.0.0.256 "
    "ADDRESS=0.0.0.0 ADDRESS=224.0.0.1 ADDRESS=::1 PEERS=10.0.0.2,old2:7 DISCOVERY=no "
    "CORES=0 MEMORY=0 MEMORY=lots RELAY_CORE=on NICE=20 NICE=-1".split(),
)
def test_a_wrong_value_is_refused_with_the_expected_form(read, given):
    name, value = given.split("=")
    with pytest.raises(Misuse) as caught:
        read(**{name: value})
    problem, remedy = str(caught.value).split("; it must be ")
    assert problem == f"LEORONIC_{name} is {value}"
    assert remedy


def test_an_unusable_working_directory_is_refused_and_a_risky_one_reported(
    read, tmp_path
):
    assert node_settings.place_notice(read()) == ""
    with pytest.raises(Misuse, match="is this directory, where tasks run"):
        read(HOME=".")
    for place in (str(tmp_path / "home"), "/"):
        os.chdir(place)
        notice = node_settings.place_notice(read())
        assert notice.startswith(f"this copies all of {place}, where this node")
    os.chdir(str(tmp_path / "work"))
    (tmp_path / "work").rmdir()
    with pytest.raises(Misuse, match="this directory has been removed; cd to"):
        read()


def hold(home):
    """Lock a state directory as a node does; return the open lock file."""
    os.makedirs(home, exist_ok=True)
    lock = open(os.path.join(home, homes.LOCK_NAME), "w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    return lock


def test_each_machine_has_its_own_state_directory_whatever_its_name(
    read, tmp_path, monkeypatch
):
    mine = read().home
    assert mine == str(tmp_path / "home" / ".leoronic" / "3d1219c7")
    monkeypatch.setattr("socket.gethostname", lambda: "a/new name")
    assert (read().home, read().hostname) == (mine, "a_new_name")
    (tmp_path / "id").write_text("another machine")
    assert read().home != mine


def test_a_ghost_takes_the_first_unused_directory(read):
    mine = read().home
    with hold(mine + "-ghost1"):
        assert read("ghost").home == mine + "-ghost2"
    assert read("ghost").home == mine + "-ghost1"
    with hold(mine):  # A second comrade on this machine gets no other directory.
        assert read().home == mine


def test_an_empty_home_counts_as_unset_and_blanks_are_kept_as_in_bash(read, tmp_path):
    own = pwd.getpwuid(os.getuid()).pw_dir
    assert read(user_home="").home.startswith(own + "/.leoronic/")
    assert read(HOME="%s/a " % tmp_path).home == "%s/a " % tmp_path


def test_a_user_without_a_home_directory_is_told_what_to_set(read, monkeypatch):
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("os.getuid", lambda: 54321)
    with pytest.raises(Misuse, match="set LEORONIC_HOME"):
        read(user_home="")


@needs_root
def test_clones_that_share_a_home_each_find_their_own_state_directory(tmp_path):
    requires.programs("ip")
    if subprocess.call(["unshare", "-n", "true"]):
        pytest.skip("no network namespaces here")
    # Another network namespace is another machine, of the same name and id.
    up = 'ip link set lo up && exec "$@"'
    prefix = ["unshare", "-n", "sh", "-c", up, "sh"]
    env = {"HOME": str(tmp_path), "LEORONIC_HOME": ""}
    with Member(env=env) as first, Member(env=env, prefix=prefix) as second:
        name = os.listdir(str(tmp_path / ".leoronic"))[0].partition("-")[0]
        for node, folder in ((first, name), (second, name + "-2")):
            node.prefix = ["nsenter", "-n", "-t", str(node.pid)]
            find = "leoronic_get_tags && leoronic__find_home && echo $_home"
            home = "%s/.leoronic/%s\n" % (tmp_path, folder)
            assert node.sh(find) == (0, home.encode(), b"")


@pytest.mark.slow
def test_a_node_without_a_network_works_at_once_and_can_join_later(lab):
    """A new machine without the cookie starts while the router is booting."""
    lan = lab(2, is_up=False)
    first, late = lan.nodes
    first.start()
    late.ip("addr", "flush", "dev", "eth0")
    (late.program / NAME).unlink()
    late.launch()
    until("it is up", lambda: " is ready at " in late.printed())
    assert "no network now. To join an existing cluster" in late.printed()
    task = late.add("echo alone")
    assert late.wait(task) == 0
    late.ip("addr", "add", late.address + "/24", "brd", "+", "dev", "eth0")
    until("they hear each other", lambda: "another cookie" in late.printed())
    late.give_cookie((first.program / NAME).read_text())
    late.restart()
    await_component(lan.nodes)
    assert first.output(task) == b"alone\n"


def test_only_permanent_addresses_identify_a_copied_state_directory(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(homes, "CARDS", str(tmp_path / "net"))
    monkeypatch.setattr(os, "uname", lambda: os.uname_result(["Linux"] * 5))
    card = tmp_path / "net" / "wlan0"
    (card / "device").mkdir(parents=True)

    def place(address, assign_type):
        (card / "address").write_text(address + "\n")
        (card / "addr_assign_type").write_text("%d\n" % assign_type)
        return homes.place_of(str(tmp_path))

    made_with = place("00:1b:77:00:00:01", 0)
    randomised = place("da:a1:19:00:00:01", 3)
    assert homes.is_same_place(randomised, place("6e:00:00:00:00:02", 1))
    assert homes.is_same_place(made_with, randomised)
    assert not homes.is_same_place(made_with, place("00:1b:77:00:00:02", 0))
    virtual = place("52:54:00:00:00:01", 0)
    assert not homes.is_same_place(virtual, place("52:54:00:00:00:02", 0))
    assert not homes.is_same_place(made_with, homes.place_of(str(card)))

    (card / "phy80211").mkdir()
    (card / "phy80211" / "macaddress").write_text("00:1b:77:00:00:01\n")
    assert place("da:a1:19:00:00:03", 3) == made_with
    stored_by_format_2 = made_with.split()[0] + " da:a1:19:00:00:01"
    assert homes.is_same_place(stored_by_format_2, made_with)

    wsl = os.uname_result(["Linux", "pc", "5.15.90.1-microsoft-standard-WSL2", "", ""])
    monkeypatch.setattr(os, "uname", lambda: wsl)
    assert homes.is_same_place(made_with, place("00:15:5d:00:00:02", 0))


def write(path, content=HEX + b"\n", mode=0o600):
    path.write_bytes(content)
    path.chmod(mode)
    return path


def test_a_new_cookie_has_64_random_digits_and_is_private(read, tmp_path):
    notices = []
    assert cookie.find_cookie(read(), notices.append) == b""
    with ThreadPoolExecutor(8) as pool:  # Nodes that create it concurrently agree.
        (secret,) = set(
            pool.map(cookie.make_cookie, [read()] * 8, [notices.append] * 8)
        )
    (path,) = (tmp_path / "program").iterdir()  # beside the scripts
    assert path.name == NAME and "made the cluster" in notices.pop() and not notices
    assert len(bytes.fromhex(secret.decode())) == 32
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert cookie.find_cookie(read(), notices.append) == secret
    assert cookie.make_cookie(read(), notices.append) == secret and not notices
    path.unlink()
    (tmp_path / "program").rmdir()
    (tmp_path / "program").symlink_to("/proc/self")  # Not even root can write.
    secret = cookie.make_cookie(read(), notices.append)
    assert (tmp_path / "home" / NAME).read_bytes() == secret + b"\n"
    with pytest.raises(Misuse, match="can't be written .*set LEORONIC_COOKIE_F"):
        cookie.make_cookie(read(COOKIE_FILE="/proc/self/cookie"), print)


def test_the_cookie_beside_the_scripts_comes_first_and_is_made_private(read, tmp_path):
    write(tmp_path / "home" / NAME, b"h" * 20)
    notices = []
    assert cookie.find_cookie(read(), notices.append) == b"h" * 20
    path = write(tmp_path / "program" / NAME, b"\npass phrase of a user\r\n", 0o644)
    secret = cookie.find_cookie(read(), notices.append)
    assert secret == b"pass phrase of a user" and "(mode 644); not any" in notices.pop()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert cookie.find_cookie(read(), notices.append) == secret and not notices
    assert cookie.find_cookie(read(COOKIE_FILE="c"), print) == b""  # no fallback


@pytest.mark.varies
def test_an_invalid_cookie_file_is_refused_and_left_unchanged(read, tmp_path):
    path = tmp_path / "program" / NAME
    no_line = "not one line .*copy it again from another"
    for content in (b"", b" \n", b"f" * 15, b"\0" * 64, HEX + b"\n" + HEX, b"x" * 5000):
        write(path, content)
        with pytest.raises(Misuse, match=no_line):
            cookie.find_cookie(read(), print)
        assert path.read_bytes() == content
    path.unlink()
    path.symlink_to("x")
    for start in (cookie.find_cookie, cookie.make_cookie):
        with pytest.raises(Misuse, match=f"{NAME} "):
            start(read(), print)
    path.unlink()
    if os.geteuid() == 0:
        os.chown(str(write(tmp_path / "theirs")), 4242, 4242)
        path.symlink_to(tmp_path / "theirs")
        with pytest.raises(Misuse, match=r"another user \(uid 4242\); .* set LEO"):
            cookie.find_cookie(read(), print)


def test_a_cookie_on_a_fat_stick_is_copied_home_but_never_over_another(
    read, tmp_path, monkeypatch
):
    write(tmp_path / "program" / NAME, mode=0o755)
    monkeypatch.setattr(os, "chmod", lambda path, mode: None)  # mounted with "quiet"
    notices, home = [], tmp_path / "home" / NAME
    assert cookie.find_cookie(read(), notices.append) == HEX
    assert f"copied it to {home}" in notices.pop()
    assert home.read_bytes() == HEX + b"\n" and home.stat().st_mode & 0o777 == 0o600
    home.write_bytes(b"that of another cluster")
    assert cookie.find_cookie(read(), notices.append) == HEX
    assert "set LEORONIC_COOKIE_FILE" in notices.pop()
    assert home.read_bytes() == b"that of another cluster"
