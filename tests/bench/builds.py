"""Builds of Debian's source packages: locally, with distcc and with `run` (needs root).

    bash tests/run --bench builds
    BUILD_ROWS="cost:lua speed:ninja home:20000" bash tests/run --bench builds

    cost    the laptop's processor time for a compile that a warm helper does
    speed   a first build on cold, bare machines, and a second one
    home    the time that `run` adds on one machine, in a tree of so many files

Every build must give the objects of the local one, and leave nothing to do.
"""

import os
import shutil
import statistics
import subprocess
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from tests.bench.machine_shares import Shares
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, HOST, Setup, bare_lan
from tests.support.machines.source_packages import source_package

LAPTOP, HELPER = 0.7, 0.35  # of a core
RUN = "leoronic run"
ON_PATH = "leoronic__offer_to_programs; "  # as in an interactive shell
ROWS = """cost:lua cost:git cost:leveldb speed:protobuf speed:ninja speed:lua
    home:4500 home:5000 home:20000"""
CMAKE = (
    """cmake -B out -DCMAKE_CXX_FLAGS=-O2 -DCMAKE_CXX_COMPILER_LAUNCHER="${P/ /;}" """
)
NO_EXTRAS = "-DLEVELDB_BUILD_TESTS=0 -DLEVELDB_BUILD_BENCHMARKS=0"
GIT_OBJECTS = "$(ls [a-f]*.c | sed 's/c$/o/')"
LUA_OBJECTS = "$(cd src; ls l*.c | sed 's/c$/o/')"
HOME_LINES = "gcc -c a.c", "cp a.c b.c", "sh job.sh"
FOLDER_FILES, CALLS = 25, 25


class Project(NamedTuple):
    """In the commands, $P is the prefix of the compiler."""

    package: str
    build: str
    configure: str = ":"


PROJECTS = {
    "lua": Project("lua5.4", 'make -C src CC="$P gcc" ' + LUA_OBJECTS),
    "git": Project("git", 'make NO_OPENSSL=1 NO_CURL=1 CC="$P gcc" ' + GIT_OBJECTS),
    "leveldb": Project("leveldb", "ninja -C out", f"{CMAKE} -GNinja {NO_EXTRAS}"),
    "protobuf": Project(
        "protobuf",
        "ninja -C out libprotobuf",
        f"{CMAKE} -GNinja -Dprotobuf_BUILD_TESTS=0",
    ),
    "ninja": Project("ninja-build", "make -C out", CMAKE),
}


class Build(NamedTuple):
    seconds: float
    used_s: float  # of the laptop's processor
    objects: list
    shares: Shares


def fetch_sources():
    for project in PROJECTS.values():
        source_package(project.package)


def build(laptop, name, prefix, jobs):
    project, top = PROJECTS[name], laptop.user_home / name
    shutil.rmtree(str(top), ignore_errors=True)
    netlab.run("cp", "-a", str(source_package(project.package)), str(top))
    laptop.own(top)
    start = f"{ON_PATH}P='{prefix}'; "
    # CMake's own trials of -flto differ at every run.
    objects = "find . -name '*.o' ! -path '*/_CMakeLTO*' | sort | xargs"
    laptop.check(start + project.configure, top)
    line, before_s = f"{project.build} -j{jobs} >~/log 2>&1", laptop.quota.used_s()
    timed = f"TIMEFORMAT=%3R; {{ time {line} || (tail ~/log; false) >&3; }} 3>&2 2>&1"
    with Shares(laptop.lan.all) as shares:
        seconds = float(laptop.check(start + timed, top, 3600))
    used_s = laptop.quota.used_s() - before_s
    messages = laptop.check("grep ^leoronic: ~/log || :")
    assert not messages, messages
    times = laptop.check(f"{objects} stat -c %y", top)
    assert laptop.check(f"{start}{line}; {objects} stat -c %y", top, 3600) == times
    sums = laptop.check(f"{objects} cksum", top).splitlines()
    return Build(seconds, used_s, sums, shares)


@contextmanager
def distcc_lan(laptop_share, shares):
    """Yield a laptop whose helpers have its compiler. No node is running."""
    helpers = [Setup(HOST, share=share) for share in shares]
    first = CALLER._replace(share=laptop_share)
    with bare_lan(*helpers, first=first) as lan, ExitStack() as servers:
        for machine in lan.all:
            machine.stop()
        for machine in lan.workers:
            words = f"distccd --daemon --no-detach --listen {machine.address}"
            words += f" --allow {lan.first.address} --log-file /dev/null"
            server = subprocess.Popen([*machine.prefix, *words.split()], cwd="/")
            servers.enter_context(server)
            servers.callback(server.terminate)
            probe = f"until : >/dev/tcp/{machine.address}/3632; do sleep 0.1; done"
            lan.first.check(probe, timeout=30)
        hosts = ["localhost/1"] * (len(shares) > 1)
        hosts += [f"{machine.address}/2" for machine in lan.workers]
        lan.first.env.update(DISTCC_HOSTS=" ".join(hosts), DISTCC_FALLBACK="0")
        yield lan.first


def measure_cost(name):
    with distcc_lan(1, [1]) as laptop:
        local, distcc = (build(laptop, name, prefix, 2) for prefix in ("", "distcc"))
    with bare_lan(Setup(share=1), first=CALLER._replace(share=1)) as lan:
        cold, warm = (build(lan.first, name, RUN, 2) for _ in range(2))
    assert cold.objects == warm.objects == local.objects
    builds = {"local": local, "distcc": distcc, "cold": cold, "warm": warm}
    count = len(local.objects)
    cells = (f"{k} {1000 * each.used_s / count:.0f} ms" for k, each in builds.items())
    return [f"{count} objects", *cells]


def measure_speed(name):
    with distcc_lan(LAPTOP, [HELPER] * 3) as laptop:
        local = build(laptop, name, "", 1)
        builds = {"distcc": build(laptop, name, "distcc", 8)}
    helpers, first = [Setup(share=HELPER)] * 3, CALLER._replace(share=LAPTOP)
    with bare_lan(*helpers, first=first, is_drained=False) as lan:
        for way in "cold", "warm":
            ours = builds[way] = build(lan.first, name, RUN, 8)
            assert ours.objects == local.objects
            lines = ours.shares.lines(ours.shares.queued_runs())
            print(f"  {way}: {ours.seconds:.1f} s", *lines, sep="\n    ", flush=True)
    cells = (f"{k} {local.seconds / each.seconds:.2f}" for k, each in builds.items())
    return [f"alone {local.seconds:.1f} s", *cells]


def tree_of(laptop, count):
    top = laptop.folder(f"tree{count}")
    for number in range(count):
        folder = top / f"part{number // FOLDER_FILES}"
        folder.mkdir(exist_ok=True)
        (folder / f"unit{number}.c").write_text(f"int unit{number};\n" * 100)
    (top / "a.c").write_text("#include <stdio.h>\nint a;\n")
    (top / "job.sh").write_text("date +%N >out\n")
    laptop.own(top)
    return top


def median_ms(laptop, top, line):
    script = f"TIMEFORMAT=%3R; for _ in $(seq {CALLS}); do time {line} 2>&3; done"
    seconds = laptop.check(f"{ON_PATH}{script} 3>&2 2>&1", top).split()
    return 1000 * statistics.median(map(float, seconds))


def measure_home(count):
    with bare_lan(is_drained=False) as lan:
        laptop, cells = lan.first, []
        trees = tree_of(laptop, 0), tree_of(laptop, int(count))
        for line in HOME_LINES:
            local_ms = median_ms(laptop, trees[0], line)
            empty, full = (
                median_ms(laptop, top, f"command {RUN} {line}") - local_ms
                for top in trees
            )
            cells.append(f"{line}: {empty:.0f} ms empty, {full:.0f} ms")
    return cells


def measure():
    """Print a line for each row."""
    lacking = [name for name in ("distcc", "cmake", "ninja") if not shutil.which(name)]
    if netlab.missing() or lacking:
        print("builds: " + (netlab.missing() or f"needs {lacking[0]}"))
        return
    kinds = {"cost": measure_cost, "speed": measure_speed, "home": measure_home}
    for row in os.environ.get("BUILD_ROWS", ROWS).split():
        kind, _, subject = row.partition(":")
        print("| %s |" % " | ".join([row, *kinds[kind](subject)]), flush=True)
