"""Lines that must give the same result in a map as in a loop, and where they run.

`compare` runs a row twice at the same path, in a fresh copy of FILES, and compares the
exit code, stdout and the tree from the directory's parent down. `combined` makes a row
of several, by a seed. lab/bare_machines/test_differential.py supplies the machines.

While the map runs, another task occupies the caller's machine. That task ends only when
the map has a task that no other machine may take, so a row that could spread does.
"""

import random
import shlex
import shutil
from enum import IntEnum
from typing import NamedTuple

from tests.support import requires
from tests.support.samples.as_local import tree


class Where(IntEnum):
    """Where a row's tasks end. A combination of rows has the greatest."""

    HELPER = 0  # on the helper with views
    HOME = 1  # on the caller's machine, in a view
    DIRECT = 2  # there, in the real directory


HELPER, HOME, DIRECT = Where


class Row(NamedTuple):
    """A line for `map`. Each `{}` is outside quotes, or within $(...)."""

    line: str
    where: Where = HELPER
    is_direct_without_views: bool = False  # on a caller without views, which is alone
    setup: str = ""  # runs first, in the caller's shell
    needs: str = ""  # programs of this host
    combines: bool = True  # It changes no input, and succeeds.
    options: str = ""  # of the map
    then: str = ""  # runs last; it sorts what has no order, and shows files elsewhere


VALUES = "a.txt", "b c.txt", "it's.txt"
FILES = {
    "a.txt": "pear\nx-ray\napple\n",
    "b c.txt": "10\n2\n33\n",
    "it's.txt": "2027-01-05T08:00Z\nbox\n",
    "data/rate": "9\n",
    "../conf": "above\n",
    "width.pl": '$ENV{PATH} = "/home/ann/tools/bin:/usr/bin";\n'
    "print length(`figures \\Q$ARGV[0]\\E 2>/dev/null | cat`), qq(\\n);\n",
    "rewrite.sh": 'p=fig; "${p}ures" "$1" 2>/dev/null | sort >"$1.t"\n'
    'cat "$1.t" >"$1"\n',
    "dates.py": "from datetime import datetime\n"
    "try:\n    print(datetime.fromisoformat('2027-01-05T08:00Z'))\n"
    "except ValueError:\n    print('error')\n",
    "optional.py": "try:\n    import extra\n    print(extra.RATE)\n"
    "except ImportError:\n    print('default')\n",
    "config.py": "from pathlib import Path\n"
    "conf = Path(__file__).resolve().parent.parent / 'conf'\n"
    "print(conf.read_text() if conf.exists() else 'default')\n",
    "settings.py": "import json, os\n"
    "print(*map(os.path.exists, json.load(open('settings.json'))))\n",
    "upwards.sh": 'until [ -e "$1" ] || [ "$PWD" = / ]; do cd "${PWD%/*}/"; done\n'
    'cat "$1" 2>/dev/null || echo none\n',
    "length.py": "import os\nprint(len(os.environ.get('API_TOKEN', '')))\n",
    "mean.R": "cat(mean(nchar(readLines(commandArgs(TRUE)[1]))), '\\n')\n",
    "slow.sh": "sh only_here.sh || exec sleep 600\n",
    "only_here.sh": '[ "$(cat /sys/class/net/eth0/address)" = "$ADDRESS" ]\n',
}
VENV = """python3 -m venv --without-pip ../venv; . ../venv/bin/activate
echo RATE = 7 >"$(echo ../venv/lib/*/site-packages)/extra.py"
"""
SERVER = """: >~/server.log
python3 -u -m http.server -b 127.0.0.1 0 >~/server.log 2>&1 &
trap "kill $!; rm port" EXIT
until grep -oP 'port \\K\\d+' ~/server.log >port; do sleep 0.05; done
"""
LOCK = "touch lock; exec 8>>lock; flock 8"
AT_HOME = "export ADDRESS=$(cat /sys/class/net/eth0/address)"
OLD = "touch -a -d 2001-01-01 a.txt data/rate; touch -m -d 2000-01-01 a.txt data/rate"


def slow_elsewhere(line, options="--timeout 3"):
    return Row(line, HOME, setup=AT_HOME, combines=False, options=options)


ROWS = {
    "tools": Row("sort {} | tee {}.sorted | head -1"),
    "a program in a script's pipeline": Row("perl width.pl {}"),
    "a computed program": Row("sh rewrite.sh {}", combines=False),
    "a program of the user's": Row("figures {} | wc -l"),
    "a newer Python": Row("python3 dates.py {}"),
    "a module in a venv": Row("python3 optional.py {}", setup=VENV),
    "another awk": Row("awk -W version 2>&1 <{} | head -1"),
    "an optional program": Row(
        "command -v figures >/dev/null && figures {} || echo no"
    ),
    "a photo": Row(
        "convert -size 9x9 xc:red -resize 50% -strip ppm:{}.ppm", needs="convert"
    ),
    "R": Row("Rscript mean.R {}", needs="Rscript"),
    "an unsent file": Row("cat $(echo data/rate | rev | rev) {}"),
    "a file above": Row("cat ../conf {} | wc -l", HELPER, True),
    "the folder above a script": Row("python3 config.py {}", HELPER, True),
    "a path above in its settings": Row(
        "python3 settings.py {}", HELPER, True, "echo '[\"../conf\"]' >settings.json"
    ),
    "a computed path above": Row(
        "cat $(echo fnoc/.. | rev) {} 2>/dev/null | wc -l", HELPER, True
    ),
    "a search upwards that finds": Row("sh upwards.sh conf {}", HELPER, True),
    "a search upwards that does not": Row("sh upwards.sh absent {}"),
    "a listing above": Row("ls $(echo :: | tr : .) | grep -c conf; : {}", HELPER, True),
    "a new file above": Row("echo 1 >$(echo :: | tr : .)/{}.new", HELPER, True),
    "its name": Row('echo "${PWD##*/}" | tr a-z A-Z; : {}'),
    "its path is printed": Row("realpath {}", HELPER, True),
    "its path is in a result": Row("pwd >{}.where", HELPER, True),
    "its path is in a large result": Row(
        "{ head -c 2M /dev/zero; pwd; } >{}.large", HELPER, True
    ),
    "its path is in a variable": Row(
        "echo 1 >$OUT/{}.v; cat {}.v", HELPER, True, "export OUT=$PWD"
    ),
    "a variable": Row('echo "$SHADE" {}', setup="export SHADE=blue"),
    "a secret in the line": Row(
        'grep -v "$KEY" {} >{}.t; mv {}.t {}',
        HOME,
        setup="export KEY=x",
        combines=False,
    ),
    "a secret in a result": Row(
        'echo "user:$DB_PASSWORD" >{}.login', HOME, setup="export DB_PASSWORD=s3cr3t-9"
    ),
    "a secret in code": Row(
        "python3 length.py {}", HOME, setup="export API_TOKEN=abcdefgh123"
    ),
    "a private file": Row(
        ". ./.env; echo $RATE {}", HOME, setup="echo RATE=4 >.env; chmod 600 .env"
    ),
    "a local server": Row(
        "curl -s 127.0.0.1:$(cat port)/a.txt | cat - {} | wc -l",
        HOME,
        setup=SERVER,
        needs="curl",
        combines=False,
    ),
    "a lock": Row("flock -n lock cat {} || echo busy", DIRECT, True, LOCK),
    "access times": Row(
        "find a.txt data/rate {} -atime +9", DIRECT, True, OLD, "", False
    ),
    "counts of links": Row(
        "find {} -links 2", DIRECT, True, "ln a.txt ../twin", combines=False
    ),
    "a failure": Row("cat {}; exit 3", HOME, combines=False),
    "a failure only elsewhere": Row(
        "sh only_here.sh && cat {}", HOME, setup=AT_HOME, combines=False
    ),
    "a time-out only elsewhere": slow_elsewhere("sh slow.sh; cat {}"),
    "a time-out after half a result": slow_elsewhere(
        "echo half >{}.t; sh slow.sh; echo whole >>{}.t"
    ),
    "a time-out that the task hides": slow_elsewhere(
        "trap 'exit 0' TERM; sh slow.sh & wait; cat {}"
    ),
    "a time-out of its own": slow_elsewhere("timeout 2 sh slow.sh && cat {}", ""),
}


def changing(line, where=HELPER, is_direct_without_views=False, setup="", then=""):
    return Row(line, where, is_direct_without_views, setup, combines=False, then=then)


def results_in(folder):
    """Return a row that reads, replaces, appends to and removes files in a folder."""
    return changing(
        f"cat {folder}/rate {{}} >{folder}/{{}}.r; echo {{}} >>{folder}/log; "
        f"mkdir -p {folder}/done; mv {folder}/{{}}.old {folder}/done/",
        HELPER,
        True,
        f"mkdir -p {folder}; rm -rf {folder}/*; echo 9 >{folder}/rate\n"
        f'for f in *.txt; do echo "$f" | tee {folder}/"$f.r" >{folder}/"$f.old"; done',
        f"sort -o {folder}/log {folder}/log; cp -r {folder} copied",
    )


INSERT = """import sqlite3, sys
with sqlite3.connect("db") as db:
    db.execute("CREATE TABLE IF NOT EXISTS t (name)")
    db.execute("INSERT INTO t VALUES (?)", sys.argv[1:])
"""
SELECT = """python3 -c 'import sqlite3
print(sorted(sqlite3.connect("db").execute("SELECT * FROM t")))'; rm db"""
UNZIP = "unzip -Z1 all.zip | sort; rm all.zip"
FILES["insert.py"] = INSERT
# test_differential.py mounts the folders that begin with /media, /run and /var.
CHANGES = {
    "results in /var/tmp": results_in("/var/tmp/th"),
    "results on a USB disk": results_in("/media/usb"),
    "results in a hidden folder": results_in("~/.local/state/app"),
    "a mount that each machine has of its own": results_in("/media/pool"),
    "a share of the desktop's": results_in("/run/user/1501/gvfs/share"),
    "appends to a new file": changing("md5sum {} >>sums", then="sort -o sums sums"),
    "equal appends to an old file": changing("echo x >>data/rate; : {}"),
    "an append to a file that it has begun": changing("echo 1 >{}; echo 2 >>{}"),
    "one new archive": changing("zip -q all.zip {}", DIRECT, True, then=UNZIP),
    "one old archive": changing(
        "zip -q all.zip {}", DIRECT, True, "zip -q all.zip data/rate", UNZIP
    ),
    "one database": changing("python3 insert.py {}", DIRECT, True, then=SELECT),
    "one counter": changing(
        "n=$(cat data/rate); echo $((n + 1)) >data/rate; echo {}", DIRECT, True
    ),
    "equal copies": changing("cp data/rate rate; : {}"),
    "gzip": changing("gzip -n {}"),
    "a move": changing("mv {} done/", setup="mkdir done"),
    "a move of a hard link": changing(
        "mv {} done/", DIRECT, True, "mkdir done; ln a.txt ../twin", "stat -c %h done/*"
    ),
    "a new hard link": changing("ln {} {}.l", DIRECT, True, then="stat -c %h *.l"),
    "a move to TMPDIR": changing(
        'mv {} "${TMPDIR:-/var/tmp}/"',
        DIRECT,
        True,
        then="cat /var/tmp/*.txt; rm /var/tmp/*.txt",
    ),
    "an installation": changing(
        "cp {} ~/tools/bin/", DIRECT, False, then="mv ~/tools/bin/*.txt data/"
    ),
}
ROWS.update(CHANGES)

LOOP = """code=0
for value in {values}; do bash -c {line} bash "$value" || code=1; done
exit $code
"""
OCCUPIED = """blocker=$(cd; leoronic_add --on {home} --alone --no-send sleep 300)
until leoronic_why $blocker | grep -q running; do sleep 0.05; done
needs_home() {{
    for id in $(leoronic_get_queue waiting --csv | tail -n +2 | cut -d, -f1); do
        leoronic_why $id
    done | grep -qE 'may run it|is to check'
}}
{{ until needs_home; do sleep 0.1; done; leoronic_cancel $blocker; }} &>/dev/null &
watcher=$!
{map}; code=$?
kill $watcher 2>/dev/null; leoronic_cancel $blocker &>/dev/null
exit $code
"""


def combined(seed):
    """Return a row that is made of two to four others, and is read while it runs."""
    chance = random.Random(seed)
    rows = [row for row in ROWS.values() if row.combines and "Rscript" not in row.needs]
    parts = chance.sample(rows, chance.randint(2, 4))
    forms = "%s", "(%s) | cat", "{ %s; } >{}.part#", 'echo "$(%s)"', "true && { %s; }"
    pieces = [
        chance.choice(forms).replace("#", str(number)) % part.line
        for number, part in enumerate(parts)
    ]
    return Row(
        "; ".join([*pieces, "sleep 0.3"]),
        max(part.where for part in parts),
        any(part.is_direct_without_views for part in parts),
        "\n".join(part.setup for part in parts),
        " ".join(part.needs for part in parts),
    )


def _outcome(machine, row, script, meanwhile=None):
    top = machine.user_home / "case"
    shutil.rmtree(str(top), ignore_errors=True)
    for name, text in FILES.items():
        path = top / "work" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    machine.own(top)
    script = f"{row.setup}\n{script}"
    code, out, err = machine.sh(script, 120, cwd=top / "work")
    if meanwhile is not None:
        meanwhile()
        script = "leoronic_wait case && leoronic_get_output case"
        code, out, err = machine.sh(script, 120, cwd=top / "work")
    if row.then:
        out += b"".join(machine.sh(row.then, cwd=top / "work")[1:])
    return (code, out, tree(top)), err.decode(errors="replace")


def compare(machine, row, occupies_home, meanwhile=None):
    """Check that a row gives the local result; return the places where its tasks ran.

    A place is a machine's name, and whether the run was direct. With `meanwhile`, the
    map does not wait, and that function is called before its results are awaited.
    """
    requires.programs(*row.needs.split())
    values = " ".join(map(shlex.quote, VALUES))
    line = shlex.quote(row.line.replace("{}", '"$1"'))
    expected, err = _outcome(machine, row, LOOP.format(values=values, line=line))
    assert not err, "the line prints an error in a local loop: " + err
    call = f"leoronic_map --name case {row.options}"
    call += " --no-wait" if meanwhile else ""
    script = f"{call} {shlex.quote(row.line)} -- {values}"
    if occupies_home:
        script = OCCUPIED.format(home=machine.address, map=script)
    found, err = _outcome(machine, row, "leoronic_clean >&2\n" + script, meanwhile)
    assert found == expected, f"{row.line}\n{err}"
    tasks = [each for each in machine.rows() if each["state"] != "deleted"]
    assert len(tasks) == len(VALUES)
    reports = (machine.call("leoronic_why", each["id"]) for each in tasks)
    return {
        (task["node"], "the real directory" in report)
        for task, report in zip(tasks, reports)
    }
