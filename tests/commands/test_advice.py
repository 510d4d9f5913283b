"""Advice works as typed: a message is provoked, and its command is copied and run.

The messages go to a narrow terminal, and only one row is copied, so a command that is
wrapped fails. system/resuming/test_next_morning.py does the same for reports on jobs.
"""

import os
import pty
import re
import subprocess
from contextlib import suppress
from itertools import count
from select import select
from shlex import quote
from signal import SIGKILL
from typing import NamedTuple

import pytest

from commands.port.other_tools import Topic, find_counterpart
from tests.support.clusters.ghost_member import Ghost
from tests.support.clusters.nodes import Cluster
from tests.support.helpers import PATIENCE_S, until

pytestmark = pytest.mark.medium

# Advice ends with its row, its sentence, its clause or its bracket.
END = r"(?=(?<!\.)[.,;)]?$| \.\.\.$|\. [A-Z]|, (?:or|then) )"
COMMAND = r"""((?:'[^'\n]*'|"[^"\n]*"|.)+?)""" + END
# What a reader puts in place of capitals.
FILLED = {"COMMAND": "echo", "FILE": "list", "VALUE...": "a b", "TAG": "fast"}
PRELUDE = r"""
    ODD=$'-it\'s *\n\xff\xc3\xa9\xe2\x80\xaf.x'
    task() { leoronic add_task 1 1 1 true "${3-}" "" "$2" "$1" >/dev/null; }
    quietly() { "$@" >/dev/null 2>&1; }
    await() { until eval "$1"; do sleep 0.05; done; }
    states() { leoronic get_queue --csv | tail -n +2 | cut -d, -f2 | xargs; }
    GATE="until test -e '$PWD/open'; do sleep 0.05; done"
"""
SETTINGS = {"LC_ALL": "C.UTF-8", "LEORONIC_VIEW": "off", "LEORONIC_COPY_LIMIT": "1M"}
_numbers = count()


class Case(NamedTuple):
    """A line that provokes advice, and a line that follows it."""

    provoke: str
    lead: str  # the words before the advice
    follow: str  # with ADVICE for the copied text
    printed: str  # a pattern for the stdout of that line
    in_ci: bool = False


def ci(*fields):
    return Case(*fields, in_ci=True)


ON_ONE_NODE = {
    # --- a name that means something else
    "job like a task": ci(
        "task j true; leoronic map --name j 'test -e ok # {}' -- a b",
        "try them again:",
        "touch ok; quietly ADVICE; leoronic wait; states",
        "done failed failed done done",
    ),
    "job like a state": ci(
        "leoronic map --name failed false -- a b; touch ok; leoronic retry failed",
        "To wait:",
        "ADVICE; echo $?; states",
        "1\nfailed failed failed failed",
    ),
    "job like the start of an id": Case(
        "task job-1 false; leoronic map --name job 'test -e ok # {}' -- a b",
        "try them again:",
        "touch ok; quietly ADVICE; leoronic wait job && states",
        "failed failed failed done done",
    ),
    "job that is replaced": ci(
        """cat >line <<<"leoronic map --name j \\"$GATE; cat $PWD/../day # {}\\" -- a"
        """.replace("$PWD/../day", "'$PWD/day'")
        + """bash -c '. "$0"; . ./line' "$0" & await '[[ $(states) == running ]]'
        kill $!; echo monday >day; touch open; await '[[ $(states) == done ]]'
        echo tuesday >day; . ./line""",
        "earlier output, see:",
        "ADVICE",
        "monday",
    ),
    "map of two jobs": Case(
        """m() { leoronic map "$GATE; test -e ok # {}" -- "$@"; }
        for v in a b; do m $v & await 'leoronic get_queue --csv | grep -q ,$v,'
        kill $!; wait; done; (sleep 1; touch open) & m a b""",
        "try them again:",
        "touch ok; quietly ADVICE; leoronic wait; states",
        "failed failed done done",
    ),
    "outdated tasks": Case(
        "echo 1 >f; m() { leoronic map --resume --no-wait --if 'worker:tag never' "
        "cat f -- {1..4}; }; m; echo 2 >f; m",
        "To stop that:",
        "ADVICE; states",
        "(deleted ){4}waiting waiting waiting waiting",
    ),
    "outdated tasks in the same job": Case(
        "echo 1 >f; m() { leoronic map --resume --no-wait --name j "
        "--if 'worker:tag never' cat f -- {1..4}; }; m; echo 2 >f; m",
        "both maps, before you repeat this one:",
        "ADVICE; states",
        "(deleted ){7}deleted",
    ),
    "interrupted map": Case(
        """set -m; leoronic map "$GATE # {}" -- a & await '[[ $(states) == running ]]'
        sleep 0.3; kill -INT %1; wait""",
        "stop them with:",
        "ADVICE; states",
        "deleted",
    ),
    # --- awkward words
    "compressed file": ci(
        'seq 3 | gzip >"./$ODD"; leoronic map --pipepart "./$ODD" cat',
        "Unpack it first:",
        'ADVICE; leoronic map --pipepart "./$ODD.unpacked" cat',
        "1\n2\n3",
    ),
    "file in UTF-16": Case(
        'seq 3 | iconv -t UTF-16 >"./$ODD"; leoronic map --pipepart "./$ODD" cat',
        "Convert it first:",
        'ADVICE; leoronic map --pipepart "./$ODD.utf8" cat',
        "1\n2\n3",
    ),
    "files that are left out": ci(
        'mkdir .ssh; echo a >".ssh/$ODD"; echo b >".ssh/b c"\n'
        "leoronic run --dry-run 'cat .ssh/*' >/dev/null",
        "; add",
        "leoronic run --dry-run ADVICE 'cat .ssh/*' | grep -c '^# sends .ssh.'",
        "2",
    ),
    "file of several tasks": Case(
        "leoronic map --no-send 'sleep 0.3; echo {} >\"all of *\"' -- a b",
        "the quotes:",
        'rm all*; ADVICE; cat "all of *"',
        "a\nb",
    ),
    "redirection outside the quotes": ci(
        'leoronic map echo {} >"{} it\'s.out" -- a',
        "each task, type:",
        "rm *.out; ADVICE -- a; ls",
        "a.out",
    ),
    "Slurm script": ci(
        "printf '#SBATCH -a 2-3\\necho $SLURM_ARRAY_TASK_ID' >'my job.sh'\n"
        "leoronic run bash 'my job.sh'",
        "ignored; type:",
        "ADVICE",
        "2\n3",
    ),
    "tags": ci(
        "leoronic add_tag 'a&b,*'",
        "may mean:",
        "leoronic del_tag 'a&b,*'; ADVICE; leoronic del_tag 'a&b' '*' && echo both",
        "both",
    ),
    "script": ci(
        "echo 'echo ran' >s.sh; leoronic run s.sh",
        "write:",
        "leoronic run ADVICE",
        "ran",
    ),
    "program": Case(
        "cp /bin/echo own; leoronic run own ran",
        "write:",
        "leoronic run ADVICE ran",
        "ran",
    ),
    "function": Case(
        "f() { echo f$1; }; declare -f f >f.sh; leoronic map f -- a",
        "write:",
        ". f.sh; leoronic map ADVICE -- a",
        "fa",
    ),
    "too few fields": Case(
        'leoronic add_task echo "it\'s *"',
        "Type:",
        "leoronic logs --follow $(ADVICE)",
        r"it's \*",
    ),
    # --- options
    "variable": Case(
        "X=1 Y=2; leoronic run 'echo $X$Y'",
        "Add:",
        "X=1 Y=2; leoronic run ADVICE 'echo $X$Y'",
        "12",
    ),
    "removal": Case(
        "touch a; leoronic run --no-send --send a rm a",
        "unless you add",
        "leoronic run --no-send --send a ADVICE rm a && ls",
        "",
    ),
    "large input": Case(
        "truncate -s 2M big; leoronic add wc -c big",
        "in place, add:",
        "leoronic run ADVICE wc -c big",
        "2097152 big",
    ),
    "FASTQ": Case(
        "printf '@a\\nC\\n+\\n@\\n%.0s' 1 2 >q\n"
        "leoronic map --pipepart q --record-start @ cat",
        "write:",
        "leoronic map --pipepart q --block 1 ADVICE 'wc -l'",
        "4\n4",
    ),
    # --- pipelines
    "old line ends": ci(
        "printf 'a\\rb\\r' | leoronic map echo",
        "values, pipe it through:",
        "printf 'a\\rb\\r' | ADVICE | leoronic map echo",
        "a\nb",
    ),
    "mixed line ends": Case(
        "printf 'a\\r\\nb\\r\\nc\\n' | leoronic map echo",
        "returns, pipe it through:",
        "printf 'a\\r\\nb\\r\\nc\\n' | ADVICE | leoronic map echo",
        "a\nb\nc",
    ),
    "returns in names": Case(
        "printf 'a\\r\\nb\\r\\nc\\n' | leoronic map echo",
        "and pipe it through:",
        "printf 'a\\r\\nb\\r\\nc\\n' | ADVICE | leoronic map -0 echo",
        "a\r\nb\r\nc",
    ),
    "values in one line": Case(
        "echo a b c | leoronic map -n 2 echo",
        "through:",
        "echo a b c | ADVICE | leoronic map -n 2 echo",
        "a b\nc",
    ),
    # --- other forms of a line
    "no command": Case("leoronic map ::: a", "type:", "echo echo a | ADVICE", "a"),
    "piece and values": Case(
        "seq 2 >list; leoronic map --pipepart list cat -- a",
        "Write:",
        "ADVICE; states",
        "\ndone",
    ),
    "piece after a job": Case(
        "seq 2 >list; task t 'sleep 1'; leoronic map --after t --pipepart list cat",
        "job, with:",
        "ADVICE; states",
        "done",
    ),
    "on all": Case("leoronic run --on all true", "type:", "ADVICE", ".*: "),
    "on several": Case(
        "leoronic run --on a,b true",
        "on each:",
        "ADVICE; leoronic run --on fast echo ran; leoronic del_tag fast",
        "ran",
    ),
    "login": Case(
        "leoronic run --on 127.0.0.11 bash",
        "log in with:",
        'ssh() { echo "$@"; }; ADVICE',
        "127.0.0.11",
    ),
    "login by a tag": Case(
        "leoronic run --on gpu bash",
        "log in with:",
        'ssh() { echo "$@"; }; ADVICE',
        "MACHINE",
    ),
    # --- the queue
    "cancelling all": ci(
        "task t true 'worker:tag never'; leoronic cancel all </dev/null",
        "type:",
        "ADVICE; states",
        "deleted",
    ),
    "cancelling a finished task": Case(
        "task t true; leoronic wait; leoronic cancel t", "type:", "ADVICE && states", ""
    ),
    "cancelling a finished job": Case(
        "leoronic map --name j true -- a b; leoronic cancel j",
        "type:",
        "ADVICE && states",
        "",
    ),
    "cancelling one task of a job": Case(
        "leoronic map --no-wait --if 'worker:tag never' true -- a b c\n"
        "leoronic cancel last",
        "whole job:",
        "ADVICE; states",
        "deleted deleted deleted",
    ),
    "cleaning a waiting task": Case(
        "task t true 'worker:tag never'; leoronic clean t",
        "type:",
        "ADVICE; leoronic clean t && states",
        "",
    ),
    "cleaning an awaited failure": Case(
        "leoronic run --name j test -e ok; leoronic add --after j true; leoronic clean",
        "again with:",
        "touch ok; quietly ADVICE; leoronic wait; states",
        "failed done done",
    ),
    "an awaited failure": Case(
        "leoronic run --name j test -e ok; id=$(leoronic add --after j true)\n"
        "await 'leoronic why $id | grep -q retry'; leoronic why $id | cat",
        "again with:",
        "touch ok; quietly ADVICE; leoronic wait; states",
        "failed done done",
    ),
    "a task that cannot start": Case(
        "leoronic run --name j false; leoronic wait $(leoronic add --after j true)",
        "See:",
        "ADVICE",
        "(?s).*not yet.*",
    ),
    "the doctor on that": Case(
        "quietly leoronic add -c 999 true; leoronic doctor",
        "can't start[^$]*?\n   ",
        "ADVICE",
        "(?s).*not yet.*",
    ),
    "the same task again": Case(
        "task t true; leoronic wait; task t true",
        "repeat it:",
        "leoronic wait $(ADVICE); states",
        "done done",
    ),
    "retrying one task of a job": Case(
        "leoronic map --name j false -- a b; leoronic retry last",
        "others:",
        "quietly ADVICE; leoronic wait; states",
        "(failed ){3,4}failed",
    ),
    "each task of a job": Case(
        "leoronic map --no-wait --name j --if 'worker:tag never' true -- a b\n"
        "leoronic why j",
        "each task:",
        "ADVICE | grep -c waiting",
        "2",
    ),
    "many finished tasks": Case(
        "leoronic map true -- {1..22}; leoronic get_queue",
        "more:",
        "ADVICE | grep -c done",
        "22",
    ),
    "unknown task": Case("leoronic get nothing", "See:", "ADVICE", "ID .*"),
    "many causes": Case(
        "leoronic map 'exit {}' -- {1..12}", "See:", "ADVICE | grep -c exit", "12"
    ),
    "many problems": Case(
        "task t true; leoronic cancel x{1..30}", "more. See:", "ADVICE", "(?s).*\nt .*"
    ),
    "retried failures": Case(
        "task t false; leoronic wait; leoronic retry t; leoronic get_queue failed",
        "retried:",
        "ADVICE | grep -c false",
        "2",
    ),
    "failures of an unfinished job": Case(
        "for n in {1..9}; do leoronic add --name j exit $n; done\n"
        "leoronic add --name j --on old9 true; await '[[ $(states) != *running* ]]'\n"
        "sleep 1; leoronic why j",
        "more failed:",
        "ADVICE | grep -c failed",
        "9",
    ),
    # --- outputs and results
    "merged errors": Case(
        "leoronic map --name j 'echo {} >&2' -- a b >log 2>&1\n"
        "leoronic logs --stderr j | cat",
        "See:",
        "ADVICE",
        "a\nb",
    ),
    "a new task's output": Case(
        "leoronic add_task 1 1 1 true '' '' 'echo ran'", "type:", "ADVICE", "ran"
    ),
    "output before the start": Case(
        "task t true 'worker:tag never'; leoronic logs t",
        "See:",
        "ADVICE",
        "(?s).*never.*",
    ),
    "only errors": Case(
        "leoronic map --name j 'echo {} >&2' -- a b; leoronic logs j",
        "See:",
        "ADVICE",
        "a\nb",
    ),
    "errors before a retry": Case(
        "leoronic run 'test -e ok || ! echo wrong >&2'; touch ok\n"
        "leoronic wait $(leoronic retry last); leoronic logs --stderr last",
        "first try:",
        "ADVICE",
        "wrong",
    ),
    "skipped output": Case(
        "leoronic map echo -- a b; leoronic map --resume echo -- a b",
        "see:",
        "ADVICE",
        "a\nb",
    ),
    "nothing to complete": Case(
        "leoronic map --name j echo -- a b; leoronic logs --complete j",
        "print the output:",
        "ADVICE",
        "a\nb",
    ),
    **{
        name: Case(
            'mkdir d; cd d; leoronic add --name j --no-send "$GATE; echo new >f"\n'
            f"cd ..; rmdir d; touch open; {line}",
            lead,
            follow,
            printed,
            in_ci=name == "results without a directory",
        )
        for name, line, lead, follow, printed in [
            (
                "results without a directory",
                "leoronic wait",
                "Fetch them with:",
                "ADVICE; cat f",
                "new",
            ),
            (
                "cleaning those results",
                "quietly leoronic wait; leoronic clean",
                "Fetch them with:",
                "ADVICE; leoronic clean && cat f",
                "new",
            ),
            (
                "the list of jobs on those results",
                "quietly leoronic wait; leoronic jobs | cat",
                "See:",
                "ADVICE 2>&1",
                "(?s).*moved or removed.*",
            ),
            (
                "discarding those results",
                "quietly leoronic wait; leoronic clean",
                "discard them with:",
                "ADVICE && states",
                "",
            ),
        ]
    },
    # --- machines
    "pause": Case(
        "leoronic pause 127.0.0.11", "until", "ADVICE; leoronic run echo ran", "ran"
    ),
    "paused node": Case(
        "leoronic pause; COLUMNS=100 leoronic nodes",
        "end that:",
        "ADVICE; leoronic run echo ran",
        "ran",
    ),
    "draining": Case(
        "task t \"$GATE\"; await '[[ $(states) == running ]]'\n"
        "leoronic drain --timeout 0.1 127.0.0.11",
        "type:",
        "ADVICE; leoronic run echo ran",
        "ran",
    ),
    **{
        line: Case(f"touch f; leoronic {line}", "See:", "ADVICE", "(?s).*127.0.0.11.*")
        for line in ["drain old9", "pause old9", "add --on old9 :", "send_file f old9"]
    },
    "forgetting an unknown node": Case(
        "leoronic leave --forget old9", "See:", "ADVICE", "(?s)1 node, .*"
    ),
    "option of another verb": Case(
        "leoronic run --tag echo", "belongs to:", "ADVICE --tag echo -- a", "a\ta"
    ),
    "nothing similar": Case("leoronic harvest", "see:", "ADVICE", "(?s).*retry.*"),
    "unknown tag": Case(
        "leoronic add_tag a; leoronic del_tag b",
        "See:",
        "ADVICE; leoronic del_tag a",
        "a",
    ),
    "unknown verb": Case("leoronic hsitory", "mean:", "ADVICE; echo $?", "(?s).*0"),
    "unknown option": Case(
        "leoronic add --x true", "See:", "ADVICE", "(?s).*--alone.*"
    ),
    "option before the fields": Case(
        "leoronic add_task --x 1", "See:", "ADVICE", "(?s).*worker:tag.*"
    ),
    "second start": Case("leoronic", "its work:", "ADVICE; echo $?", "(?s).*0"),
}
# Each of these gets a cluster of its own.
ON_TWO_NODES = {
    "private file": Case(
        'mkdir .ssh; echo k >".ssh/$ODD"; leoronic run cat ".ssh/$ODD"',
        "others, add:",
        'leoronic run --on 127.0.0.12 ADVICE cat ".ssh/$ODD"',
        "k",
    ),
    "secret variable": Case(
        "MY_TOKEN=k leoronic run --on 127.0.0.12 'echo $MY_TOKEN'",
        "that, add:",
        "MY_TOKEN=k leoronic run --on 127.0.0.12 ADVICE 'echo $MY_TOKEN'",
        "k",
    ),
    "lost node": Case(
        "leoronic stop 127.0.0.12; await '! quietly leoronic doctor'; leoronic doctor",
        "for good:",
        "quietly ADVICE; leoronic doctor",
        "(?s)1 node, all is well.*",
    ),
    "stopping": Case("leoronic", "stop it:", "ADVICE; leoronic jobs; echo $?", "3"),
    "starting": Case(
        "leoronic stop; leoronic jobs",
        "it with:",
        "quietly ADVICE; leoronic run echo ran; leoronic stop",
        "ran",
    ),
}

# A row of other-tools.md ! a line, in which @1 is the row's first text ! its output
OTHER_TOOLS = r"""
-L               ! m @1 echo -- a b c; m @2 list @3 --block 1 'wc -l' ! a b/c/2/2
-N 0             ! m @1 -- a b; echo end ! //end
-X               ! m @1 echo -- a b ! a b
--delimiter      ! printf a,b | @1 | m echo ! a/b
--link           ! m echo ::: a b @1 1 2 ! a 1/b 2
--colsep ,       ! echo a,b >list; m @1 @3 echo {2} ! b
--trim           ! m @1 -- '  a ' ! a
--skip-first-line ! @1 <list | m echo ! 2/3/4
--pipe           ! m @1; states ! /done
--block-size     ! m --pipepart list @1 'wc -l' ! 4
--recstart       ! m --pipepart list --block 1 @1 'wc -l' ! 2/2
--cat            ! m @1 list 'grep -c . @2' ! 4
--halt now,success=1 ! m -j 1 @1 -- a b; states ! a/failed deleted
--joblog         ! m --name JOB true -- a; @2 | cut -d, -f2 ! state/done
--resume-failed  ! m ls -- a b; touch a b; m @1 ls -- a b ! a/b
--files          ! m @1 -- a; cat 1.out ! a
--shuf           ! @1 <list | m echo | sort ! 1/2/3/4
--delay          ! m @1 -- a ! a
--nice           ! m @1 -- a ! a
--onall          ! @1 | wc -l; @2 | wc -l ! 1/1
--plus           ! m @1 -- a.tar.gz ! a
--array          ! @1 ! 1/2/3/4/5/6/7/8/9
--mem            ! leoronic run @1 echo a ! a
--tmp            ! leoronic run @1 echo a ! a
--cpus           ! leoronic run @1 echo a ! a
--exclusive      ! leoronic run @1 echo a ! a
--time 1:00      ! leoronic run @1 echo a ! a
--job-name       ! leoronic run @1 echo a; leoronic logs j ! a/a
--nodelist       ! leoronic run @1 echo a ! a
--dependency     ! task t true; leoronic run @1 echo a ! a
--begin          ! quietly leoronic add @1 true; states ! waiting
--gres           ! quietly leoronic add @1 true; states ! waiting
--export         ! leoronic run @1 'echo $j' ! V
--mail-type      ! leoronic run @1 true 2>&1 | wc -l ! 1
--wrap           ! leoronic wait $(@1); states ! done
"""
EXAMPLES = dict(FILLED, C=",", N="2", T="0.1", TEXT="3", SIZE="1M", NAME="j", ID="t")
EXAMPLES["NODE"] = "127.0.0.11"


def cases(table):
    marks = {True: (), False: pytest.mark.extra}
    return [pytest.param(x, id=name, marks=marks[x.in_ci]) for name, x in table.items()]


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1, env=SETTINGS) as started:
        yield started


class Reader:
    """A user in a directory of their own."""

    def __init__(self, node):
        self.node = node
        self.folder = node.top / f"folder{next(_numbers)}"
        self.folder.mkdir()

    def screen(self, line):
        """Return what a line shows on a narrow terminal."""
        ours, theirs = pty.openpty()
        utilities = str(self.node.program / "leoronic_utilities")
        shell = subprocess.Popen(
            ["bash", "--norc", "-c", f'. "$0"; {PRELUDE.strip()}\n{line}', utilities],
            cwd=str(self.folder),
            env={**self.node.env, "COLUMNS": "50", "LINES": "50"},
            **dict.fromkeys(("stdin", "stdout", "stderr"), theirs),
            start_new_session=True,
        )
        os.close(theirs)
        shown = b""
        with open(ours, "rb", 0) as terminal, suppress(OSError):  # at its end
            while select([terminal], [], [], PATIENCE_S)[0]:
                shown += terminal.read(65536)
            os.killpg(shell.pid, SIGKILL)
        assert shell.wait() != -SIGKILL, shown
        text = re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", shown.decode(errors="replace"))
        return re.sub(r"[^\n]*\r(?!\n)", "", text).replace("\r\n", "\n")

    def follow(self, case):
        screen = self.screen(case.provoke)
        lead = case.lead.replace(" ", r"\s+")
        found = re.findall(rf"(?m){lead}\s+{COMMAND}", screen)
        assert found, screen
        assert "leoronic_" not in found[-1], "it is not spelled as the reader types"
        advice = found[-1].replace(' ..."', ' {}"')
        for word, filled in FILLED.items():
            advice = advice.replace(word, filled)
        line = PRELUDE + case.follow.replace("ADVICE", advice)
        _, out, err = self.node.sh(line, cwd=self.folder, timeout=PATIENCE_S)
        printed = out.decode(errors="replace").rstrip("\n")
        assert re.fullmatch(case.printed, printed), (screen, advice, printed, err)


@pytest.fixture
def reader(cluster):
    yield Reader(cluster.nodes[0])
    cluster.reset()


@pytest.mark.parametrize("case", cases(ON_ONE_NODE))
def test_advice_works_as_typed(reader, case):
    reader.follow(case)


@pytest.mark.parametrize("case", cases(ON_TWO_NODES))
def test_advice_about_machines_works_as_typed(case):
    with Cluster(2, env={**SETTINGS, "LEORONIC_VIEW": "on"}) as cluster:
        Reader(cluster.nodes[0]).follow(case)


@pytest.mark.extra
@pytest.mark.parametrize("row", OTHER_TOOLS.strip().splitlines())
def test_the_counterparts_of_other_tools_work_as_typed(reader, row):
    theirs, line, printed = (cell.strip() for cell in row.split(" ! "))
    name, _, value = theirs.partition(" ")
    advice = find_counterpart(name, value, *Topic).advice
    for number, text in enumerate(re.findall("`(.*?)`", advice), 1):
        text = re.sub(r"\b[A-Z]+\b", lambda x: EXAMPLES.get(x[0], x[0]), text)
        line = line.replace(f"@{number}", text)
    files = "seq 4 >list; echo 'echo $SLURM_ARRAY_TASK_ID' >job.sh"
    line = f'{PRELUDE}{files}; m() {{ leoronic map "$@"; }}; {line}'
    code, out, err = reader.node.sh(line, cwd=reader.folder)
    assert (code, "/".join(out.decode().splitlines())) == (0, printed), (line, err)


@pytest.mark.extra
def test_a_refused_option_is_not_advised(reader):
    screen = reader.screen("touch a; leoronic run --no-remove rm a")
    assert "removed a" in screen and "--mirror" not in screen


@pytest.mark.parametrize("option", ["--race", "--programs any"])
def test_direct_is_advised_without_the_options_that_exclude_it(reader, option):
    line = "touch a b; leoronic map %s 'ls -u {}' -- a b"
    said = " ".join(reader.screen(line % option).split())
    assert f"leave out {option.split()[0]}, and add: --direct" in said


@pytest.mark.extra
def test_clean_does_not_advise_cancelling_a_deleted_task(reader):
    screen = reader.screen(
        """task t "trap '' TERM; touch '$PWD/up'; $GATE"; await 'test -e up'
        leoronic cancel t; leoronic clean t; touch open"""
    )
    assert "stopping" in screen and "cancel" not in screen


@pytest.mark.extra
def test_nodes_with_one_name_and_address_are_told_apart(cluster, reader):
    ghost = cluster.node(reader.node.address, kind=Ghost)
    ghost.env["LEORONIC_PEERS"] = reader.node.address
    ghost.start()
    until("both are listed", lambda: reader.node.call("leoronic_nodes").count("@") > 1)
    said = " ".join(reader.screen(f"leoronic undrain {ghost.address}").split())
    for name in said.partition("Type ")[2].split(" or "):
        assert reader.node.sh(f"leoronic undrain {quote(name)}")[0] == 0, said
    ghost.stop()
