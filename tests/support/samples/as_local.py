"""Command lines that must give the same result through Leoronic as in a local bash.

The lines are in system/ways/as_local.txt and system/ways/own_files.txt. Each runs twice
at the same path, in a fresh copy of FILES: first locally, and then through a node. The
exit code, stdout and the resulting tree, from the directory's parent down, must agree.
"""

import os
import random
import re
import shutil
import stat
import tempfile
from pathlib import Path

import pytest

from records.ways import Way
from tests.support import requires

SYSTEM = Path(__file__).parents[2] / "system" / "ways"
# Every seventh line is typed on a ghost's machine. The number shares no factor with the
# steps by which the tiers choose lines, so each tier has both kinds.
GHOST_EVERY = 7
NEEDED = set("cc cmake gcov git make patch sqlite3 unzip zip".split())
# These are too large to demand, so their lines are skipped in CI too.
OPTIONAL = {"gnuplot", "pandoc", "pdflatex", "pytest-3", "Rscript"}


def _lines(text):
    return [line for line in text.splitlines() if line and not line.startswith("#")]


AS_LOCAL = _lines((SYSTEM / "as_local.txt").read_text("utf-8"))
IN_DIRECTORY, NEED_A_VIEW = map(
    _lines,
    (SYSTEM / "own_files.txt").read_text("utf-8").split("\n# --- needs a view\n"),
)
OWN_FILES = IN_DIRECTORY + NEED_A_VIEW
ALL_LINES = AS_LOCAL + OWN_FILES

# For the lines of own_files.txt; the top of that file describes the functions.
PREPARE = r"""
export SOURCE_DATE_EPOCH=1600000000 GIT_{AUTHOR,COMMITTER}_DATE='1600000000 +0000'
put() { mkdir -p "$(dirname "$1")" && printf '%s\n' "${@:2}" >"$1"; }
repository() {
	git init -q --template= && git symbolic-ref HEAD refs/heads/main &&
		git config user.name Ann && git config user.email ann@example.invalid &&
		git add -A && git commit -qm first && git tag -am one v1 &&
		echo k4,4 >>data/a.csv && touch -d @1600000001 data/a.csv &&
		git commit -qam second
}
"""
REMOTE = "shopt -s expand_aliases; alias R=leoronic_run M=leoronic_map\n"
# R's line is one of many short tasks, unless a map would read or replace a part of it.
AMONG_MANY = r"""
R() {
	local options=() line
	case $1 in --mirror) options=("$1") ;; --env) options=("${@:1:2}") ;; esac
	shift ${#options[@]}
	if (($# == 1)); then line=$1; else printf -v line '%q ' "$@"; fi
	if [[ $line =~ \{[0-9./#]*\} || -p /dev/stdin || -f /dev/stdin ]]; then
		leoronic_run "${options[@]}" "$@"
	else
		leoronic_map "${options[@]}" "[ {} = 24 ] || exit 0; $line" -- {1..60}
	fi
}
shopt -s expand_aliases; alias M=leoronic_map
"""
REDIRECTS_INPUT = re.compile(r"(?<!done )<[^' ]+$|<<<")  # Only an alias passes that on.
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
BIG = random.Random(1).getrandbits(8 * 1_200_000).to_bytes(1_200_000, "big")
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


def create_files(top):
    """Create the directory in which a line starts."""
    for name, text in FILES.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text, "utf-8")
    (top / "big.bin").write_bytes(BIG)
    (top / "run.sh").chmod(0o755)
    (top / "out").mkdir()
    (top / "empty").mkdir()
    (top / "link.txt").symlink_to("words.txt")
    (top / "linked").symlink_to("data")
    for path in top.rglob("*"):
        os.utime(str(path), (1_600_000_000, 1_600_000_000))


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


def require_programs(line):
    """Skip the current test if the line names a program that is not installed."""
    words = set(re.findall(r"[\w-]+", line.replace("repository", "git")))
    missing = sorted(name for name in words & OPTIONAL if not shutil.which(name))
    if missing:
        pytest.skip("needs " + " and ".join(missing))
    requires.programs(*sorted(words & NEEDED), *["cc"] * ("make" in words))


def is_typed_at_a_ghost(line):
    return ALL_LINES.index(line) % GHOST_EVERY == 0


def check_line(line, machine, folder, env=None, owner=None, remote=REMOTE):
    """Run a line locally and through Leoronic, on `machine` and below `folder`."""
    require_programs(line)
    top = Path(tempfile.mkdtemp(prefix="line ", dir=str(folder)))
    prepare = PREPARE if line in OWN_FILES else ""

    def outcome(definitions):
        shutil.rmtree(str(top))
        create_files(top / "work")
        for path in [top, *top.rglob("*")] if owner is not None else ():
            os.lchown(str(path), owner, owner if os.geteuid() == 0 else -1)
        script = prepare + definitions + line
        code, out, err = machine.sh(script, 120, cwd=top / "work", env=env)
        return code, out, err.decode(errors="replace"), tree(top)

    local_code, local_out, local_err, local_tree = outcome(LOCAL)
    assert "not found" not in local_err, "the line needs a missing program"
    if line in OWN_FILES:
        assert (local_code, local_err) == (0, ""), "the line fails locally"
    remote = REMOTE if REDIRECTS_INPUT.search(line) else remote
    code, out, err, remote_tree = outcome(remote)
    if remote is AMONG_MANY:  # A map does not pass on a task's exit code.
        code, local_code = bool(code), bool(local_code)
    assert (code, out) == (local_code, local_out), err
    assert remote_tree == local_tree, err


def check_distant_line(line, cluster):
    """Check a line on a cluster of distant_worker.py."""
    env = cluster.at_ghost if is_typed_at_a_ghost(line) else None
    check_line(line, cluster.home, cluster.top, env)


def check_callers_line(line, caller, remote=REMOTE):
    """Check a line with a caller of every_way.py."""
    env = caller.at_ghost if is_typed_at_a_ghost(line) else None
    check_line(line, caller.node, caller.top, env, caller.uid, remote)


def can_run(way, line):
    """Return whether a way takes a line's tasks; if not, they wait for a better one."""
    if way is Way.DIRECTORY and "R ./prog" in line:  # of another architecture
        return False
    return way.has_callers_programs or line not in NEED_A_VIEW
