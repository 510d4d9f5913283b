"""Programs in common languages finish as sealed copies, and a failed call is noticed.

test_sealed_runs.py says how a copy is brought about.
"""

import shutil
import subprocess

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import library
from tests.system.scheduling.test_sealed_runs import (
    SETTINGS_OF_NODES,  # noqa: F401
    add_all,
    await_why,
    closed_gate,
    start_copies,
)

pytestmark = in_ways(Way.FULL)
NEWEST = "nodejs=26", "python=3.14", "openjdk", "go-nocgo", "rclone"
SOURCES = {
    "Sum.java": """
        import java.nio.file.*;
        public class Sum { public static void main(String[] words) throws Exception {
            var seq = new ProcessBuilder("seq", "3").start().getInputStream();
            var sum = java.util.stream.LongStream.range(0, 9999999).parallel().sum();
            Files.writeString(Path.of(words[0]), sum + new String(seq.readAllBytes()));
        } }""",
    "sum.js": """
        const fs = require("fs/promises"), { execSync } = require("child_process");
        fs.readFile("sum.js").then(text =>
            fs.writeFile(process.argv[2], text.length + execSync("seq 3")));""",
    "pool.py": """if __name__ == "__main__":
        import multiprocessing
        context = multiprocessing.get_context("forkserver")  # the default of 3.14
        with context.Pool(2) as pool, context.Manager() as manager:
            print(manager.list(pool.map(abs, range(-3, 0))))""",
    # Its collector and its scheduler signal the threads that look at a file.
    "busy.go": """package main
        import ("fmt"; "os"; "os/exec"; "runtime"; "sync"; "sync/atomic")
        func main() {
            var group sync.WaitGroup
            var found int64
            runtime.GOMAXPROCS(4)
            for i := 0; i < 8; i++ {
                group.Add(1)
                go func() {
                    for n := 0; n < 500; n++ {
                        if _, e := os.Stat("busy.go"); e == nil { atomic.AddInt64(&found, 1) }
                        if n % 20 == 0 { runtime.GC() }
                    }
                    group.Done()
                }()
            }
            group.Wait()
            child := exec.Command("sleep", "99")
            fmt.Println(found, child.Start(), child.Process.Kill(), child.Wait())
        }""",  # noqa: E501
}
LINES = {
    "java": "java Sum.java OUT",
    "node": "UV_USE_IO_URING=1 node sum.js OUT",
    "python": "python3 pool.py >OUT",
    "go": "./busy >OUT",
    "wrapped": "trap : EXIT; timeout --foreground 99 sh -c 'ls busy; ./busy; :' >OUT",
    "ring": "perl -e 'syscall 425, 1, $a = 0 x 120; syscall 9999; print $! + 0' >OUT",
}
# Its handler makes a held call fail, where a local call never does.
TIMER = """perl -MTime::HiRes=ualarm -e '
    $SIG{ALRM} = sub {}; ualarm 50, 50; -e "/usr" or $n++ for 1 .. 1e6; print $n + 0'"""
CHILDREN = "sh -c 'while :; do : & [ -e /usr ] || exit 0; done'"


def check_copies(caller, lines, programs="/usr"):
    for name, text in SOURCES.items():
        (caller.folder / name).write_text(text)
    env = {"PATH": f"{programs}/bin:/usr/bin:/bin"}
    caller.check("CGO_ENABLED=0 GOCACHE=$PWD/../cache go build busy.go", env=env)
    scripts = {n: "hold; " + s.replace("OUT", n + ".out") for n, s in lines.items()}
    with closed_gate(caller):
        ids = add_all(caller, scripts, env)
        start_copies(caller, len(ids))
        for task in ids.values():
            await_why(caller, task, "a second copy has finished first")
        results = caller.check(f"leoronic_wait {' '.join(ids)}; head *.out; rm *.out")
    local = "for s in *.sh; do bash $s; done >&2; head *.out"
    assert results == caller.check(local, env=env)
    assert "4000 <nil> <nil> signal: killed" in results
    caller.expect_ways(Way.LOCAL)


def test_the_systems_java_node_go_and_python_win_as_copies(caller):
    requires.programs("/usr/bin/javac", "/usr/bin/node", "/usr/bin/go")
    check_copies(caller, LINES)


@pytest.mark.extra
def test_their_newest_versions_and_rclone_do_too(caller):
    if not shutil.which("micromamba"):
        pytest.skip("needs micromamba")
    programs = caller.home / "programs"
    create = "micromamba create -qy -c conda-forge -p".split()
    subprocess.run([*create, str(programs), *NEWEST], check=True)
    library(caller.top / "docs", [f"{n % 30}/{n}" for n in range(900)], 4000)
    copy = "rclone --config= copy ../docs docs -q; cksum docs/*/* | cksum"
    lines = {**LINES, "rclone": f"({copy}; rm -r docs) >OUT"}
    check_copies(caller, lines, programs)
    whole = caller.check("cksum docs/*/* | cksum", caller.top)
    assert (caller.folder / "rclone.out").read_text() == whole


@pytest.mark.parametrize("script", [TIMER, CHILDREN], ids=["timer", "children"])
def test_a_copy_whose_call_may_have_failed_does_not_count(caller, script):
    copy_only = f'[ "$TMPDIR" = /.leoronic/tmp ] || {script}'
    with closed_gate(caller):
        task = add_all(caller, {"job": "hold; " + copy_only})["job"]
        start_copies(caller, 1)
        await_why(caller, task, "a signal has interrupted")
        caller.check("leoronic_drain")
    caller.check("leoronic_wait job")
