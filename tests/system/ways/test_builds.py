"""Builds whose compiler is `leoronic run gcc` give what local builds give."""

import re

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways

pytestmark = pytest.mark.slow

RUN = "leoronic__offer_to_programs; "
CROWD = "touch {1..300}.txt; "  # too many for a compile's index
MAKEFILE = """
CFLAGS = -I. -MMD -g
program: main.o a.o b.o c.o
\t$(CC) -o $@ $^
main.o: made.h
made.h:
\techo '#define MADE 100' >$@
-include *.d
"""
NINJA = """
rule cc
  command = leoronic run gcc -I../first -I../src -MD -MF $out.d $in -o $out
  depfile = $out.d
  deps = gcc
build program: cc ../src/main.c
"""
MAIN = '#include <stdio.h>\n#include <%s>\nint main() { printf("%%d\\n", %s); }\n'


@pytest.fixture(autouse=True)
def _programs():
    requires.programs("gcc", "make")


@in_ways(Way.FULL, Way.LOCAL)
def test_make_follows_generated_and_edited_headers(caller):
    (caller.folder / "Makefile").write_text(MAKEFILE)
    main = "extern int a, b, c;\n" + MAIN % ("made.h", "MADE + a + b + c")
    (caller.folder / "main.c").write_text(main)
    for name in "abc":
        (caller.folder / f"{name}.c").write_text(f"#include <x.h>\nint {name} = X;\n")
    make = RUN + "make -s -j4 CC='leoronic run gcc' && make -q && ./program"
    for edit, total in ("1", 103), ("2", 106), ("2 /* same objects */", 106):
        script = f"{CROWD} sleep 0.02; echo '#define X {edit}' >x.h; {make}"
        assert caller.sh(script) == (0, f"{total}\n", "")
    sums = caller.check("cksum *.o* *.d* program*")
    assert sums == caller.check("rm *.o* *.d* program*; make -s; cksum *.o *.d program")

    _, _, local = caller.sh("echo 'int a = ;' >a.c; make -s CC=gcc")
    code, out, err = caller.sh(make)
    unchecked = r"leoronic: .* It was not checked on .*\n"  # Its machine is drained.
    assert (code, out, re.sub(unchecked, "", err)) == (2, "", local)
    assert "error" in local
    assert caller.sh("make -q")[0] == 1


@in_ways(Way.FULL, Way.LOCAL)
def test_ninja_sees_each_change_above_its_directory(caller):
    requires.programs("ninja")
    caller.check("mkdir ../src ../first")
    (caller.top / "src/main.c").write_text(MAIN % ("x.h", "X"))
    (caller.folder / "build.ninja").write_text(NINJA)
    changes = [
        "echo '#define X 0' >../src/x.h",
        "echo '#define X 1' >../src/x.h",
        "echo '#define X 2' >../first/x.h; rm program",  # It was absent before.
        "mv ../first ../old; mkdir ../first; echo '#define X 3' >../first/x.h",
        "rm ../first/x.h; echo '#define X 4' >../x.h; ln -sf ../x.h ../src/x.h",
    ]
    for number, change in enumerate(changes):
        printed = caller.check(
            f"{RUN}sleep 0.02; {change}; ninja >&2; ninja; ./program"
        )
        assert printed == f"ninja: no work to do.\n{number}\n"


@in_ways(Way.FULL, Way.LOCAL)
def test_ccache_works_on_either_side(caller):
    requires.programs("ccache")
    (caller.folder / "a.c").write_text(MAIN % ("x.h", "X"))
    compilers = ["leoronic run ccache gcc"] * 2
    # The preprocessor then changes a file of the cache, which only this machine can do.
    compilers += ["leoronic_undrain &>/dev/null; ccache leoronic run gcc"] * 2
    compilers += ["CCACHE_PREFIX=leoronic ccache gcc"] * 2
    caller.expect_ways(caller.way, Way.LOCAL)
    for number, compiler in enumerate(compilers):
        script = f"{RUN}echo '#define X {number}' >x.h; {compiler} -I. -c a.c"
        assert caller.sh(script + " && gcc a.o && ./a.out") == (0, f"{number}\n", "")


@in_ways(Way.FULL)
def test_a_compile_into_tmp_or_for_this_processor_stays(caller):
    caller.check("leoronic_undrain; touch a.c; echo -march=native >flags")
    for line, count in {
        "run gcc -O2 -c a.c": 2,
        "run gcc -march=native -c a.c": 1,
        "run gcc -o /tmp/a.o -c a.c": 1,
        "run gcc @flags -c a.c": 1,
        "run 'gcc $CFLAGS -c a.c'": 1,
        "map gcc @flags -c -- a.c": 1,
        "run 'gcc @flags a.c && ./a.out'": 2,
    }.items():
        call = "leoronic " + line.replace(" ", " --dry-run ", 1)
        _, _, err = caller.sh(call, env={"CFLAGS": "-march=native"})
        assert err.count("would run on") == count, (line, err)
    caller.expect_ways()


@in_ways(Way.FULL, Way.LOCAL)
def test_a_compile_sees_the_directory_of_its_own_add(caller):
    """The first run fills the caches. The second waits for a named pipe."""
    gate = caller.shared / "gate"
    script = f"""{CROWD} echo 1 >x.h; mkfifo -m666 {gate}
        printf '#if __has_include("new.h")\\nnew\\n#endif\\n#include "x.h"\\n' >a.c
        leoronic_run gcc -E -P a.c
        for change in 'touch new.h' 'echo 2 >x.h; leoronic_run gcc -E -P a.c'; do
            leoronic_run 'gcc -E -P -include {gate} a.c' & exec 7>{gate}
            sleep 0.02; eval "$change"; exec 7>&-; wait $!; echo "exit $?"
        done
    """
    _, out, err = caller.sh(script)
    assert out.split("\n") == ["1", "1", "exit 0", "new", "2", "exit 1", ""], err
    assert "x.h has changed since the task was added" in err


@in_ways(Way.FULL, Way.LOCAL)
def test_ctrl_c_stops_every_compile_and_leaves_no_object(caller):
    gate = caller.shared / "gate"
    script = f"""{RUN} mkfifo -m666 {gate}; touch {{a..d}}.c; set -m
        make -s -j4 CC='leoronic run gcc -include {gate}' {{a..d}}.o &
        exec 7>{gate}; kill -INT -$!; wait
        until ! leoronic_get_queue --csv | grep -q 'waiting\\|running'; do :; done
        ls; make -s -j4 CC='leoronic run gcc' {{a..d}}.o; ls *.o
    """
    assert caller.sh(script)[1].split() == [n + e for e in (".c", ".o") for n in "abcd"]


@in_ways(Way.FULL, Way.LOCAL)
def test_a_compile_is_sent_only_what_it_names(caller):
    script = f"""{CROWD} mkdir inc skipped; echo skipped >.leoronicignore
        echo linked >../z.h; ln -s ../../z.h inc; echo ignored >skipped/y.h
        printf '#include <%s.h> /* like /usr/bin/passwd */\\n' y z >'a b.c'
        leoronic_run --dry-run gcc -I. -Iinc 'a b.c' | grep '^#'
        leoronic_run gcc -E -P -Iinc -Iskipped 'a b.c'
        echo piped | leoronic_run gcc -E -P -
    """
    printed = "# sends a b.c\n# sends inc\nignored\nlinked\npiped\n"
    assert caller.check(script) == printed


@in_ways(Way.FULL)
def test_a_set_id_program_in_a_source_keeps_no_build_at_home(caller):
    (caller.folder / "a.c").write_text('char *a = "/usr/bin/passwd";\n')
    assert caller.check("leoronic_run make -s a.o; ls") == "a.c\na.o\n"
    script = "mkdir ../bin; cp /bin/true ../bin/mine; PATH=${PWD%/*}/bin:$PATH\n"
    told = caller.sh(script + "leoronic_run --dry-run 'mine; passwd'")[2]
    assert caller.node.address in told and "in a plain workspace" in told
    assert caller.worker.address not in told


@in_ways(Way.PLAIN, Way.DIRECTORY)
def test_a_compile_for_a_weaker_way_is_sent_its_neighbours(caller):
    script = "touch a.c x.h; leoronic_run --dry-run gcc -c a.c"
    assert "# sends x.h" in caller.check(script)
    caller.expect_ways()


def test_caches_make_no_conflicts_and_scratch_files_get_advice(caller):
    line = "mkdir -p .pytest_cache/v; echo {} | tee .pytest_cache/v/nodeids >tmp.dat"
    code, out, err = caller.sh(f"leoronic_map '{line}' -- 1 2; ls .pytest_cache/v")
    assert (code, out) == (0, "nodeids\n") and "nodeids" not in err
    assert "tmp.dat" in err and "$TMPDIR" in err


@in_ways(Way.LOCAL)
def test_calls_from_xargs_say_once_what_they_send(caller):
    script = RUN + "echo 1 >a; echo a a | xargs -n1 leoronic run cat"
    assert caller.sh(script) == (0, "1\n1\n", "leoronic: sends a (2 bytes)\n")
    assert "sends a" in caller.sh(RUN + "command leoronic run cat a; :")[2]


@in_ways(Way.FULL, Way.LOCAL)
def test_a_script_keeps_its_many_neighbours_of_the_add(caller):
    script = f"""{CROWD} echo 'cat 7.txt; echo new >>8.txt; mv 9.txt 9.new' >s.sh
        for n in 1 2; do echo $n | tee 7.txt >9.txt; leoronic_run --mirror sh s.sh; done
        cat 8.txt 9.*
    """
    assert caller.check(script).split() == ["1", "2", "new", "new", "2"]


def test_a_compiler_gets_the_standard_input_that_it_asks_for(caller):
    # Where the worker has another architecture, only that option lets it compile.
    programs = "--programs node" if caller.way is Way.DIRECTORY else ""
    probe = f"leoronic run {programs} gcc -xc -c -o /dev/null - 2>/dev/null"
    (caller.folder / "configure").write_text(f"{probe} <<END\n$1\nEND\n")
    script = f"""{RUN} probe() {{ read -r _; {probe}; }}
        for source in 'int a;' faulty; do
            sh configure "$source"; echo $?
            {{ echo; sleep 0.2; echo "$source"; }} | probe; echo $?
        done"""
    assert caller.sh(script)[1].split() == ["0", "0", "1", "1"]
