"""Tasks see the caller's files and programs, on machines that have only Python.

The calling machines are drained, so a task that falls back to them never finishes.
Links carry 100 Mbit/s. Each class has one LAN, so that only one runs at a time.
"""

import json

import pytest

from tests.support import requires
from tests.support.figures import note
from tests.support.helpers import until
from tests.support.machines.bare_lan import BARE_I386, CALLER, HOST, Setup, bare_lan
from tests.support.samples import as_local, git_cases
from tests.support.samples.unalike_cases import CASES, check_case

pytestmark = pytest.mark.timeout(1200)  # with debootstrap
MB = 1_000_000
SHRINK = "convert {} -resize 50% -strip small/{}"


def check_line(line, caller):
    caller.call("leoronic_clean")
    as_local.check_line(line, caller, caller.user_home, owner=caller.uid)


def make_photos(caller, count, size):
    """Create photos, and their shrunk forms in ../expected; return the folder."""
    requires.programs("convert")
    folder = caller.folder("album/photos")
    caller.check(
        f"""mkdir small expected
        for n in $(seq {count}); do
            convert -size {size} -seed $n plasma: $n.jpg
            convert $n.jpg -resize 50% -strip expected/$n.jpg
        done
        mv expected ..""",
        folder,
    )
    return folder


def check_photos(caller, folder):
    caller.check("diff -r ../expected small >&2", folder)


def bytes_for_a_convert_job(*workers):
    """Return what the caller sends for a map of small photos that all workers share."""
    with bare_lan(*workers) as lan:
        folder = make_photos(lan.first, 18, "60x40")
        before = lan.first.sent_bytes()
        job = f"leoronic_map '{SHRINK}; sleep 2; whoami' -- *.jpg"
        users = lan.first.check(job, folder).split()
        sent = lan.first.sent_bytes() - before
        check_photos(lan.first, folder)
        assert set(users) == {lan.first.user}, "some tasks had no full view"
        assert {row["node"] for row in lan.first.rows()} == {
            worker.name for worker in lan.workers
        }
        return sent


@pytest.fixture(scope="class")
def lan(request):
    """Start the machines in the class's OTHERS. FIRST and PROGRAMS are optional."""
    first = getattr(request.cls, "FIRST", CALLER)
    programs = getattr(request.cls, "PROGRAMS", "")
    with bare_lan(*request.cls.OTHERS, first=first, programs=programs) as started:
        yield started


class TestRealJobs:
    OTHERS = Setup(), Setup(is_ghost=True)

    def test_git_sees_a_linked_worktree_in_tmp(self, lan):
        script = f"""{git_cases.SETUP}
            tree=$(mktemp -u); trap 'rm -rf $tree' EXIT; git worktree add -q $tree
            touch -d '1 year ago' .git/worktrees/*/*
            leoronic_run --retries 0 git gc -q; git -C $tree log --format=%s
        """
        assert lan.first.check(script, lan.first.folder("linked")) == "one\n"

    @pytest.mark.parametrize("name", CASES)
    def test_a_job_on_bare_machines_has_the_results_of_a_local_loop(self, lan, name):
        case, first = CASES[name], lan.first
        requires.programs(*case.needs)
        top = first.folder(f"case {list(CASES).index(name)}")
        rows = check_case(case, first, top, first.uid)
        assert {row["node"] for row in rows} <= {"old2", "old3"}


class TestBareComrade:
    OTHERS = Setup(), CALLER._replace(is_ghost=True)

    @pytest.mark.parametrize("line", as_local.ALL_LINES)
    def test_a_line_has_the_local_result(self, lan, line):
        comrade, ghost = lan.callers
        check_line(line, ghost if as_local.is_typed_at_a_ghost(line) else comrade)


class TestBareGhost:
    OTHERS = Setup(is_ghost=True), CALLER._replace(is_ghost=True)

    @pytest.mark.parametrize("line", as_local.ALL_LINES)
    def test_a_line_has_the_local_result(self, lan, line):
        comrade, ghost = lan.callers
        check_line(line, ghost if as_local.is_typed_at_a_ghost(line) else comrade)


@pytest.mark.ci
class TestNestedTasks:
    OTHERS = Setup(), Setup(is_ghost=True)
    # The names are computed, so only the views can supply them.
    SCRIPTS = {
        "programs": "leoronic_run 'figures $(echo nepo. | rev); python3 -V; pwd'",
        "what the parent wrote": "seq 400000 >.made; mkdir sub; cd sub\n"
        "leoronic_run 'wc -l <$(echo edam./.. | rev) >n; echo up >../up'; cat n ../up",
        "beside the directory": "leoronic_run 'figures ../x >../y'; cat ../y",
        "a temporary directory": "cd $(mktemp -d); seq 3 >t\n"
        "leoronic_run 'figures t >u'; cat u; rm -r $PWD",
        "two levels": "echo \"leoronic_run 'figures .open >deep'\" >inner\n"
        "leoronic_run '. leoronic_utilities; . ./inner; cat deep'; cat deep",
    }
    LOCALLY = """leoronic_run() { bash -c "$1"; }; export -f leoronic_run
        PATH=$PWD/../local:$PATH; mkdir ../local; touch ../local/leoronic_utilities"""

    @pytest.mark.parametrize("name", SCRIPTS)
    def test_a_task_that_a_task_adds_has_the_local_result(self, lan, name):
        folder = lan.first.folder(f"nested {list(self.SCRIPTS).index(name)}/work")
        (folder / "driver").write_text(". leoronic_utilities\n" + self.SCRIPTS[name])
        fresh = "rm -rf ../y sub up deep .made; echo a >.open; echo b >../x"
        listing = "cat ../y sub/n up deep 2>&1 || :"
        local, remote = (
            lan.first.check(f"{fresh}\n{line}\n{listing}", folder)
            for line in (f"{self.LOCALLY}; bash driver", "leoronic_run bash driver")
        )
        assert remote == local

    def test_a_task_keeps_the_callers_programs_after_its_parent_has_ended(self, lan):
        folder = lan.first.folder("orphan")
        inner = "leoronic_add --no-results 'sleep 2; echo late | figures'"
        script = f"""id=$(leoronic_run ". leoronic_utilities; {inner}")
            leoronic_wait $id; leoronic_get_output $id"""
        assert lan.first.check(script, folder) == "late\n"


class TestDummies:
    OTHERS = (Setup(HOST, has_views=False),)
    PROGRAMS = "any"

    @pytest.mark.parametrize("line", as_local.IN_DIRECTORY)
    def test_a_line_has_the_local_result_without_a_view(self, lan, line):
        check_line(line, lan.first)


class TestAnotherArchitecture:
    OTHERS = (Setup(BARE_I386),)
    PROGRAMS = "any"

    def test_a_task_has_the_real_directory_and_the_nodes_programs(self, lan):
        folder = lan.first.folder("work")
        out = lan.first.check("leoronic_run 'pwd -P; getconf LONG_BIT'", folder)
        assert out.splitlines() == [lan.first.inside(folder), "32"]

    @pytest.mark.parametrize(
        "line", [x for x in as_local.IN_DIRECTORY if "gib" in x or "books/" in x]
    )
    def test_a_line_finds_the_files_of_the_directory(self, lan, line):
        check_line(line, lan.first)


class TestTwo32BitMachines:
    FIRST = CALLER._replace(system=BARE_I386)
    OTHERS = (Setup(BARE_I386),)

    def test_a_map_has_the_callers_programs_and_files(self, lan):
        folder = lan.first.folder("map/work")
        lan.first.check("for n in 1 2 3; do seq ${n}00000 >../$n; done", folder)
        local = lan.first.check("for n in 1 2 3; do md5sum <../$n; done", folder)
        job = "leoronic_map 'figures ../$(({})) | md5sum' -- 1 2 3"
        assert lan.first.check(job, folder) == local

    def test_a_task_reads_beyond_4_gib_of_a_file(self, lan):
        folder = lan.first.folder("large/work")
        lan.first.check("truncate -s 5G ../5; echo end >>../5", folder)
        job = "leoronic_run 'set -- ../$((2 + 3)); stat -c %s $1; tail -c 4 $1'"
        assert lan.first.check(job, folder).split() == [str((5 << 30) + 4), "end"]


def test_a_named_output_in_a_data_folder_of_the_node_is_reported():
    with bare_lan(Setup()) as lan:
        data = lan.scratch / lan.workers[0].name / "data"
        data.mkdir()
        (data / "input").write_text("the node's")
        lan.workers[0].own(data)
        folder = lan.first.folder("work")
        code, out, err = lan.first.sh("leoronic_run cat /data/input", cwd=folder)
        assert (code, out) == (0, b"the node's") and b"stays" not in err
        code, _, err = lan.first.sh("leoronic_run 'seq 2 >/data/out'", cwd=folder)
        assert code == 0 and b"what it wrote to /data stays on old2" in err
        assert (data / "out").read_text() == "1\n2\n"


def test_a_step_without_a_full_view_and_what_an_earlier_one_wrote_outside():
    with bare_lan(Setup(), is_drained=False) as lan:
        folder = lan.first.folder("chain/work")
        script = """first='head -c 30000000 /dev/urandom >../mid'
            leoronic_add --name first --on old2 --programs mine "$first" >&2
            id=$(leoronic_add --after first --on old1 'wc -c <../mid')
            leoronic_wait $id; leoronic_get_output $id"""
        assert lan.first.check(script, folder) == "30000000\n"
        elsewhere = "leoronic_run --after first --on old2 'cat ../mid | wc -c'"
        code, out, err = lan.first.sh(elsewhere, cwd=folder)
        assert (code, out) == (2, b"") and b"so not ../mid" in err


def test_three_workers_cost_the_caller_little_more_than_one():
    one = bytes_for_a_convert_job(Setup())
    three = bytes_for_a_convert_job(Setup(), Setup(), Setup())
    note("bytes sent to three workers, over those to one", "1.3", f"{three / one:.2f}")
    assert three <= 1.3 * one, (one, three)


def test_programs_cost_under_a_megabyte_between_identical_machines():
    sent = bytes_for_a_convert_job(Setup(HOST))
    note("a convert job on an identical machine", "1 MB", f"{sent / MB:.2f} MB")
    assert sent < MB


def test_a_map_of_photos_finishes_while_the_caller_is_off():
    count = 24
    with bare_lan(Setup()) as lan:
        first, worker = lan.nodes
        folder = make_photos(first, count, "640x480")
        first.check(f"leoronic_map --no-wait '{SHRINK}; sleep 2' -- *.jpg", folder)

        def is_safe():
            (job,) = json.loads(first.call("leoronic_jobs", "--json"))
            return job["done"] >= 2 and job["safe"] == count

        def states():
            return list(worker.states().values())

        until("the first tasks are done, and the others are safe", is_safe)
        lan.cut_power(first)
        assert "waiting" in states(), "the job was nearly over"
        until("all tasks are done", lambda: states() == ["done"] * count, 180)

        lan.plug(first)
        first.start()
        until(
            "all results are delivered",
            lambda: all(row["delivered"] for row in first.rows()),
        )
        check_photos(first, folder)
