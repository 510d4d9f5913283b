"""Which lines build for the processor that they run on."""

import os

import pytest

from commands.software.native_flags import builds_for_processor

ENVIRON = {"CFLAGS": "-O2 -march=native", "ARCH": "native", "MORE": "@flags"}


@pytest.fixture
def top(tmp_path):
    (tmp_path / "sub").mkdir()
    for name in ("flags", "my flags", "sub/own"):
        (tmp_path / name).write_text('-O2\r\n"-march=native"\r\n')
    (tmp_path / "outer").write_text("-g @flags")
    (tmp_path / "loop").write_text("-O2 @loop")
    os.mkfifo(tmp_path / "fifo")
    return str(tmp_path)


@pytest.mark.parametrize(
    "line",
    [
        *("gcc @flags a.c", "gcc @outer", "gcc '@my flags'", "gcc @my\\ flags"),
        *("cd sub && gcc @own", "cd sub; gcc @../flags", "gcc $(cat flags)"),
        *("gcc $CFLAGS", 'gcc "${CFLAGS:--O}"', "gcc -march=$ARCH", "$CC $MORE"),
        *("f95 -march=native", "mpif90 -mcpu='native'", "rustc -Ctarget-cpu=native"),
        *("gcc $CFLAGS -c a.c && ar r a.a a.o", "make CFLAGS=-march=native"),
    ],
)
def test_the_flag_is_found(line, top):
    assert builds_for_processor(line, top, ENVIRON, ())


@pytest.mark.parametrize(
    "line",
    [
        *("gcc -march=x86-64 native.c", "gcc @loop @fifo @absent @sub", "mail a@flags"),
        *("gcc $CFLAGS a.c && ./a.out", "gcc @flags -o b/a a.c; nice b/a"),
    ],
)
def test_other_lines_may_run_anywhere(line, top):
    assert not builds_for_processor(line, top, ENVIRON, ())


def test_a_variable_counts_if_a_makefile_reads_it(top):
    assert builds_for_processor("make", top, ENVIRON, ["CFLAGS"])
    assert not builds_for_processor("make", top, ENVIRON, ["LDFLAGS"])
