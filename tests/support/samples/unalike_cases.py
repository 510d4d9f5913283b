"""Jobs whose results must equal a local loop's, though most machines cannot run them.

Each case has files, a line that prepares the directory and the shell, and a map. By
default, a machine without views gets none of them. With --programs any, it gets those
whose line names nothing that it lacks. The lab runs all of them on a real Debian 11. CI
runs those that need no large package.
"""

import os
from pathlib import Path
from typing import Mapping, NamedTuple, Optional, Sequence


class Case(NamedTuple):
    line: str
    values: str = "1 2 3 4 5 6"
    files: Mapping[str, str] = {}
    setup: str = ""
    needs: Sequence[str] = ()  # programs that the first machine must have
    # With --programs any: a part of the message about the old machines, '' if they
    # work, or None if only the user could know that they do not.
    message: Optional[str] = ""
    is_for_lab: bool = False


NUMPY = "/usr/bin/f2py3"  # comes with the numpy of the system's Python
PAGES = (  # Each PDF has as many words as its number says.
    "for n in 1 2 3 4 5 6; do seq $n | groff -Tps | ps2pdf - $n.pdf; "
    "echo good >$n.n; done"
)
TEXTS = "for n in 1 2 3 4 5 6; do seq $n >$n.txt; echo good >$n.n; done"
# `figures` is installed only on the first machine, in a folder on the caller's PATH.
HIDDEN = {
    "sh": ("count.sh", '#!/bin/sh\nfigures "$1" 2>/dev/null | wc -w\n'),
    "bash": (
        "count.sh",
        '#!/bin/bash\necho "counting $1"; sleep 0.3\n'
        'n=$(figures "$1" 2>&-) || n=\necho "$n" | wc -w\n',
    ),
    "Python": (
        "count.py",
        "#!/usr/bin/env python3\nimport subprocess, sys\ntry:\n"
        "    out = subprocess.check_output(['figures', sys.argv[1]])\n"
        "except OSError:\n    out = b''\nprint(len(out.split()))\n",
    ),
    "Python, which asks first": (
        "count.py",
        "#!/usr/bin/env python3\nimport os, shutil, sys\n"
        "path = shutil.which('figures')\n"
        "print(len(os.popen(f'{path!r} {sys.argv[1]}').readlines()) if path else 0)\n",
    ),
    "awk": (
        "count.sh",
        '#!/bin/sh\nawk -v f=$1 \'BEGIN { c = "figures " f " 2>&-"; '
        "while ((c | getline) > 0) n++; print n + 0 }'\n",
    ),
    "sh without variables": (
        "count.sh",
        '#!/bin/sh\nenv -i PATH="$PATH" setsid sh -c "figures $1 2>&-" | wc -w\n',
    ),
}
C_PROGRAM = (
    "#include <stdio.h>\n#include <stdlib.h>\n"
    'int main(int c, char **v) { printf("%d\\n", 7 * atoi(v[1])); }\n'
)
OPTIONAL = (
    "import sys\ntry:\n    from extra import factor\nexcept ImportError:\n"
    "    factor = 0\nprint(factor * int(sys.argv[1]))\n"
)
VENV = (
    "python3 -m venv --without-pip .venv; "
    "echo 'factor = 3' >$(echo .venv/lib/*/site-packages)/extra.py"
)

CASES = {
    "a pipeline": Case(
        "figures {} | wc -w >{.}.n", "*.txt", setup=TEXTS, message="lack figures"
    ),
    "behind wrappers": Case(
        "echo {} | timeout 60 xargs figures 2>&- | wc -w",
        "*.txt",
        setup=TEXTS,
        message="lack figures",
    ),
    "a computed name": Case(
        "p=$(echo serugif | rev); $p {} 2>&- | wc -w",
        "*.txt",
        setup=TEXTS,
        message=None,
    ),
    **{
        f"a script in {language}": Case(
            f"./{name} {{}} | tee {{.}}.n", "*.txt", {name: text}, TEXTS, message=None
        )
        for language, (name, text) in HIDDEN.items()
    },
    "a script that names the program by its path": Case(
        "sh count.sh {} >{.}.n",
        "*.txt",
        setup=TEXTS + "; echo \"'$(type -P figures)' \\$1 2>&- | wc -w\" >count.sh",
        message=None,
    ),
    "an exported function": Case(
        "count {}",
        "*.txt",
        setup=TEXTS + "; count() { figures $1 2>&- | wc -w; }; export -f count",
        message=None,
    ),
    "an active venv": Case(
        "python s.py {}",
        files={"s.py": OPTIONAL},
        setup=VENV + "; . .venv/bin/activate",
        message="lack the environment",
    ),
    "an active venv behind a script": Case(
        "sh s.sh {}",
        files={"s.py": OPTIONAL, "s.sh": "python3 s.py $1\n"},
        setup=VENV + "; . .venv/bin/activate",
        message=None,
    ),
    "a venv that the line activates": Case(
        ". .venv/bin/activate; python3 s.py {}",
        files={"s.py": OPTIONAL},
        setup=VENV,
        message="lack the environment",
    ),
    "a venv's own python": Case(
        ".venv/bin/python s.py {}",
        files={"s.py": OPTIONAL},
        setup=VENV,
        message="lack the environment",
    ),
    "modules outside the directory": Case(
        "python3 s.py {}",
        files={"s.py": OPTIONAL},
        setup="mkdir -p ../modules; echo 'factor = 5' >../modules/extra.py; "
        "export PYTHONPATH=${PWD%/*}/modules",
        message="modules",
    ),
    # The old machines can do these.
    "plain programs": Case("gzip -nk {} && wc -c <{}.gz", "*.txt", setup=TEXTS),
    "plain programs beside an active venv": Case(
        "sort -r {}", "*.txt", setup=f"{TEXTS}; {VENV}; . .venv/bin/activate"
    ),
    "a script that takes the branch without the program": Case(
        "sh s.sh {}", files={"s.sh": "[ $1 -lt 99 ] || figures $1\necho $1\n"}
    ),
    "modules in the directory": Case(
        "python3 s.py {}",
        files={"s.py": OPTIONAL, "lib/extra.py": "factor = 2\n"},
        setup="export PYTHONPATH=$PWD/lib PYTHONDONTWRITEBYTECODE=1",
    ),
    "exported variables": Case(
        'cat "$LIST" $DATA/2.txt; echo $((FACTOR * {})); date -d @0',
        setup=TEXTS + "; export LIST=3.txt DATA=. FACTOR=4 TZ=XYZ-3",
    ),
    # These need what a real old system lacks.
    "ImageMagick": Case(
        "convert {} -resize 50% -strip small/{}",
        "*.jpg",
        setup="mkdir small; for n in 1 2 3 4 5 6; do "
        "convert -size ${n}0x40 gradient: $n.jpg; done",
        needs=["convert"],
        message="lack convert",
        is_for_lab=True,
    ),
    "ffmpeg": Case(
        "ffmpeg -v error -f lavfi -i sine={}00:d=1 -bitexact {}.wav",
        needs=["ffmpeg"],
        message="lack ffmpeg",
        is_for_lab=True,
    ),
    "pdftotext": Case(
        "pdftotext {} - | wc -w >{.}.n",
        "*.pdf",
        setup=PAGES,
        needs=["pdftotext", "groff", "ps2pdf"],
        message="lack pdftotext",
        is_for_lab=True,
    ),
    "R": Case(
        "./mean.R {}",
        files={
            "mean.R": "#!/usr/bin/env Rscript\nmean(1:as.integer(commandArgs(TRUE)))\n"
        },
        needs=["Rscript"],
        message="lack Rscript",
        is_for_lab=True,
    ),
    "make": Case(
        "make -s {}.out",
        files={"Makefile": "%.out:\n\tseq $* >$@\n"},
        needs=["make"],
        message="lack make",
        is_for_lab=True,
    ),
    "a venv with numpy": Case(
        "python s.py {}",
        files={
            "s.py": "import numpy, sys\nprint(numpy.arange(int(sys.argv[1])).sum())\n"
        },
        setup="python3 -m venv --without-pip --system-site-packages .venv; "
        ". .venv/bin/activate",
        needs=[NUMPY],
        message="lack the environment",
        is_for_lab=True,
    ),
    "a program built here": Case(
        "./seven {}",
        files={"seven.c": C_PROGRAM},
        setup="cc -o seven seven.c",
        needs=["cc"],
        message="lack libc.so.6 with GLIBC_2.3",
        is_for_lab=True,
    ),
    "a script that hides the failure of a program built here": Case(
        "sh all.sh {}",
        files={
            "seven.c": C_PROGRAM,
            "all.sh": "for p in *n; do ./$p $1 2>&- | wc -c; done\n",
        },
        setup="cc -o seven seven.c",
        needs=["cc"],
        message=None,
        is_for_lab=True,
    ),
    "a script that ignores a program built here": Case(
        "sh s.sh {}",
        files={"seven.c": C_PROGRAM, "s.sh": "echo $1\n"},
        setup="cc -o seven seven.c",
        needs=["cc"],
        is_for_lab=True,
    ),
    "a script for a newer Python": Case(
        "python3 s.py {}",
        files={
            "s.py": "import sys, time\nprint(sys.version_info[:2], flush=True)\n"
            "time.sleep(0.3)\nprint(int(sys.argv[1]).bit_count())\n"
        },
        message=None,
        is_for_lab=True,
    ),
    "a script for a package of the system's Python": Case(
        "python3 -c 'import numpy, sys; print(numpy.float32(sys.argv[1]) / 3)' {}",
        needs=[NUMPY],
        message=None,
        is_for_lab=True,
    ),
}

# Said of a slow job, of new files outside the directory, and of an add on a busy disk.
ROUTINE = (
    " sends ",
    "leaves out",
    "__pycache__",
    "no other comrade confirmed it in time",
)
# The same line, with the values substituted as in a map.
LOCAL_LOOP = r"""
line=${line//'{}'/'"$1"'} line=${line//'{.}'/'"$2"'}
for value in "$@"; do bash -c "$line" - "$value" "${value%.*}" || exit; done
"""


def check_case(case, first, top, owner=None, programs=""):
    """Run a case as a local loop and as a map, and compare. Return the job's rows."""
    outcomes = []
    for side, script in ("local", LOCAL_LOOP), ("map", 'leoronic_map "$line" -- "$@"'):
        directory = top / side / "work"
        directory.mkdir(parents=True)
        for name, text in case.files.items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_text(text)
            (directory / name).chmod(0o755 if text.startswith("#!") else 0o644)
        for path in [top, *top.rglob("*")] if owner is not None else ():
            os.lchown(str(path), owner, owner)
        first.call("leoronic_clean")
        begin = f"set -e; {case.setup or ':'}; set +e; set -- {case.values}\n"
        code, out, err = first.sh(
            f"line=$LINE; unset LINE; {begin}{script}",
            cwd=directory,
            env={"LINE": case.line, "LEORONIC_PROGRAMS": programs},
        )
        assert code == 0, err.decode()
        assert side == "map" or not err, err.decode()
        outcomes.append((out, _files_in(directory)))
    assert outcomes[1] == outcomes[0], err.decode()
    about_machines = [
        line
        for line in err.decode().splitlines()
        if not any(text in line for text in ROUTINE)
    ]
    message = case.message if programs == "any" else ""
    assert len(about_machines) == bool(message), err.decode()
    assert message in "".join(about_machines)
    rows = first.rows()
    assert {row["attempt"] for row in rows} == {1}
    return rows


def _files_in(directory: Path):
    paths = (path for path in directory.rglob("*") if ".venv" not in path.parts)
    files = (path for path in paths if path.is_file() and path.suffix != ".pdf")
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}
