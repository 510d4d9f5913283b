"""A map of a program that allows only one instance gives the result of a loop.

If the stand-in finds another instance, it ends with 0 and without a result. The real
LibreOffice is in lab/bare_machines/test_office.py.
"""

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.nodes import Member
from tests.support.helpers import free_port, until
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
OFFICE = """import fcntl, os, shutil, socket, sys, time
kind, place, gate = map(os.environ.get, ("KIND", "PLACE", "GATE"))
if kind == "lock":
    lock = open(place, "w")
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        sys.exit()
else:
    address = {"file": place, "abstract": "\\0" + place}.get(kind)
    server = socket.socket(socket.AF_UNIX if address else socket.AF_INET)
    address = address or ("127.0.0.1", int(place))
    if not socket.socket(server.family).connect_ex(address):
        sys.exit()
    server.bind(address)
    server.listen()
open(gate + "." + sys.argv[1], "w")
while not os.path.exists(gate):
    time.sleep(0.05)
shutil.copy(sys.argv[1], sys.argv[1] + ".pdf")
if kind in ("file", "lock"):
    os.unlink(place)
"""
JOB = "leoronic map --name job 'python3 office.py {}' -- a b"


def convert(sh, folder, gate, kind, place):
    """Convert two documents, which meet if they can; return the messages."""
    (folder / "office.py").write_text(OFFICE)
    place = free_port() if kind == "port" else place
    variables = {"KIND": kind, "PLACE": str(place), "GATE": str(gate)}
    script = f"""echo 1 >a; echo 2 >b; {JOB} &
        are_both_running() {{ [[ -e $GATE.a && -e $GATE.b ]]; }}
        until are_both_running || leoronic why job 2>&1 | grep -q several
        do kill -0 $! || break; sleep 0.2; done
        are_both_running || leoronic undrain >&2
        touch "$GATE"; wait $! && cat a.pdf b.pdf"""
    code, out, err = sh(script, cwd=folder, env=variables)
    assert (code, out) == (0, "1\n2\n"), err
    return err


def take_turns(said):
    return "several tasks use" in said and "--direct" not in said


@pytest.mark.parametrize("kind", ["file", "lock", extra("abstract"), extra("port")])
def test_copies_that_would_meet_take_turns(kind, tmp_path, gates):
    def sh(script, **more):
        code, out, err = node.sh(script, **more)
        return code, out.decode(), err.decode()

    with Member(env={"LEORONIC_VIEW": "off", "LEORONIC_CORES": "2"}) as node:
        assert take_turns(convert(sh, tmp_path, gates / "go", kind, node.top / "one"))


@in_ways(Way.FULL, Way.LOCAL)
@pytest.mark.parametrize("kind", ["abstract", "port", extra("file"), extra("lock")])
def test_so_do_views_for_what_they_share(caller, kind):
    caller.allow_any_way()
    shared = caller.shared
    said = convert(caller.sh, caller.folder, shared / "go", kind, shared / "one")
    assert take_turns(said)


@pytest.mark.parametrize("way", [Way.LOCAL, extra(Way.FULL)], ids=["local", "full"])
@pytest.mark.parametrize("kind", ["file", extra("lock")])
def test_views_with_their_own_socket_or_lock_run_side_by_side(caller, kind):
    place = caller.top / "one"
    said = convert(caller.sh, caller.folder, caller.shared / "go", kind, place)
    assert "directly" not in said


@in_ways(Way.FULL)
def test_the_advice_for_a_private_profile_lets_other_machines_work(caller):
    caller.expect_ways(Way.FULL, Way.LOCAL)
    profile = caller.home / ".config/libreoffice"
    (caller.folder / "office").write_text(
        'cd ~/.config; cd libreoffice; cat 4/a 4/b; echo "$1" >4/recent'
    )
    caller.check(
        'umask 077; mkdir -p ~/.config/libreoffice/4; cd "$_"; echo 1 >a; echo 2 >b'
    )
    line = "'bash office {}' -- x"
    caller.check(f"leoronic map --no-wait --name job {line}")
    until("it has moved", lambda: "private" in caller.check("leoronic why job"))
    _, _, said = caller.sh("leoronic undrain; leoronic wait job; leoronic drain")
    option = said.partition("add: ")[2].splitlines()[0]
    assert caller.check(f"leoronic map {option} {line}") == "1\n2\n"
    # What a line writes there on purpose must still arrive.
    named = "'echo {} >~/.config/libreoffice/4/mine' -- y"
    caller.check(f"leoronic map --no-wait --name mine {option} {named}")
    until("it has moved", lambda: "in a cache" in caller.check("leoronic why mine"))
    caller.check("leoronic undrain; leoronic wait mine")
    assert (profile / "4/mine").read_text() == "y\n"
