"""leoronic_run and leoronic_map with a worker that cannot see the user's files."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess

import pytest

from tests.support.clusters.distant_worker import distant_cluster
from tests.support.clusters.nodes import until

pytestmark = pytest.mark.medium


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=111) as started:
        yield started


class User:
    """A user who runs scripts in a directory of their own."""

    def __init__(self, cluster, name, from_ghost=False):
        self.cluster, self.from_ghost = cluster, from_ghost
        self.directory = cluster.top / name
        self.directory.mkdir()
        # The node can see these: tasks wait for the gate, and write to the log.
        self.gate = cluster.worker.top / f"{name} gate"
        self.log = cluster.worker.top / f"{name} log"
        self.log.touch()
        self.variables = f"--env GATE={shlex.quote(str(self.gate))} "
        self.variables += f"--env LOG={shlex.quote(str(self.log))}"

    def __call__(self, script, **more):
        script = script.replace("VARIABLES", self.variables)
        return self.cluster.sh(script, self.directory, self.from_ghost, **more)

    def ok(self, script, **more):
        code, out, err = self(script, **more)
        assert code == 0, err
        return out

    def write(self, files):
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def read(self, name):
        return (self.directory / name).read_text()

    def names(self, pattern="*"):
        return sorted(path.name for path in self.directory.glob(pattern))

    def logged(self):
        """Return the words that tasks have logged since the last call."""
        lines = sorted(self.log.read_text().split())
        self.log.write_text("")
        return lines

    def tasks(self):
        return len(json.loads(self.ok("leoronic_get_queue --json")))


@pytest.fixture
def user(cluster, request):
    return User(cluster, request.node.name[:80].replace("/", "_"))


@pytest.fixture(params=["comrade", pytest.param("ghost", marks=pytest.mark.slow)])
def any_user(cluster, request):
    """A user at a comrade, and one at a ghost."""
    name = request.node.originalname[:60] + request.param
    return User(cluster, name, from_ghost=request.param == "ghost")


def needs(*programs):
    missing = [name for name in programs if not shutil.which(name)]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {missing}")


# --- as a new user would --------------------------------------------------------------


@pytest.mark.slow
@needs("convert", "identify")
def test_photos_from_subfolders_are_resized_into_one(any_user):
    any_user.ok(
        "mkdir 2023 '2024 trip' out; for f in 2023/a 2023/b '2024 trip/IMG (1)'; do "
        'convert -size 900x600 plasma: "$f.jpg"; done'
    )
    any_user.ok("leoronic_map 'convert {} -resize 50% out/{/}' -- */*.jpg")
    sizes = any_user.ok("identify -format '%f %w;' out/*")
    assert sizes == "IMG (1).jpg 450;a.jpg 450;b.jpg 450;"


@pytest.mark.slow
@needs("ffmpeg", "ffprobe")
def test_clips_are_encoded_and_then_joined(any_user):
    any_user.write({"list.txt": "file 'small/a.mp4'\nfile 'small/b.mp4'\n"})
    any_user.ok(
        "mkdir small; ffmpeg -v error -f lavfi -i testsrc=d=1:s=64x64:r=5 a.avi\n"
        "cp a.avi b.avi"
    )
    out = any_user.ok(
        "leoronic_map --no-wait --name clips$$ "
        "'ffmpeg -v error -i {} -vf scale=32:-1 small/{.}.mp4' -- *.avi >/dev/null\n"
        "leoronic_run --after clips$$ ffmpeg -v error -f concat -i list.txt all.mp4\n"
        "ffprobe -v error -show_entries stream=width,nb_frames -of csv=p=0 all.mp4"
    )
    assert out == "32,10\n"


@pytest.mark.slow
def test_a_sweep_from_a_table_fails_is_fixed_and_retried(any_user):
    rows = "".join(f"run {n};{n % 3}\r\n" for n in range(9))
    script = (
        "import sys, lib\nprint(lib.f(int(sys.argv[1])), file=open(sys.argv[2], 'w'))"
    )
    any_user.write({"runs.csv": "Name;Rate\r\n" + rows, "sim.py": script, "out/x": ""})
    any_user.write({"lib.py": "def f(n): return 6 // n"})
    code, _, err = any_user(
        "leoronic_map --csv runs.csv 'python3 sim.py {rate} out/{name}.txt'"
    )
    assert code == 1 and "3 of 9 tasks failed" in err
    assert err.count(" failed on ") == 1 and " and 2 more failed on " in err
    name = err.split()[-1]
    any_user.write({"lib.py": "def f(n): return 6 // n if n else 0"})
    code, out, err = any_user(f"leoronic_retry {name} && leoronic_wait {name}")
    assert (code, len(out.split())) == (0, 3), err
    results = [any_user.read(f"out/run {n}.txt") for n in range(9)]
    assert results == ["0\n", "6\n", "3\n"] * 3
    assert len(any_user.names("out/*")) == 10


def test_a_later_task_gets_the_new_result_and_not_the_old_file(any_user):
    any_user.write({"mid": "old\n"})
    script = (
        "leoronic_add --name one$$ 'sleep 0.3; seq 7 >mid' >/dev/null\n"
        "leoronic_run --after one$$ wc -l mid"
    )
    assert any_user.ok(script) == "7 mid\n"


def test_a_brief_background_process_finishes_and_a_long_one_is_reported(user):
    # The last process ends as soon as the task's bash is gone.
    late = "while kill -0 $$ 2>/dev/null; do :; done; cat >late"
    assert user(f"leoronic_run 'echo x | tee >({late})'") == (0, "x\n", "")
    assert user.read("late") == "x\n"
    code, _, err = user("leoronic_run '(echo half; sleep 600) >part &'")
    assert code == 1 and "it left a process that was still writing part" in err
    code, _, err = user("leoronic_run 'sleep 600 &'")
    assert code == 0 and "background processes were stopped" in err


# --- sent files and variables, and messages about them --------------------------------


def test_a_line_that_reads_a_variable_which_is_not_exported_is_refused(any_user):
    def stderr(line):
        code, _, err = any_user(f"size=5; printf -v huge %200000s; leoronic_{line}")
        assert code == (2 if err else 0), err
        return err

    refusal = "leoronic: $size is set here, but is not sent. Add: --env size\n"
    assert stderr("run 'echo \"[$size]\"'") == refusal
    assert stderr("map 'echo ${size} {}' -- a") == refusal
    assert stderr("run 'echo $huge $size'").endswith("Add: --env huge --env size\n")
    assert stderr("run 'echo --size $size size >size.txt'") == refusal
    assert stderr("run 'echo 1 | while read -r size; do echo $size; done'") == ""
    assert stderr("run 'export size=1; huge=2; echo $size $huge'") == ""
    assert stderr("run --env size 'echo $size'") == ""
    assert stderr("run 'for size in 1; do echo $size; done'") == ""
    assert stderr("run --programs node 'echo \\$size $unset $HOME $RANDOM $1 $π'") == ""
    assert stderr("run echo '$size'") == ""
    for use in "${size:-1}", "${#size}", "${size%.x}", "$((2 * size))", "${size[0]}":
        assert stderr(f"run 'echo {use}'") == refusal
    assert stderr("run '((size > 1)) || true'") == refusal
    assert stderr("run 'for ((size = 0; size < 2; size++)); do echo $size; done'") == ""
    assert stderr("run 'echo $(($(echo size | wc -l) + 1))'") == ""


def unsent(user, line):
    """Run a line that succeeds, and return the variables that it is warned about."""
    code, _, err = user(line)
    assert code == 0, err
    return [text.split()[-1] for text in err.splitlines() if "is set here" in text]


def test_a_variable_that_is_set_for_the_call_is_sent_or_pointed_out(any_user):
    line = "A='x y' B=$(echo C=1) leoronic_map 'printenv A B; :' -- D=1"
    assert any_user(line) == (0, "x y\nC=1\n", "")
    assert unsent(any_user, "LC_ALL=C leoronic_run --no-send sort /dev/null") == [
        "LC_ALL"
    ]
    assert unsent(any_user, "set -eu; A=1 leoronic_add --no-send true | cat") == ["A"]
    assert unsent(any_user, "A=1 COLUMNS=90 leoronic_run --no-send --env A true") == []
    assert unsent(any_user, "A=1; leoronic_run true B=2") == []
    assert unsent(any_user, "A=$(leoronic_run true)") == []


def test_a_secret_that_the_code_mentions_keeps_a_task_at_home(any_user):
    any_user.write(
        {
            "run.sh": "N=${N:-1}; echo $N $PLAIN $HOME\n",
            "main.py": "import config\n",
            "config.py": "import os\nos.environ.get('SEED', 1)\n",
            "other.py": "import os\nos.getenv('OTHER')\n",
            "Makefile": "all:\n\t@echo $(N)\n",
        }
    )
    start = "export {N,SEED,OTHER,CFLAGS}=db://ann:hush@host; "
    start += "PLAIN=2; leoronic_run --dry-run --programs node "
    for command, names in {
        "bash run.sh": ["N"],
        "python3 main.py": ["SEED"],
        "make": ["CFLAGS", "N"],
        "bash -c 'echo $N $PLAIN'": ["N"],
        "python3 -c 'import os; os.getenv(\"SEED\")'": ["SEED"],
        "--env SEED python3 main.py": [],
        "wc main.py": [],
    }.items():
        code, _, err = any_user(start + command)
        assert (code, re.findall(r"--env (\w+)", err)) == (0, names), command


def test_without_dummies_a_line_that_may_miss_a_file_does_not_run(any_user):
    any_user.write({"a.txt": "1\n", **{f"many/{n}": "" for n in range(20001)}})
    line = "--on 127.0.0.1 --programs node 'echo txt.a | rev | xargs cat | wc -l'"
    line = line.replace("127.0.0.1", any_user.cluster.worker.address)
    code, out, err = any_user("leoronic_run " + line)
    assert (code, out) == (1, "") and err.endswith("--no-send --send PATH\n"), err
    assert any_user.ok(f"leoronic_run --no-send --send a.txt {line}") == "1\n"


def test_shell_functions_and_process_substitutions_are_explained(any_user):
    hint = 'f is a function of this shell. To send it, write: "$(declare -f f); f ..."'
    for call, code in ("run f", 127), ("map f -- 1", 1), ("run 'f | cat || :'", 127):
        answer = any_user("f() { :; }; leoronic_" + call)
        assert answer[0] == code and hint in answer[2], answer
    assert "function" not in any_user("leoronic_run f")[2]
    assert "Put the whole line in quotes" in any_user("leoronic_run cat <(echo 1)")[2]


def test_a_file_that_was_not_sent_is_fetched_for_a_second_run(user):
    user.write({"main.py": "print(open('big').read(3))", "util.py": "", "in": "12"})
    user.write({"big": "x" * 2_000_000})
    sent = "leoronic: sends main.py, 2 small files nearby (28 bytes)\n"
    assert user("leoronic_run python3 main.py") == (0, "xxx\n", sent)
    code, out, err = user("leoronic_run --retries 0 python3 main.py")
    assert (code, out) == (1, "") and "it needs big, which was not sent" in err


def test_a_directory_that_is_too_large_never_costs_the_users_file(user):
    user.write({"all.tar": "good", **{f"pics/{n}": "" for n in range(20001)}})
    worker = user.cluster.worker.address
    code, _, err = user(f"leoronic_run --on {worker} tar cf all.tar pics")
    assert "left out pics (over 100 MB or 10,000 entries; add --send pics)" in err
    assert (code, user.read("all.tar")) == (1, "good")


def test_a_dry_run_prints_commands_and_files_and_adds_nothing(user):
    user.write({"a b": "1", "c": "2", "common": "3"})
    before = user.tasks()
    out = user.ok("leoronic_map --dry-run 'cat common {}' -- 'a b' c")
    assert (
        out
        == "# sends common\ncat common 'a b'\n# sends a b\ncat common c\n# sends c\n"
    )
    assert user.tasks() == before


def test_a_map_of_a_file_fails_if_its_tasks_read_an_unsent_input(any_user):
    any_user.write({"list": "a\n"})
    script = "{ leoronic_map %s '%s; echo {}'; } <list"
    for values in "-a list", "--no-header --csv list":
        assert any_user(script % (values, "true"))[:2] == (0, "a\n")
        code, _, err = any_user(script % (values, "cat"))
        assert code == 1 and "To send it, add -i" in err, err


def test_standard_input_is_sent_only_where_it_is_meant(any_user):
    any_user.write({"list": "a\nb\n"})
    loop = "while read x; do leoronic_run %s; echo $x $?; done <list"
    assert any_user(loop % "true") == (0, "a 0\nb 0\n", "")
    _, out, err = any_user(loop % "cat")
    assert out == "a 1\nb 0\n" and "To send it, add -i; to give the task none" in err
    assert any_user("{ read x; leoronic_run -i cat; } <list")[1] == "b\n"
    assert any_user("leoronic_run -n cat <list") == (0, "", "")
    assert any_user.ok("leoronic_map -i 'grep {}' -- b a <list") == "b\na\n"
    long = "head -c 3500000 /dev/urandom >r; md5sum <r; leoronic_run md5sum <r"
    here, there = any_user.ok(long).splitlines()
    assert here == there


def test_variables_are_passed_on_request(user):
    script = "A=$'x\\ny'; leoronic_run --env A --env C=1=2 'echo \"$A|$B|$C\"'"
    assert user.ok(script) == "x\ny||1=2\n"


def test_a_retry_can_use_the_stored_files(user):
    user.write({"s.sh": "echo old; exit 1"})
    script = (
        "leoronic_add bash s.sh; leoronic_wait; echo 'echo new' >s.sh\n"
        "leoronic_retry --same-files last; leoronic_wait; leoronic_get_output last\n"
        "leoronic_retry last; leoronic_wait; leoronic_get_output last\n"
        'rm -r "$PWD"; leoronic_retry last; leoronic_wait; leoronic_get_output last'
    )
    _, out, err = user(script)
    first = out.split()[0]
    expected = [first, first + ".r1", "old", first + ".r2", "new", first + ".r3", "new"]
    assert out.split() == expected
    assert "using the stored input files" in err


# --- values ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    "script, expected",
    [
        ("leoronic_map 'echo {2}{1.}' ::: a.x b ::: 1 2", "1a 2a 1b 2b"),
        ("leoronic_map echo ::: a b :::+ 1 2 ::: x", "a 1 x b 2 x"),
        ("leoronic_map 'echo {1}{2}' :::: <(seq 2) ::: a", "1a 2a"),
        ("leoronic_map printf -- {1}, ::: a b", "a,b,"),
        ("printf 'a\\nb\\0c\\0' | leoronic_map -0 'printf %q, {}'", "$'a\\nb',c,"),
        ("printf 'a\\0b\\0' | leoronic_map echo", "a b"),
        ("printf 'a\\nb\\r\\n' | leoronic_map 'printf %q, {}'", "a,$'b\\r',"),
        (
            "printf 'a\\r\\nb' | iconv -t UTF-16 | leoronic_map --encoding utf-16 echo",
            "a b",
        ),
        ("printf 'x,y\\n1,\"2,3\"\\n' | leoronic_map --csv - echo {y} {1}", "2,3 1"),
        ("leoronic_map --csv <(printf '1\\t2\\n3\\t4\\n') echo {2}", "2 4"),
        ("leoronic_map --csv <(printf 'x\\n1\\n') \"echo {x} | awk '{print}'\"", "1"),
        ("leoronic_map \"echo {} | grep -E 'a{2}'\" -- aa", "aa"),
        ("leoronic_map 'echo \"{}\"' -- '$(id)'", "$(id)"),
    ],
)
def test_values_come_in_many_forms(user, script, expected):
    assert user.ok(script).split() == expected.split()


MISTAKES = {
    "leoronic_map echo :::": "no values after :::",
    "leoronic_map echo ::: a ::: ::: b": "no values after :::",
    "leoronic_map echo -- a -- b": "a second --",
    "leoronic_map echo -- a ::: b": "Use only one",
    "leoronic_map --csv t.csv echo ::: b": "Use only one",
    "leoronic_map 'echo {1} {3}' ::: a ::: b": "uses {3}",
    "leoronic_map echo ::: a b :::+ 1": "same number of values",
    "leoronic_map 'echo {}' a b": "put -- between",
    "leoronic_map 'echo {} ::: a b'": "outside the quotes",
    "leoronic_map 'echo {name}' --csv t.csv": "--csv before the command",
    "leoronic_map 'echo {}' --dry-run -- a": "--dry-run before the command",
    "leoronic_map ::: a": "the command is missing",
    "leoronic_map --csv t.csv echo {colour}": "The columns are: name, color",
    "leoronic_map --csv none.csv echo": "none.csv",
    "leoronic_map --csv <(echo a,b) echo {a}": "no rows",
    "leoronic_map 'echo $(({}))' -- 1 'a[$(id)]'": "value 2, a[$(id)]: it is not a",
    "leoronic_map echo ::: {1..200} ::: {1..200} ::: {1..200}": "1,000,000",
    "yes | head -n 4000000 | leoronic_map echo": "1,000,000",
    "leoronic_run --env UNSET true": "not set",
    "leoronic_run --env 'a b' true": "NAME=VALUE",
    "leoronic_run -i -n true": "only one",
    "leoronic_run --resume true": "--resume",
    "mkfifo p; leoronic_run --send p true": "not a regular file",
}


def test_clear_mistakes_are_refused(user):
    user.write({"t.csv": "name,color\na,red\n"})
    before = user.tasks()
    for script, message in MISTAKES.items():
        code, out, err = user(script)
        assert (code, out) == (2, "") and message in err, (script, err)
    assert user.tasks() == before


# --- interrupting and resuming --------------------------------------------------------

GATED = (
    'leoronic_map VARIABLES \'echo {} >>"$LOG"; '
    'until test {#} = 1 -o -e "$GATE"; do sleep 0.05; done; tee {}.out <{}\' -- a b'
)


def start(user, script):
    home, at_ghost = user.cluster.home, user.cluster.at_ghost
    script = 'source "$0"; ' + script.replace("VARIABLES", user.variables)
    return subprocess.Popen(
        ["bash", "-c", script, str(home.program / "leoronic_utilities")],
        cwd=str(user.directory),
        env={**home.env, **(at_ghost if user.from_ghost else {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    )


def interrupt(user, script, just_before=bool):
    """Start a script, press Ctrl-C after the first result, and return its stderr."""
    process = start(user, script)
    assert process.stdout.readline() == b"A\n"
    until("the first result is delivered", (user.directory / "a.out").exists)
    just_before()
    os.killpg(process.pid, signal.SIGINT)
    return process.communicate()[1].decode()


def open_gate_after_attaching(user):
    gate = shlex.quote(str(user.gate))
    notes = (
        f'tee /dev/stderr | {{ grep -q "attaching"; touch {gate}; cat >/dev/null; }}'
    )
    return user(f"set -o pipefail; {{ {GATED} 2>&1 >&3 | {notes}; }} 3>&1")


def test_after_ctrl_c_the_tasks_continue_and_the_same_line_attaches(any_user):
    any_user.write({"a": "A\n", "b": "B\n"})
    err = interrupt(any_user, GATED)
    assert "continue" in err and "leoronic_del_task" in err
    code, out, err = open_gate_after_attaching(any_user)
    assert (code, out) == (0, "A\nB\n"), err
    assert any_user.logged() == ["a", "b"]
    assert any_user.ok(GATED) == "A\nB\n"  # The job has ended, so this is a new one.
    assert any_user.logged() == ["a", "b"]
    assert any_user.names() == ["a", "a.out", "b", "b.out"]


def has_unread_request(node):
    """Return whether bytes wait in an open connection to a node's control port."""
    port = ":%04X" % int((node.home / "control").read_text().split()[0])
    with open("/proc/net/tcp") as table:
        rows = [row for row in map(str.split, table) if row[1].endswith(port)]
    return any(row[3] == "01" and int(row[4][-8:], 16) for row in rows)


def test_a_line_attaches_if_a_ghost_gets_it_together_with_the_ctrl_c(cluster):
    user, (ghost,) = User(cluster, "together", from_ghost=True), cluster.ghosts
    user.write({"a": "A\n", "b": "B\n"})
    try:
        interrupt(user, GATED, lambda: ghost.process.send_signal(signal.SIGSTOP))
        again = start(user, GATED)
        until("the line is sent", lambda: has_unread_request(ghost))
    finally:
        ghost.process.send_signal(signal.SIGCONT)
    first_notice = again.stderr.readline()
    user.gate.touch()
    assert again.communicate()[0] == b"A\nB\n"
    assert b"attaching" in first_notice and user.logged() == ["a", "b"]


@pytest.mark.parametrize("change, result", [("echo C >a", "C\n"), ("rm a.out", "A\n")])
def test_attaching_reruns_the_tasks_whose_results_are_stale(user, change, result):
    user.write({"a": "A\n", "b": "B\n"})
    interrupt(user, GATED)
    user.ok(change)
    assert open_gate_after_attaching(user)[:2] == (0, result + "B\n")
    assert user.logged() == ["a", "a", "b"]
    assert user.read("a.out") == result


def test_resume_runs_only_failed_changed_and_new_values(any_user):
    script = 'echo "$1" >>"$LOG"; grep ok "$1" >"$1.out" && sed -i s/$/!/ "$1"'
    any_user.write(
        {"f.sh": script, "a": "ok\n", "b": "bad\n", "c": "ok\n", "d": "ok\n"}
    )
    any_user.write({"values": "a\nb\nc\n", "a.out": "stale"})
    line = "leoronic_map --resume VARIABLES 'bash f.sh {}' <values"
    assert any_user(line)[0] == 1
    assert any_user.logged() == ["a", "b", "c"]
    any_user.write({"b": "ok\n", "c": "ok too\n", "values": "a\nb\nc\nd\n"})
    code, _, err = any_user(line)
    assert code == 0 and "skipping 1 value" in err, err
    assert any_user.logged() == ["b", "c", "d"]
    code, _, err = any_user(line)
    assert (code, any_user.logged()) == (0, []), err
    assert [any_user.read(name) for name in "abd"] == ["ok!\n"] * 3
    any_user.write({"f.sh": script + " # edited"})
    code, _, err = any_user(line)
    assert (code, any_user.logged()) == (0, []) and "already replaced a, b" in err


def test_no_wait_prints_a_name_that_means_this_job_alone(user):
    script = (
        "a=$(leoronic_map --no-wait 'test {} = 1' -- 1)\n"
        "b=$(leoronic_map --no-wait 'test {} = 1' -- 1 2)\n"
        "leoronic_wait $a; echo $? $a; leoronic_wait $b; echo $? $b"
    )
    first_code, first, second_code, second = user(script)[1].split()
    assert (first_code, second_code) == ("0", "1")
    assert first.startswith("test-") and first != second
