"""Tests of which files are sent with a command line, also for random lines."""

import errno
import os
import random
from contextlib import suppress

import pytest

from commands.bash import syntax
from commands.bash.mentions import find_mentions
from commands.bash.placeholders import Fields, PlaceholderError, Template
from commands.inputs import selection
from commands.inputs.selection import Selector
from leoronic.shared import small_files
from leoronic.shared.file_choice import FileChoice, Reason
from leoronic.shared.tree import Tree
from tests.support.helpers import cpu_s

FILES = "a.txt b.txt c.csv p1.dat p2.dat .hidden d/x.txt d/e/y.txt d/.h".split()
IN_D = "d/.h d/e/y.txt d/x.txt"
ALL = " ".join(FILES)


def make(top, *paths, text="x"):
    for path in paths:
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_text(text)


def choose(top, command, skipped=()):
    selector, choice = Selector(Tree(str(top), lambda path: False)), FileChoice()
    mentions = find_mentions(syntax.parse(command), {})
    for mention in mentions.paths:
        selector.add(choice, mention)
    if mentions.reads_lists:
        selector.add_listed(choice, list(choice.named))
    if mentions.runs_code or choice.runs_code:
        selector.add_small_files(choice, skipped)
    return choice


def sent(top, command, skipped=()):
    paths = choose(top, command, skipped).paths
    return sorted(p for p in paths if (top / p).is_symlink() or (top / p).is_file())


def omitted(top, command):
    return {path: reason for path, reason, _ in choose(top, command).omitted}


@pytest.mark.parametrize(
    "command, expected",
    [
        ("cat a.txt|wc", "a.txt"),
        ("cat<a.txt>b.txt", "a.txt b.txt"),
        ("cat \"a\".t'xt' b\\.txt", "a.txt b.txt"),
        ("cat *.txt", "a.txt b.txt"),
        ("cat [!a].t?t", "b.txt"),
        ("cat p[[:digit:]].dat", "p1.dat p2.dat"),
        ("cat {a,b}.txt p{2..9}.dat", "a.txt b.txt p2.dat"),
        ("cat */*/*.txt", "d/e/y.txt"),
        ("cat .h*", ".hidden"),
        ("expr 2 '*' 3; echo \\* \"*\"", ""),
        ("echo $((3 * 4)); (( x = 2 * 3 ))", ""),
        ("case x in *) cat a.txt;; b.txt|*.csv) :;; esac", "a.txt"),
        ("[[ $x == * ]] && [[ -f a.txt ]]", "a.txt"),
        ("echo $(cat a.txt) `cat b.txt`", "a.txt b.txt"),
        ("diff <(sort a.txt) <(sort b.txt)", "a.txt b.txt"),
        ("bash -c 'cat *.csv' && sh -c \"sh -c 'cat a.txt'\"", "a.txt c.csv"),
        ("dd if=a.txt --opt=b.txt -fc.csv", "a.txt b.txt c.csv"),
        ("x -Id/e", "d/e/y.txt"),
        ("for i in 1; do cat p$i.dat; done", "p1.dat"),
        ("for i in $(seq 2); do cat p$i.dat; done", "p1.dat p2.dat"),
        ("f=a; cat ${f}.txt $PWD/b.txt", "a.txt b.txt"),
        ('cat $unknown "$1" $a/$b', ""),
        ("awk 'BEGIN { getline x < \"a.txt\" }'", "a.txt"),
        ("cat <<E\n* $(cat a.txt)\nE\ncat b.txt # c.csv", "a.txt b.txt"),
        ("tar cf t.tar d", IN_D),
        ("cd d/e && cat ../x.txt", "d/e/y.txt d/x.txt"),
        ("(cd d/e; ls); cat a.txt", "a.txt d/e/y.txt"),
        ("cat d/../a.txt", "a.txt"),
        ("mkdir -p d; echo d", ""),
        ("ls", ALL),
        ("grep -r x", ALL),
        ("find . -name '*.c'", ALL),
        ("cut -d . -f1 a.txt | tr . , | jq .; cp d/x.txt .", "a.txt d/x.txt"),
        ("ffmpeg -i p%d.dat", "p1.dat p2.dat"),
        ("python3 -c 'print(open(\"a.txt\").read())'", "a.txt"),
        ("python3 --version; bash -c date", ""),
        ("python3 -c 'import sys; open(sys.argv[1]).read()' a.txt", "a.txt"),
        ("cat ${f:-a}.txt ${g:?c.csv}", "a.txt b.txt"),
        ("f=b; cat ${f:-p1.dat}", "p1.dat"),
        ("x='*'; printf '%s %d\\n' a 1 | xargs -I{} echo {}", ""),
        ("!(cat a.txt)", "a.txt"),
        ("python3 -c 'import json; json.load(open(\"a.txt\"))'", "a.txt"),
        ("awk '{ print >> \"a.txt\" }'; perl -pe 's/<b>//' b.txt", "a.txt b.txt"),
        ("grep -r -A 1 -e x d/e; grep -rie x a.txt; ls -B d/e", "a.txt d/e/y.txt"),
        ("cd d/e; cat *", "d/e/y.txt"),
    ],
)
def test_a_task_gets_the_files_that_its_command_names(tmp_path, command, expected):
    make(tmp_path, *FILES)
    assert sent(tmp_path, command) == sorted(expected.split())


def test_only_the_parents_of_a_new_file_are_sent(tmp_path):
    make(tmp_path, *FILES)
    assert list(choose(tmp_path, "date >d/e/new; date >none/new").paths) == ["d/e"]


def test_an_absolute_path_counts_if_it_is_inside(tmp_path):
    top = tmp_path / "top"
    make(tmp_path, "top/a", "other")
    command = f"cat {top}/a {tmp_path}/other ../other /etc/passwd /no/such >/tmp/x"
    assert sent(top, command) == ["a"]
    outside = {f"{tmp_path}/other": Reason.OUTSIDE, "../other": Reason.OUTSIDE}
    assert omitted(top, command) == outside
    assert omitted(top, "date >../new") == {"../new": Reason.WRITTEN_OUTSIDE}


@pytest.mark.parametrize(
    "command",
    ["xargs cat <list", "cat $(cat list)", "md5sum -c list", "tar cf t -T list"]
    + ["while read f; do wc $f; done <list", "ffmpeg -f concat -i list o.mp4"],
)
def test_files_named_in_a_list_are_sent_if_the_command_reads_it_as_one(
    tmp_path, command
):
    make(tmp_path, "a b", "c", "d", "e")
    make(tmp_path, "list", text="a b\n0123abcd  c\nfile 'd'\n")
    assert sent(tmp_path, command) == ["a b", "c", "d", "list"]
    assert sent(tmp_path, "sort list") == ["list"]


def test_a_binary_file_is_not_searched_for_names(tmp_path):
    make(tmp_path, "c")
    make(tmp_path, "list", text="c\0")
    make(tmp_path, "photo", text="\x01\nc\n")
    assert sent(tmp_path, "xargs -0 cat <list") == ["c", "list"]
    assert sent(tmp_path, "cp photo $(date +%F)") == ["photo"]


CODE = ["python3 main.py", "./main.py", "make", "env X=1 timeout 5 python3.11 -m main"]
CODE += ["bash <main.py", ". main.py", "python3 -c 'import os, main'", "odd main.py"]


@pytest.mark.parametrize("command", CODE)
def test_code_gets_the_small_files_of_the_tree(tmp_path, command):
    make(tmp_path, "main.py", "lib/a.py", ".env", ".git/x", "key", "skip.log", "value")
    make(tmp_path, "venv/pyvenv.cfg", "__pycache__/a.pyc", "node_modules/m/i.js")
    make(tmp_path, "big", text="x" * (small_files.SMALL_FILE_BYTES_MAX + 1))
    make(tmp_path, ".leoronicignore", text="# logs\r\n*.log\r\n")
    (tmp_path / "key").chmod(0o600)
    assert sent(tmp_path, command, {"value"}) == ["lib/a.py", "main.py"]
    assert omitted(tmp_path, command) == {
        "big": Reason.LARGE_FILE,
        "key": Reason.PRIVATE,
    }
    assert sent(tmp_path, "wc -l main.py") == ["main.py"]


def test_small_files_are_taken_nearest_the_top_first(tmp_path, monkeypatch):
    monkeypatch.setattr(small_files, "SMALL_FILES_MAX", 3)
    make(tmp_path, "a/b/deep", "a/one", "y", "z")
    assert sent(tmp_path, "make") == ["a/one", "y", "z"]
    assert omitted(tmp_path, "make") == {"a/b/deep": Reason.MANY_FILES}


def test_the_home_directory_is_never_sent_as_a_whole(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    make(tmp_path, "main.py", "diary")
    for command in ("python3 main.py", "ls; cat main.py"):
        assert sent(tmp_path, command) == ["main.py"]
        assert omitted(tmp_path, command) == {".": Reason.HOME}


def test_a_directory_past_a_limit_arrives_empty(tmp_path, monkeypatch):
    monkeypatch.setattr(selection, "DIRECTORY_ENTRIES_MAX", 3)
    make(tmp_path, "few/1", "few/2", "few/3", "many/1", "many/2", "many/d/3", "big/1")
    os.truncate(str(tmp_path / "big/1"), selection.DIRECTORY_BYTES_MAX + 1)
    choice = choose(tmp_path, "du few many big")
    assert sorted(choice.paths) == ["big", "few", "few/1", "few/2", "few/3", "many"]
    assert [omission.path for omission in choice.omitted] == ["many", "big"]


def test_links_bring_their_targets(tmp_path):
    top = tmp_path / "top"
    make(tmp_path, "top/real/a", "top/d/b", "far/c")
    links = {"in": "real", "d/l": "../real/a", "out": "../far", "d/up": str(top)}
    for link, target in {**links, "loop": "loop", "d/broken": "none"}.items():
        (top / link).symlink_to(target)
    assert sent(top, "cat in/a") == ["in", "real/a"]
    assert sent(top, "tar c d") == ["d/b", "d/broken", "d/l", "real/a"]
    assert omitted(top, "tar c d") == {"d/up": Reason.OUTSIDE}
    assert sent(top, "cat out/c loop") == ["loop", "out", "out/c"]


def test_a_named_pipe_is_reported_and_not_read(tmp_path):
    os.mkfifo(str(tmp_path / "pipe"))
    assert omitted(tmp_path, "xargs cat <pipe") == {"pipe": Reason.SPECIAL}


PIECES = [*"'\"\\`$(){}[]<>|&;#*?~=,!/.-@% \n\t", "$(", "${", "$((", "))", "<<", "<<<"]
PIECES += ["{}", "{.}", "..", "../", "{1..9}", "[[", "]]", ";;", "\u00e9", "\udc80"]
PIECES += [f" {word} " for word in "case in esac for do done cd eval xargs E".split()]
PIECES += [" bash -c ", " python3 -c ", "a.txt", "d", "out", "x=", "$x", "/etc"]
FUZZ_INPUTS = int(os.environ.get("LEORONIC_FUZZ_INPUTS", "1500"))


@pytest.mark.parametrize(
    "count", [200, pytest.param(FUZZ_INPUTS, marks=pytest.mark.slow)]
)
def test_fuzzed_lines_never_crash_the_reader_or_lead_outside(tmp_path, count):
    top = tmp_path / "top"
    make(top, *FILES, text="a.txt\n../secret\n")
    make(tmp_path, "secret")
    (top / "out").symlink_to("d/e")
    seed = int(os.environ.get("LEORONIC_SEED", "31"))
    random_ = random.Random(seed)
    for _ in range(count):
        line = "".join(random_.choices(PIECES, k=random_.randint(1, 30)))
        for path in choose(top, line).paths:
            assert path == os.path.normpath(path), (seed, line)
            assert not path.startswith(("/", "../")), (seed, line)
            assert os.path.lexists(str(top / path)), (seed, line)
        with suppress(PlaceholderError):
            filled = Template(line, Fields(), [str(top)]).fill(1, ["a 'b"])
            filled.encode("utf-8", "surrogateescape")


ORDINARY = "".join(f"cat file{n} >out{n};" for n in range(600))
REPEATED = [
    "(",
    "{",
    "[",
    "'",
    "<<E\n",
    "case x in ",
    "x=$x$x;",
    "eval ",
    "\\",
    "cd a;",
]
REPEATED += ["a ", "*/", "`", "${x:-", "a[", "{1..999} ", "$(a)", "env ", "-exec "]


@pytest.fixture(scope="module")
def ordinary_cpu_s(tmp_path_factory):
    """The processor time that choosing files for an ordinary long line takes."""
    top = tmp_path_factory.mktemp("ordinary")
    make(top, *FILES)
    return cpu_s(lambda: choose(top, ORDINARY))


@pytest.mark.parametrize(
    "piece",
    ["$(", "{a,b}", *(pytest.param(p, marks=pytest.mark.slow) for p in REPEATED)],
)
def test_the_time_for_a_line_is_linear_in_its_length(tmp_path, ordinary_cpu_s, piece):
    make(tmp_path, *FILES)
    line = "x=a;" + piece * (len(ORDINARY) // len(piece))
    assert cpu_s(lambda: choose(tmp_path, line)) < 40 * ordinary_cpu_s


@pytest.mark.parametrize(
    "command, path",
    [
        *((f"cat {word}", "late") for word in ("late", "l*", "$(cat list)", "lat$x")),
        *((line, "d/late") for line in ("ls d", "cat d/*/", "cat inner", "bash s.sh")),
        ("cat outer", "outer"),
    ],
)
def test_a_file_whose_status_cannot_be_read_is_reported(
    tmp_path, monkeypatch, command, path
):
    def failing(examine):
        def call(name, **options):
            status = examine(name, **options)
            if status.st_mtime >= 2**31:  # as with a 32-bit time_t
                raise OSError(errno.EOVERFLOW, os.strerror(errno.EOVERFLOW))
            return status

        return call

    top = tmp_path / "top"
    make(top, "late", "d/late", "../far", "list", "s.sh", text="late")
    (top / "inner").symlink_to("d/late")
    (top / "outer").symlink_to("../far")
    for name in ("late", "d/late", "../far"):
        os.utime(str(top / name), (2**31, 2**31))
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", failing(os.lstat))
        patch.setattr(os, "stat", failing(os.stat))
        left_out = omitted(top, command)
    assert left_out[path] is Reason.UNEXAMINED
