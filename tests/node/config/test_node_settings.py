"""Settings: the environment, the state directory, the cookie, sizes and times."""

import fcntl
import os
import pwd
import random
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from node import units
from node.config import cookie, homes, node_settings
from node.errors import Misuse
from tests.support import requires
from tests.support.helpers import until
from tests.support.netlab import lab
from tests.support.nodes import Member, await_component

__all__ = ["lab"]

HEX = b"0123456789abcdef" * 4
NAME = cookie.COOKIE_NAME
ID = "3d1219c7c4c5404aaa1f6d2a48adfda4\n"

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture(autouse=True)
def work(tmp_path, monkeypatch):
    """Start in a working directory of the test's own, on a machine with this id."""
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


def test_every_value_that_is_given_is_taken(read, tmp_path):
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


def test_without_any_the_defaults_hold_and_nothing_is_written(read, tmp_path):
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
def test_a_wrong_value_is_refused_with_what_it_must_be(read, given):
    name, value = given.split("=")
    with pytest.raises(Misuse) as caught:
        read(**{name: value})
    what, remedy = str(caught.value).split("; it must be ")
    assert what == f"LEORONIC_{name} is {value}"
    assert remedy


def test_where_tasks_cant_run_and_where_it_matters_is_said(read, tmp_path):
    assert node_settings.place_notice(read()) == ""
    with pytest.raises(Misuse, match="is this directory, where tasks run"):
        read(HOME=".")
    for place in (str(tmp_path / "home"), "/"):
        os.chdir(place)
        notice = node_settings.place_notice(read())
        assert notice.startswith(f"tasks run in {place}, where this was started")
    os.chdir(str(tmp_path / "work"))
    (tmp_path / "work").rmdir()
    with pytest.raises(Misuse, match="this directory has been removed; cd to"):
        read()


def hold(home):
    """Use a state directory, as a node does; give what to close."""
    os.makedirs(home, exist_ok=True)
    lock = open(os.path.join(home, homes.LOCK_NAME), "w")
    fcntl.flock(lock, fcntl.LOCK_EX)
    return lock


def test_each_machine_has_its_own_whatever_its_name_is(read, tmp_path, monkeypatch):
    mine = read().home
    assert mine == str(tmp_path / "home" / ".leoronic" / "3d1219c7")
    monkeypatch.setattr("socket.gethostname", lambda: "a/new name")
    assert (read().home, read().hostname) == (mine, "a_new_name")
    (tmp_path / "id").write_text("another machine")
    assert read().home != mine


def test_a_ghost_takes_the_first_directory_that_nobody_uses(read):
    mine = read().home
    with hold(mine + "-ghost1"):
        assert read("ghost").home == mine + "-ghost2"
    assert read("ghost").home == mine + "-ghost1"
    with hold(mine):  # a second comrade of this machine isn't led to another
        assert read().home == mine


def test_an_empty_home_counts_as_none_and_blanks_as_they_do_in_bash(read, tmp_path):
    own = pwd.getpwuid(os.getuid()).pw_dir
    assert read(user_home="").home.startswith(own + "/.leoronic/")
    assert read(HOME="%s/a " % tmp_path).home == "%s/a " % tmp_path


def test_a_user_without_a_home_directory_is_told_what_to_set(read, monkeypatch):
    monkeypatch.delenv("HOME")
    monkeypatch.setattr("os.getuid", lambda: 54321)
    with pytest.raises(Misuse, match="set LEORONIC_HOME"):
        read(user_home="")


@needs_root
def test_clones_that_share_a_home_directory_have_one_each_and_utilities_know_it(
    tmp_path,
):
    requires.programs("ip")
    if subprocess.call(["unshare", "-n", "true"]):
        pytest.skip("no network namespaces here")
    # Another network namespace is another machine, of the same name and id.
    up = 'ip link set lo up && exec "$@"'
    prefix = ["unshare", "-n", "sh", "-c", up, "sh"]
    env = {"HOME": str(tmp_path), "LEORONIC_HOME": ""}
    with Member(env=env) as first, Member(env=env, prefix=prefix) as second:
        name = os.listdir(str(tmp_path / ".leoronic"))[0].partition("-")[0]
        for node, its in ((first, name), (second, name + "-2")):
            node.prefix = ["nsenter", "-n", "-t", str(node.pid)]
            find = "leoronic_get_tags && leoronic__find_home && echo $_home"
            home = "%s/.leoronic/%s\n" % (tmp_path, its)
            assert node.sh(find) == (0, home.encode(), b"")


def test_without_a_network_it_works_at_once_and_is_told_how_to_join_later(lab):
    """A new machine, whose cookie was forgotten, while the router boots."""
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


def test_only_permanent_addresses_tell_a_copied_state_directory(tmp_path, monkeypatch):
    monkeypatch.setattr(homes, "CARDS", str(tmp_path / "net"))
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


def write(path, content=HEX + b"\n", mode=0o600):
    path.write_bytes(content)
    path.chmod(mode)
    return path


def test_a_new_cookie_is_256_random_bits_for_its_user_only(read, tmp_path):
    said = []
    assert cookie.find_cookie(read(), said.append) == b""
    with ThreadPoolExecutor(8) as pool:  # nodes that make one at once agree
        (secret,) = set(pool.map(cookie.make_cookie, [read()] * 8, [said.append] * 8))
    (path,) = (tmp_path / "program").iterdir()  # beside the scripts
    assert path.name == NAME and "copy it to every node" in said.pop() and not said
    assert len(bytes.fromhex(secret.decode())) == 32
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert cookie.find_cookie(read(), said.append) == secret
    assert cookie.make_cookie(read(), said.append) == secret and not said
    path.unlink()
    (tmp_path / "program").rmdir()
    (tmp_path / "program").symlink_to("/proc/self")  # writable for nobody, not for root
    secret = cookie.make_cookie(read(), said.append)
    assert (tmp_path / "home" / NAME).read_bytes() == secret + b"\n"
    with pytest.raises(Misuse, match="can't be written .*set LEORONIC_COOKIE_F"):
        cookie.make_cookie(read(COOKIE_FILE="/proc/self/cookie"), print)


def test_the_cookie_beside_the_scripts_comes_first_and_is_tightened(read, tmp_path):
    write(tmp_path / "home" / NAME, b"h" * 20)
    said = []
    assert cookie.find_cookie(read(), said.append) == b"h" * 20
    path = write(tmp_path / "program" / NAME, b"\npass phrase of a user\r\n", 0o644)
    secret = cookie.find_cookie(read(), said.append)
    assert secret == b"pass phrase of a user" and "(mode 644); not any" in said.pop()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert cookie.find_cookie(read(), said.append) == secret and not said
    assert cookie.find_cookie(read(COOKIE_FILE="c"), print) == b""  # the only one


def test_what_is_no_cookie_in_its_place_is_refused_and_left(read, tmp_path):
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


def test_on_a_fat_stick_it_is_copied_home_once_and_never_over_another(
    read, tmp_path, monkeypatch
):
    write(tmp_path / "program" / NAME, mode=0o755)
    monkeypatch.setattr(os, "chmod", lambda path, mode: None)  # mounted with "quiet"
    said, home = [], tmp_path / "home" / NAME
    assert cookie.find_cookie(read(), said.append) == HEX
    assert f"copied it to {home}" in said.pop()
    assert home.read_bytes() == HEX + b"\n" and home.stat().st_mode & 0o777 == 0o600
    home.write_bytes(b"that of another cluster")
    assert cookie.find_cookie(read(), said.append) == HEX
    assert "set LEORONIC_COOKIE_FILE" in said.pop()
    assert home.read_bytes() == b"that of another cluster"


def test_sizes_and_times_are_read_and_shown_and_garbled_ones_refused():
    sizes = {"0": 0, "2048": 2048, "64k": 65536, "512M": 2**29, "1.5G": 3 * 2**29}
    sizes.update({"2gb": 2**31, "2GiB": 2**31, "1,5G": 3 * 2**29, "100B": 100})
    assert {text: units.parse_size(text) for text in sizes} == sizes
    times = {"90": 90, "90s": 90, "0.25": 0.25, "10m": 600, "1h30m": 5400, "1d": 86400}
    assert {text: units.parse_duration(text) for text in times} == times
    shown = {12.9: "12s", 245: "4m05s", 5400: "1h30m", 277200: "3d05h"}
    assert {each: units.format_duration(each) for each in shown} == shown
    wrong = "|-1|+1|1.|G|1,500M|2iB|2 G|1e3|0x10|1_000|٣|nan|inf|1K\n|h|1h30|30m1h|1w"
    for text in wrong.split("|"):
        for parse in (units.parse_size, units.parse_duration):
            with pytest.raises(ValueError):
                parse(text)


def test_what_is_shown_of_a_size_can_be_read_and_is_never_more():
    chooser = random.Random(11)
    for _ in range(5000):
        size = chooser.getrandbits(chooser.randrange(1, 60))
        shown = units.parse_size(units.format_size(size))
        assert size * 0.9 <= shown <= size
    assert units.format_size(3 * 2**29) == "1.5G"
