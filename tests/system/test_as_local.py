"""Ordinary command lines give the same result locally and on a distant node.

Each line of as_local.txt runs twice, in equal directories: in a local bash, and through
a node that cannot see the directory. The exit code, stdout and the resulting tree must
agree. Every fifth line is typed on a ghost's machine.
"""

import os
import random
import re
import shutil
import stat
import subprocess
from pathlib import Path

import pytest

from tests.support import requires
from tests.support.distant_worker import distant_cluster
from tests.support.tiers import slow_except

LINES = Path(__file__).with_name("as_local.txt").read_text("utf-8").splitlines()
CASES = [line for line in LINES if line and not line.startswith("#")]
NUMBERS = range(len(CASES))
QUICK_EVERY = 6  # The quick tier runs every sixth line.

REMOTE = "shopt -s expand_aliases; alias R=leoronic_run M=leoronic_map\n"
LOCAL = r"""
R() {
	case $1 in --mirror) shift ;; --env) shift 2 ;; esac
	if (($# == 1)); then bash -c "$1"; else "$@"; fi
}
M() {
	local line=${1//'"{}"'/'{}'} value name
	line=${line//'{}'/'"$1"'} line=${line//'{/}'/'"$2"'}
	line=${line//'{/.}'/'"$3"'} line=${line//'{//}'/'"$4"'}
	for value in "${@:3}"; do
		name=${value##*/}
		bash -c "$line" - "$value" "$name" "${name%.*}" "${value%/*}" || return
	done
}
"""
FILES = {
    "words.txt": "pear\napple\nplum\napple\n",
    "nums.txt": "10\n2\n33\n4\n",
    "my notes.txt": "a note\n",
    "x (2).txt": "second\n",
    "it's.txt": "quoted\n",
    "\u00e9t\u00e9.txt": "summer\n",
    "-dash.log": "dash\n",
    ".hidden": "hidden\n",
    "patterns": "^p\n",
    "list": "words.txt\ndata/a.csv\nnums.txt\n",
    "sum.awk": "{ sum += $1 } END { print sum }\n",
    "data/a.csv": "k1,1\nk2,2\n",
    "data/b.csv": "k1,x\nk2,y\n",
    "data/.rc": "1\n",
    "data/deep/c.csv": "k3,3\n",
    "data/Makefile": "joined: a.csv b.csv\n\tcat $^ >$@\n",
    **{f"data/part{n}.dat": f"part {n}\n" for n in (1, 2, 3)},
    "run.sh": "#!/bin/bash\n. lib/helper.sh\ngreet $(head -1 words.txt) | tee out/hi\n",
    "lib/helper.sh": 'greet() { echo "hello $1"; }\n',
    "main.py": "import util\nn = int(open('config.ini').read())\n"
    "print(util.double(n))\nopen('r.csv', 'w').write(str(n))\n",
    "util.py": "def double(n):\n    return 2 * n\n",
    "config.ini": "3\n",
    "pkg/__init__.py": "",
    "pkg/tool.py": "import util\nprint(util.double(21))\n",
    "Makefile": "prog: src/hello.o src/twice.o\n\tcc -o $@ $^\n"
    "CFLAGS = -Isrc/include\n",
    "src/hello.c": '#include "twice.h"\nint main() { printf("%d\\n", twice(4)); }\n',
    "src/twice.c": '#include "twice.h"\nint twice(int n) { return 2 * n; }\n',
    "src/include/twice.h": "#include <stdio.h>\nint twice(int n);\n",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with distant_cluster(tmp_path_factory, first=101) as started:
        yield started


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    top = tmp_path_factory.mktemp("original")
    for name, text in FILES.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text, "utf-8")
    size = 1_200_000
    (top / "big.bin").write_bytes(
        random.Random(1).getrandbits(8 * size).to_bytes(size, "big")
    )
    (top / "run.sh").chmod(0o755)
    (top / "out").mkdir()
    (top / "empty").mkdir()
    (top / "link.txt").symlink_to("words.txt")
    (top / "linked").symlink_to("data")
    for path in top.rglob("*"):
        os.utime(str(path), (1_600_000_000, 1_600_000_000))
    return top


def tree(top):
    """Describe every entry. Python's caches contain paths, so they are left out."""
    entries = {}
    for directory, directories, files in os.walk(str(top)):
        directories[:] = [name for name in directories if name != "__pycache__"]
        for path in (Path(directory, name) for name in directories + files):
            mode = path.lstat().st_mode
            content = path.read_bytes() if stat.S_ISREG(mode) else None
            target = os.readlink(str(path)) if stat.S_ISLNK(mode) else None
            entries[str(path.relative_to(top))] = stat.filemode(mode), content, target
    return entries


def test_there_are_enough_cases():
    assert len(set(CASES)) >= 80


@pytest.mark.parametrize(
    "number", slow_except(NUMBERS, *NUMBERS[::QUICK_EVERY]), ids=CASES
)
def test_a_line_has_the_same_result_on_a_node_as_in_a_local_bash(
    cluster, original, number
):
    if re.search(r"\b(cc|make) -", CASES[number]):
        requires.programs("cc", "make")
    if "'patch " in CASES[number]:
        requires.programs("patch")
    here, there = (cluster.top / f"{side} {number}" for side in ("local", "remote"))
    for directory in (here, there):
        shutil.copytree(str(original), str(directory), symlinks=True)
    local = subprocess.run(
        ["bash", "-c", LOCAL + CASES[number]],
        cwd=str(here),
        env=cluster.home.env,
        stdin=subprocess.DEVNULL,
        capture_output=True,
    )
    code, out, err = cluster.sh(REMOTE + CASES[number], there, number % 5 == 0)
    assert (code, out) == (local.returncode, local.stdout.decode()), err
    assert tree(there) == tree(here), err
    assert b"not found" not in local.stderr, "the case needs a missing program"
