"""Nobody can tell that a task had a sealed copy.

The originals start on the worker while the caller's machine is drained, and stop at
`hold`. That machine then copies them, and a copy passes `hold` at once.
"""

import fcntl
import os
import socket
import subprocess
import time
from contextlib import ExitStack, contextmanager

from records.ways import Way
from roles.gauges import LOOK_S
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until

pytestmark = in_ways(Way.FULL)
SETTINGS_OF_NODES = {"LEORONIC_CORES": "24"}
# An add keeps a task at home if it finds a server, or a path outside, in its code.
PRELUDE = r"""
S=$(tr % '\57' <<<SHARED) H=$(printenv HOME) HOST=127.0.$((0)).1
is_first() { [[ $LEORONIC_NODE == *@WORKER ]]; }
hold() {
    is_first || return 0
    : >"$S/held-$LEORONIC_TASK_ID"; flock -s "$S/gate" true
}
"""
POST = 'echo x >"/dev/tcp/$HOST/$PORT"'
TALK = """perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(shift)' "$S/socket" """
SERVE = "perl -MIO::Socket::INET -e 'IO::Socket::INET->new(@ARGV)'"
OFFER = "perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Local => shift)'"
# The signal is SIGRTMIN, as for `kill` below.
BY_PIDFD = "perl -e 'open F, shift; syscall 424, fileno F, 34, 0, 0'"
# Each script hides its errors, and has the reason for which its copy is dropped.
EFFECTS = {
    # Only the copy tries these two, since they would move the first run home.
    "post": (f"hold; is_first || {POST}", "it uses the network"),
    "talk": (f"hold; is_first || {TALK}", "it connects to"),
    "append": ('hold; echo append >>"$S/log"', "it writes to"),
    "link": ('hold; ln -s "$S/log" l; echo link >>l; rm l', "it writes to"),
    "trap": ("""trap 'echo trap >>"$S/log"' EXIT; hold""", "it writes to"),
    "home": ('hold; echo home >>"$H/log"', "it writes to"),
    "add": ("hold; leoronic add --no-send --name child true", ""),
    "mkdir": ('mkdir "$S/lock" || exit 0; hold; rmdir "$S/lock"', "it writes to"),
    "flock": ('exec 9<"$S/old"; flock -n 9 || exit 0; hold', "it locks"),
    "mark": ('[ -e "$S/out" ] || { : >"$S/out"; hold; }', "has changed during the job"),
    "signal": ('hold; kill -s RTMIN "$OTHER"', "it signals"),
    "fifo": ('hold; read -r <"$S/fifo"', "fifo"),
    "ipc": ("hold; perl -e 'shmctl(shmget(0, 9, 0600), 0, 0)'", "system call shmget"),
    "serve": (f"hold; {SERVE} Listen 1", "it opens a socket for others"),
    "offer": (f'hold; {OFFER} "$S/offered"', "it opens a socket for others"),
    "pidfd": (f'hold; {BY_PIDFD} "/proc/$OTHER"', ""),
    "left": ('hold; echo left >>"$TMPDIR/log"', "it leaves log in TMPDIR"),
}
HARMLESS = {
    "temporary": "t=$(mktemp -d); seq 9 | sort -r >$t/a; mv $t/a OUT; rm -r $t",
    "rename": """t=$(mktemp); echo a >$t; perl -e 'rename shift, "OUT"' $t""",
    "pipes": "diff <(seq 3) <(seq 4) | tee /dev/stderr >OUT 2>/dev/null",
    # Without --foreground, it sends further signals while SIGCHLD arrives. That
    # interrupts a held call at random, and the copy starts again after a longer pause.
    "children": "timeout --foreground 2 nice sleep 99; echo $? >OUT",
    "futile": 'touch /usr/x; mkdir -p "$PWD/d"; id -un >OUT; flock OUT true',
    "outside": "cat ../input >OUT",
    "cache": 'echo a >"$H/.cache/x"; cp "$H/.cache/x" OUT',
    "python": (
        "/usr/bin/python3 -c 'import multiprocessing as m, asyncio, sqlite3; "
        "asyncio.run(asyncio.sleep(0)); print(m.Pool(2).map(abs, [-1]))' >OUT"
    ),
}


def write(caller, name, script):
    prelude = PRELUDE.replace("SHARED", str(caller.shared).replace("/", "%"))
    text = prelude.replace("WORKER", caller.worker.address) + script + "\nexit 0\n"
    (caller.folder / f"{name}.sh").write_text(text)


@contextmanager
def closed_gate(caller):
    with open(caller.shared / "gate", "w") as gate:
        fcntl.flock(gate, fcntl.LOCK_EX)
        yield


def start_copies(caller, count):
    until("all are held", lambda: len(list(caller.shared.glob("held-*"))) == count)
    time.sleep(2 * LOOK_S)  # The worker notices that they have printed.
    caller.check("leoronic_undrain")


def add_all(caller, scripts, env=None):
    """Add each script as a job of its own; return the tasks' ids by name."""
    for name, script in scripts.items():
        write(caller, name, "echo; " + script)  # Then it is not taken back.
    adds = (f"leoronic_add --name {name} bash {name}.sh\n" for name in scripts)
    return dict(zip(scripts, caller.check("".join(adds), env=env).split()))


def await_why(caller, task, words):
    def told():
        text = caller.check(f"leoronic_why {task}")
        print(text)
        return (words in text or "no more" in text or " is done" in text) and text

    text = until(words, told)
    assert words in text, text
    return text


def listening(stack, family, address):
    server = stack.enter_context(socket.socket(family))
    server.bind(address)
    server.listen(10)
    server.setblocking(False)
    return server


def connections(server):
    try:
        server.accept()[0].close()
    except BlockingIOError:
        return 0
    return 1 + connections(server)


def test_each_effect_happens_once_even_if_the_task_hides_errors(caller):
    shared = caller.shared
    with ExitStack() as stack:
        web = listening(stack, socket.AF_INET, ("127.0.0.1", 0))
        local = listening(stack, socket.AF_UNIX, str(shared / "socket"))
        os.mkfifo(shared / "fifo")
        fifo = stack.enter_context(open(shared / "fifo", "r+b", 0))
        fifo.write(b"1\n2\n3\n")
        for name in "socket", "log", "old":
            (shared / name).touch()
            (shared / name).chmod(0o666)
        counter = subprocess.Popen(
            ["perl", "-e", "$SIG{RTMIN} = sub { print 1 }; <STDIN>"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            preexec_fn=lambda: os.setuid(caller.worker.directory.stat().st_uid),
        )
        stack.enter_context(counter)
        env = {"PORT": str(web.getsockname()[1]), "OTHER": str(counter.pid)}
        with closed_gate(caller):
            ids = add_all(caller, {n: each[0] for n, each in EFFECTS.items()}, env)
            start_copies(caller, len(ids))
            for name, (_, reason) in EFFECTS.items():
                assert reason in await_why(caller, ids[name], "no more copies"), name
        caller.check("leoronic_wait " + " ".join(ids) + "; leoronic_wait child")
        assert (connections(web), connections(local)) == (0, 0)
        assert (fifo.read(99), counter.communicate()[0]) == (b"2\n3\n", b"11")
    assert sorted((shared / "log").read_text().split()) == "append link trap".split()
    assert (caller.home / "log").read_text() == "home\n"
    assert not (shared / "lock").exists()
    rows = caller.node.rows()
    assert sorted(row["name"] for row in rows) == sorted([*EFFECTS, "child"])
    assert {row["attempt"] for row in rows} == {1}


def test_ordinary_work_wins_as_a_copy_and_gives_the_local_result(caller):
    caller.check("mkdir -p ~/.cache; echo given >../input")
    scripts = {n: "hold; " + s.replace("OUT", n + ".out") for n, s in HARMLESS.items()}
    with closed_gate(caller):
        ids = add_all(caller, scripts)
        start_copies(caller, len(ids))
        for task in ids.values():
            await_why(caller, task, "a second copy has finished first")
        results = caller.check(f"leoronic_wait {' '.join(ids)}; head *.out; rm *.out")
    assert not (caller.home / ".cache" / "x").exists()
    assert results == caller.check(
        "for s in *.sh; do TMPDIR=.. bash $s; done >&2; head *.out"
    )
    caller.expect_ways(Way.LOCAL)


def test_the_loser_runs_no_handler_and_the_output_is_the_winners(caller):
    script = """
        note() { [[ $LEORONIC_NODE != *@%s ]] || echo $1 >>"$S/log"; }
        trap 'note exit' EXIT; trap 'note signal' TERM HUP CONT
        echo frame 1 >&2; { hold || note child; } | { cat; note pipe; }
        echo $RANDOM $(date +%%N) | tee out; echo $TMPDIR >tmpdir; mktemp >&2
    """
    # A run that has mostly waited for files would be taken back instead.
    work = '[ "$TMPDIR" != /.leoronic/tmp ] || sleep $(($(date +%s) - $1 + 2))'
    write(caller, "job", work + script % caller.worker.address)
    with closed_gate(caller):
        code, out, err = caller.sh(
            "leoronic_run bash job.sh $(date +%s) 2>../err & until grep -qs frame "
            "../err; do sleep 0.1; done; leoronic_undrain >&2; wait $!"
        )
    assert (code, out) == (0, (caller.folder / "out").read_text()), err
    assert (caller.top / "err").read_text().count("frame 1") == 1
    assert not (caller.shared / "log").exists()
    temporary = (caller.folder / "tmpdir").read_text().strip()
    assert temporary and not os.path.exists(os.path.dirname(temporary))
    caller.expect_ways(Way.LOCAL)


def test_a_copy_is_shown_until_output_of_the_original_goes_to_a_pipe(caller):
    script = "echo $RANDOM $(date +%N) | tee out; hold; "
    script += '[ "$TMPDIR" = /.leoronic/tmp ] || sleep 999'
    with closed_gate(caller):
        task = add_all(caller, {"job": script})["job"]
        start_copies(caller, 1)
        await_why(caller, task, "the copy has no effect unless it finishes first")
        assert "a second copy runs on" in caller.check("leoronic_top")
        early = caller.check("leoronic_get_output job")
        await_why(caller, task, "was dropped: output of the first run has gone to a")
    assert caller.check("leoronic_wait job; echo; cat out") == early
