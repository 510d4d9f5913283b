"""Secret variables and private files give the local result, and stay on their machine.

Each test searches the disks of the other nodes for the bytes.
"""

import hashlib
import json
import os
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from commands.following.progress import MUST_STAY
from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.real_ghosts import Ghost
from tests.support.helpers import until
from tests.support.samples.secrets import files_with, made_up

pytestmark = pytest.mark.rotates("cluster")

STAYS = "only this machine runs the job, since it "


class User:
    """A shell at the comrade or at the ghost of a cluster with one other worker."""

    def __init__(self, cluster, is_at_ghost):
        self.cluster = cluster
        self.node = cluster.ghosts[0] if is_at_ghost else cluster.home
        self.folder = Path(tempfile.mkdtemp(dir=str(cluster.top)))
        self.folder.chmod(0o755)
        self.secret = made_up()
        self._is_at_ghost = is_at_ghost

    def sh(self, script):
        start = f"umask 022; secret={self.secret}\n"
        return self.cluster.sh(start + script, self.folder, self._is_at_ghost)

    def check(self, script):
        code, out, err = self.sh("set -e\n" + script)
        assert code == 0, err
        return out

    def only_worker(self):
        """Drain the user's node."""
        self.check("leoronic_drain")
        self.await_ready(self.cluster.worker)

    def both(self):
        self.check("leoronic_undrain")
        self.await_ready(self.cluster.worker, self.node)

    def await_ready(self, *nodes):
        wanted = sorted(node.address for node in nodes)
        comrades = self.cluster.nodes
        until(
            "they are ready", lambda: all(sorted(c.ready()) == wanted for c in comrades)
        )

    def leaks(self):
        """Return the files of the other nodes that have the secret."""
        nodes = [*self.cluster.nodes, *self.cluster.ghosts]
        others = [node for node in nodes if node is not self.node]
        tops = [top for node in others for top in (node.home, node.directory)]
        return files_with(self.secret, tops)

    def restart(self):
        self.node.stop()
        self.node.start()
        self.await_ready(self.cluster.worker, self.node)

    def launch(self, script):
        """Start a script beside the test; return the future of `sh`."""
        pool = ThreadPoolExecutor(1)
        future = pool.submit(self.sh, script)
        pool.shutdown(wait=False)
        return future


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(False, id="copies", marks=pytest.mark.medium),
        pytest.param(True, id="views", marks=pytest.mark.slow),
    ],
)
def cluster(request, tmp_path_factory):
    with distant_cluster(tmp_path_factory, 111, request.param) as started:
        started.has_views = request.param
        yield started


def user_of(cluster, is_at_ghost):
    user = User(cluster, is_at_ghost)
    user.both()
    yield user
    user.only_worker()
    cluster.home.empty_queue()


@pytest.fixture
def user(cluster):
    yield from user_of(cluster, False)


@pytest.fixture(params=["comrade", "ghost"])
def any_user(cluster, request):
    yield from user_of(cluster, request.param == "ghost")


@pytest.fixture
def ghost_user(cluster):
    yield from user_of(cluster, True)


@pytest.fixture
def other_ghost(cluster, tmp_path):
    """A distant ghost, which unlike a comrade cannot search the cluster for a file."""
    ghost = Ghost(tmp_path, cluster.worker, 2, cluster.addresses)
    ghost.prefix = cluster.worker.prefix
    ghost.start()
    cluster.ghosts.append(ghost)
    until("it is ready", lambda: all(ghost.address in c.ready() for c in cluster.nodes))
    yield ghost
    ghost.close()
    cluster.ghosts.remove(ghost)
    cluster.worker.call("leoronic_undrain")


# --- variables ------------------------------------------------------------------------


def test_a_job_that_mentions_a_secret_has_it_at_home(any_user):
    user = any_user
    files = {
        "main.py": "import part\n",
        "part.py": "import os\nprint(len(os.environ.get('API_TOKEN', '')))\n",
        "form.txt": "API_TOKEN\n",
        "a": "ax\nb\n",
    }
    for name, text in files.items():
        (user.folder / name).write_text(text)
    size = f"{len(user.secret)}\n"
    start = 'export API_TOKEN=$secret; export ARGS="-u $API_TOKEN"\n'
    start += "size() { echo ${#API_TOKEN}; }; export -f size; leoronic_"
    for line, name in {
        "run 'echo ${#API_TOKEN}'": "API_TOKEN",
        "run 'echo $((${#ARGS} - 3))'": "ARGS",
        "run python3 main.py": "API_TOKEN",
        "run size": "API_TOKEN",
        "run 'xargs printenv <form.txt | wc -L'": "API_TOKEN",
        "map 'printenv {} | wc -L' -- API_TOKEN": "API_TOKEN",
    }.items():
        code, out, err = user.sh(start + line)
        assert (code, out) == (0, size), err
        assert err.count(STAYS) == 1 and f"add: --env {name}\n" in err, err
    edit = """'grep -v "$KEY" {} >t; mv t {}'"""
    assert user.check(start + "run --direct 'echo ${#API_TOKEN}'") == size
    assert user.check(f"export KEY=x; leoronic_map {edit} -- a; cat a") == "b\n"
    assert user.leaks() == []


def test_a_job_that_mentions_none_runs_elsewhere_without_it(user):
    user.only_worker()
    out = user.check("export KEY=$secret SHADE=blue; leoronic_run 'env; : MY_KEY_2'")
    assert "SHADE=blue" in out and user.secret not in out
    assert user.leaks() == []


def test_env_sends_a_secret_and_without_it_another_machine_is_refused(user):
    line = f"export KEY=$secret; leoronic_add --on {user.cluster.worker.address} "
    code, out, err = user.sh(line + "'echo $KEY'")
    assert (code, out) == (2, "") and "add: --env KEY" in err
    assert user.leaks() == []
    line = line.replace("_add", "_run")
    assert user.check(line + "--env KEY 'echo $KEY'") == user.secret + "\n"
    assert user.leaks() != []


def test_a_secret_outlasts_a_restart_and_a_retry_and_its_loss_is_a_failure(any_user):
    user = any_user
    user.only_worker()
    line = "'test -e ok && echo ${#KEY} ${OWN_TOKEN-none} $DISPLAY'"
    user.check(f"KEY=$secret DISPLAY=:9 leoronic_add --name first --at +1s {line}")
    user.node.env["OWN_TOKEN"] = "of-the-node"
    user.restart()
    del user.node.env["OWN_TOKEN"]
    assert user.sh("leoronic_wait first")[0] == 1
    user.check("touch ok; leoronic_wait $(leoronic_retry first)")
    expected = f"{len(user.secret)} none :9\n"
    assert user.check("leoronic_logs first") == expected
    user.only_worker()
    user.check(f"KEY=another leoronic_add --name second {line}")
    shutil.rmtree(str(user.node.home / "variables"))
    user.both()
    for script in "leoronic_wait second", "leoronic_wait $(leoronic_retry second)":
        code, _, err = user.sh(script)
        assert code == 1 and "no longer stored" in err.splitlines()[-1], err
    assert user.leaks() == []


def test_resume_runs_a_value_again_for_another_secret(user):
    line = "leoronic_map --resume 'echo $KEY >{}' -- a; cat a\n"
    user.check(f"export KEY=one; {line}")
    before = (user.folder / "a").stat().st_ino
    user.check(f"export KEY=one OTHER_TOKEN=1; {line}")
    assert (user.folder / "a").stat().st_ino == before
    assert user.check(f"export KEY=two; {line}").endswith("two\n")


def test_a_notification_has_the_secret(any_user):
    line = "KEY=$secret leoronic_run --notify 'echo $KEY >told' true; cat told"
    assert any_user.check(line) == any_user.secret + "\n"
    assert any_user.leaks() == []


def test_clean_removes_the_secrets_of_the_tasks_that_it_removes(any_user):
    user = any_user
    user.check("KEY=$secret leoronic_run true")
    user.check("KEY=other leoronic_add --at +1h true")
    for path in (user.node.home / "variables").iterdir():
        os.utime(str(path), (0, 0))
    assert files_with(user.secret, [user.node.home])
    user.check("leoronic_clean")
    until("it is gone", lambda: not files_with(user.secret, [user.node.home]))
    assert len(os.listdir(str(user.node.home / "variables"))) == 1


# --- private files --------------------------------------------------------------------

PLANT = """echo "RATE=$secret" >.env; mkdir -p sub; cp .env sub/notes; cp .env .netrc
chmod 600 .env sub/notes; echo 'wc -L <sub/notes' >count.sh
"""


def test_a_task_that_needs_a_private_file_runs_at_home(any_user):
    user = any_user
    user.check(PLANT)
    size = len(user.secret)
    for line, expected in {
        "run '. ./.env; echo ${#RATE}'": size,
        "run 'cat sub/n* | wc -L'": size + 5,
        "run 'wc -L <.netrc'": size + 5,
        "map 'wc -L <{}' -- .netrc": size + 5,
        "map 'wc -L <{}/notes' -- sub": size + 5,
    }.items():
        code, out, err = user.sh("leoronic_" + line)
        assert (code, out) == (0, f"{expected}\n"), err
        assert err.count(STAYS) == 1 and "add: --send " in err, err
    user.only_worker()
    user.check("leoronic_add --name hidden bash count.sh")
    until("it is void", lambda: "private" in user.check("leoronic_why hidden"))
    user.both()
    assert user.check("leoronic_wait hidden; leoronic_logs hidden") == f"{size + 5}\n"
    assert user.leaks() == []


def test_a_private_file_is_edited_at_home_and_resume_notices_a_change(user):
    line = "leoronic_map --resume 'cat .env >{}' -- a\n"
    user.check(f"echo 1 >.env; chmod 600 .env; {line} leoronic_run sed -i s/1/2/ .env")
    assert user.check(f"{line} cat a; stat -c %a .env") == "2\n600\n"


@pytest.mark.parametrize(
    "line", ["map 'wc -L <{}' -- .env", "run --send .netrc 'wc -L <.netrc'"]
)
def test_a_value_or_send_releases_a_file(user, line):
    user.only_worker()
    assert user.check(f"{PLANT} leoronic_{line}") == f"{len(user.secret) + 5}\n"
    assert user.leaks() != []


# --- outputs, files nearby, and the inputs of a run -----------------------------------


def settle(user):
    """Wait until whatever is copied by itself has had its turn."""
    worker = user.cluster.worker
    user.check(f"leoronic_wait $(leoronic_add --no-send --on {worker.address} true)")


def test_what_a_run_at_home_prints_or_writes_leaves_only_when_it_is_read(any_user):
    user = any_user
    user.check(PLANT)
    assert user.secret in user.check("leoronic_run --name shown cat .env")
    user.check("leoronic_map 'cp .env {}; cat .env >&2' -- copy")
    line = "KEY=$secret leoronic_run 'yes $KEY | head -c 900000 | tee large'"
    assert user.check(line) == (user.folder / "large").read_text()
    (user.folder / "make.sh").write_text("yes $KEY | head -c 99999 >$1.out")
    many = "KEY=$secret leoronic_map --resume sh make.sh -- m n"
    user.check(many)
    before = (user.folder / "m.out").stat().st_ino
    user.check(f"{many} o; leoronic_logs shown; leoronic_get last got")
    assert (user.folder / "m.out").stat().st_ino == before
    user.check("leoronic_add --at +1h --after $(leoronic_add cp .env x) wc x")
    settle(user)
    assert user.leaks() == []
    assert user.secret in user.cluster.worker.call("leoronic_logs", "shown")


@contextmanager
def without_its_comrade(user):
    """Kill the comrade of the user's ghost, and let the other one take its place."""
    cluster = user.cluster
    attached = user.node.printed().rpartition(" at ")[2]
    (lost,) = [node for node in cluster.nodes if attached.startswith(node.address)]
    (other,) = set(cluster.nodes) - {lost}
    lost.kill9()
    try:
        cluster.await_attached(user.node, other)
        yield
    finally:
        lost.start()
        until("it is back", lambda: lost.address in other.ready())
        cluster.home.call("leoronic_drain")


def test_a_run_that_loses_its_ghosts_comrade_fails_and_its_task_goes_on(ghost_user):
    user = ghost_user
    user.only_worker()
    run = user.launch("KEY=$secret leoronic_run --name held 'echo $KEY | tee made'")
    for node in user.cluster.nodes:
        until("it waits", lambda node=node: "waiting" in node.states().values())
    with without_its_comrade(user):
        assert run.result()[0] != 0
        out = user.check("leoronic_undrain; leoronic_wait held; leoronic_logs held")
        assert out == (user.folder / "made").read_text() == user.secret + "\n"
    assert user.leaks() == []


@pytest.mark.slow
def test_a_ghost_keeps_its_outputs_through_a_restart_and_a_change_of_comrade(
    ghost_user,
):
    user = ghost_user
    user.check(PLANT + "leoronic_run --name shown cat .env")
    line = "'{ echo {}; yes $KEY; } | head -c 60000' -- {1..170}"  # for the archive
    printed = user.check(f"KEY=$secret leoronic_map --name many {line}")
    user.restart()
    assert user.check("leoronic_logs many") == printed
    with without_its_comrade(user):
        assert user.secret in user.check("leoronic_logs shown")
    assert user.leaks() == []
    archive = user.node.home / "outputs.db"
    size = archive.stat().st_size
    user.check("leoronic_clean")
    until("the archive is swept", lambda: archive.stat().st_size < size / 10)


def test_a_step_on_a_ghost_gets_a_result_from_a_home_that_has_restarted(
    any_user, other_ghost
):
    user = any_user
    user.check("export KEY=$secret; leoronic_add --name make 'echo $KEY $$ >made'")
    made = user.check("leoronic_wait make; cat made; rm made")
    user.node.stop()
    user.node.start()
    until("it is back", lambda: user.node.address in user.cluster.worker.ready())
    line = f"leoronic_run --on {other_ghost.address} --after make cat made"
    assert user.check(line) == made


def test_a_later_step_elsewhere_gets_a_result_from_home(user):
    user.check("export KEY=$secret; leoronic_add --name make 'echo $KEY >made'")
    user.check("leoronic_wait make; rm made")
    user.only_worker()
    assert user.check("leoronic_run --after make cat made") == user.secret + "\n"


NEIGHBOURS = """echo $secret >taxes.txt
mkdir lib; yes $secret | head -c 400000 >lib/big
echo 'import lib.part' >hello.py; echo 'print(1)' >lib/part.py
"""


def test_an_unnamed_file_leaves_only_for_a_run_that_reads_it_or_a_copy(any_user):
    user = any_user
    user.only_worker()
    user.check(f"{NEIGHBOURS} leoronic_add --at +1h python3 hello.py")
    settle(user)
    assert user.leaks() == []
    assert user.check("leoronic_run python3 hello.py") == "1\n"
    assert user.check("leoronic_map python3 hello.py -- 1 2") == "1\n1\n"
    assert bool(user.leaks()) != user.cluster.has_views
    assert user.secret in user.check("leoronic_run 'cat $(echo sexat | rev).txt'")


@pytest.mark.parametrize("place", ["home", "worker"])
def test_an_unnamed_file_keeps_its_version(user, place):
    node = user.node if place == "home" else user.cluster.worker
    user.check(f"leoronic_drain; leoronic_drain {user.cluster.worker.address}")
    user.await_ready()
    user.check(f"{NEIGHBOURS} leoronic_add --name edited python3 hello.py")
    user.check(
        "echo 'print(22)' >lib/part.py; leoronic_add --name gone python3 hello.py"
    )
    user.check(f"rm -r lib; leoronic_undrain {node.address}; leoronic_wait edited gone")
    user.check(f"leoronic_undrain {user.cluster.worker.address}")
    assert user.check("leoronic_logs edited; leoronic_logs gone") == "1\n22\n"


def test_no_checksum_of_an_unnamed_file_leaves_and_resume_still_compares_it(any_user):
    user = any_user
    user.check("mkdir sub; echo $secret >pin; echo 7$secret >sub/pin; echo 1 >data")
    (user.folder / "make.sh").write_text("cat $(echo atad | rev) >$1.out")
    pins = [(user.folder / name).read_bytes() for name in ("pin", "sub/pin")]
    user.check(f"leoronic_drain {user.cluster.worker.address}")
    user.await_ready(user.node)
    line = "leoronic_map --resume sh make.sh -- a; stat -c %i a.out; cat a.out"
    first = user.check(line)
    assert user.check(f"touch data; {line}") == first
    assert user.check(f"echo 2 >data; {line}").endswith("\n2\n")
    user.check(
        "leoronic_add --at +1h --after $(leoronic_add sh make.sh b) sh make.sh c"
    )
    user.check(f"leoronic_undrain {user.cluster.worker.address}")
    settle(user)
    for user.secret in (hashlib.sha256(pin).hexdigest() for pin in pins):
        assert user.leaks() == []


def test_an_unnamed_file_keeps_its_version_through_a_restart_of_its_ghost(
    ghost_user, other_ghost
):
    user = ghost_user
    worker = user.cluster.worker
    user.check(f"leoronic_drain {worker.address}; leoronic_drain {other_ghost.address}")
    user.check("leoronic_drain")
    user.await_ready()
    user.check(NEIGHBOURS)
    nodes = other_ghost, worker, user.node
    for number, node in enumerate(nodes):
        line = f"--name n{number} --if 'worker:is {node.address}' python3 hello.py"
        user.check(f"echo 'print({number})' >lib/part.py; leoronic_add {line}")
    user.check("echo 'print(22)' >lib/part.py")
    user.node.kill9()
    user.node.start()
    user.await_ready(user.node)
    for number, node in enumerate(nodes):
        user.check(f"leoronic_undrain {node.address}; leoronic_wait n{number}")
        assert user.check(f"leoronic_logs n{number}") == f"{number}\n"


def test_a_job_with_unnamed_files_finishes_alone_once_its_caller_may_leave(user):
    worker = user.cluster.worker
    user.only_worker()
    line = "--at-most 1 --name job 'sh main.sh {}; sleep 0.3' -- {1..15}"
    user.check(f"""echo '. ./part.sh' >main.sh; echo 'echo 1' >part.sh
        leoronic_map --no-wait {line}""")
    until("it may leave", lambda: MUST_STAY not in user.check("leoronic_why job 2>&1"))
    user.node.stop()
    try:
        assert "waiting" in worker.states().values()
        until("all are done", lambda: set(worker.states().values()) == {"done"})
        assert worker.call("leoronic_logs", "job").split() == ["1"] * 15
    finally:
        user.node.start()


def test_a_step_sees_the_users_edit_of_an_unnamed_result(user):
    user.only_worker()
    user.check("echo 'cat a b' >show.sh; leoronic_run --name make 'echo 1 | tee a b'")
    line = "sleep 2; echo 2 >a; leoronic_run --after make bash show.sh"
    assert user.check(line) == "2\n1\n"


def test_the_inputs_of_a_run_are_only_on_the_machine_that_runs_it(any_user):
    user = any_user
    worker = user.cluster.worker
    user.check(f"leoronic_drain {worker.address}")
    user.await_ready(user.node)
    make = (
        "echo $secret >small; yes $secret | head -c 400000 >large; export SHADE=$secret"
    )
    line = """leoronic_run --env TONE=$secret -i 'cat small large - | wc -c
        echo ${#SHADE} ${#TONE}; test -e ok' <small"""
    size = len(user.secret)
    expected = f"{400000 + 2 * size + 2}\n{size} {size}\n"
    assert user.sh(f"{make}; {line}")[:2] == (1, expected)
    assert (
        user.check("yes $secret | head -c 3000000 | leoronic_run wc -c") == "3000000\n"
    )
    user.check(f"leoronic_undrain {worker.address}")
    settle(user)
    assert user.leaks() == []
    user.only_worker()
    assert user.check(f"{make}; {line} || :") == expected
    retry = "t=$(leoronic_retry all | tail -1); leoronic_wait $t || leoronic_logs $t"
    assert user.check(retry) == expected


@pytest.mark.parametrize("kind", ["comrade", "ghost"])
def test_a_large_input_goes_from_a_machine_that_does_not_get_the_run(
    any_user, other_ghost, kind
):
    user = any_user
    worker = user.cluster.worker
    for node in worker, other_ghost, user.node:
        user.check(f"leoronic_drain {node.address}")
    user.await_ready()
    user.check("yes $secret | head -c 400000 >first; head -c 300000 /dev/urandom >last")
    digest = hashlib.sha256((user.folder / "last").read_bytes()).hexdigest()
    stored = user.node.home / "files" / digest
    run = user.launch("leoronic_run --name long 'cat first last | wc -c; sleep 600'")
    try:
        until("it waits", lambda: "waiting" in worker.states().values())
        stored.rename(stored.with_name("hidden"))  # So only the first input arrives.
        idle = worker if kind == "comrade" else other_ghost
        user.check(f"leoronic_undrain {idle.address}")
        until("it has arrived", lambda: idle.home / "files" in parents_of(user.leaks()))
        user.check(f"leoronic_drain {idle.address}")
        user.await_ready()
        stored.with_name("hidden").rename(stored)
        user.check("leoronic_undrain")
        until("it is gone", lambda: not user.leaks())
        until("it runs", lambda: user.sh("leoronic_logs long")[1] == "700000\n")
    finally:
        user.check("leoronic_cancel long")
        run.result()


def parents_of(paths):
    return {path.parent for path in paths if len(path.name) == 64}


def test_a_run_from_a_ghost_reaches_another_ghost_through_no_comrades_disk(
    ghost_user, other_ghost
):
    user = ghost_user
    user.check("echo $secret >small; yes $secret | head -c 100000 >medium")
    user.check("yes $secret | head -c 400000 >large")
    line = f"leoronic_run --on {other_ghost.address} --env TONE=$secret -i"
    out = user.check(f"{line} 'cat small medium large - | wc -c' <small")
    assert int(out) == 500002 + 2 * len(user.secret)
    tops = other_ghost.home, other_ghost.directory
    assert {any(top in path.parents for top in tops) for path in user.leaks()} == {True}


def test_the_stored_inputs_of_a_run_serve_a_retry_and_go_with_clean(any_user):
    user = any_user
    user.check(f"leoronic_drain {user.cluster.worker.address}")
    user.await_ready(user.node)
    user.check("echo $secret >a; leoronic_run 'wc -c <a; false' || echo other >a")
    retry = "t=$(leoronic_retry --same-files all); leoronic_wait $t || leoronic_logs $t"
    assert user.check(retry) == f"{len(user.secret) + 1}\n"
    user.check(f"leoronic_undrain {user.cluster.worker.address}")
    user.secret = made_up()
    user.check("echo $secret >b; leoronic_run --direct wc b; leoronic_clean")
    until("it is gone", lambda: not files_with(user.secret, [user.node.home]))


# --- leave ----------------------------------------------------------------------------


def take_over(user, node):
    """Do the cluster's half of `leoronic leave` for a node, at the worker."""
    worker = user.cluster.worker
    answer = worker.sh("leoronic__ask identity", env={"LEORONIC_HOME": str(node.home)})
    code, _, err = worker.sh("leoronic__ask take_over " + json.loads(answer[1])["id"])
    return code, err.decode()


@pytest.mark.parametrize(
    "line",
    ["run cat .env", "run 'cat .env >&2'", "map 'yes $KEY | head -c {}' -- 99999"],
)
def test_leave_neither_copies_nor_drops_what_a_run_at_home_has_printed(any_user, line):
    user = any_user
    user.check(f"{PLANT} KEY=$secret leoronic_{line}")
    code, err = take_over(user, user.node)
    assert code == 1 and "That may be private" in err, err
    assert user.leaks() == []
    user.check("leoronic_clean; leoronic_run cp .env delivered")
    assert take_over(user, user.node)[0] == 0
    assert user.leaks() == []


def test_leave_copies_nothing_of_another_machines_user(any_user, other_ghost):
    user = any_user
    user.check(PLANT + "leoronic_run cat .env; echo $secret >named")
    waiting = user.launch("leoronic_run --name held --if 'worker:tag none' wc named")
    until("it waits", lambda: "waiting" in user.cluster.worker.states().values())
    try:
        assert take_over(user, other_ghost)[0] == 0
        assert user.leaks() == []
    finally:
        user.check("leoronic_cancel held")
        waiting.result()
