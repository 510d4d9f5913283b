"""Which lines only compile, and what of their sources counts."""

import pytest

from commands.bash import compilers


@pytest.mark.parametrize(
    "line",
    [
        "gcc -c a.c",
        "cd src && /usr/bin/c++ -c a.cc 2>log",
        "nice -n5 ccache clang++-14 a.cc",
        "arm-none-eabi-gcc -c a.c; x86_64-linux-gnu-g++-12 a.o",
    ],
)
def test_these_only_compile(line):
    assert compilers.programs_if_compiling(line) and compilers.ignores_input(line)


@pytest.mark.parametrize(
    "line",
    [
        *("gcc a.c && ./a.out", "gcc $(./flags) a.c", "./gcc a.c", "$CC a.c", "make"),
        *("sudo gcc a.c", "xargs gcc", "llama-cpp -m x", "/home/ann/bench-gcc", ""),
    ],
)
def test_these_may_run_other_code(line):
    assert not compilers.programs_if_compiling(line)


@pytest.mark.parametrize("line", ["gcc -xc -", "cpp /dev/stdin", "gcc -xc '-' -o a"])
def test_a_compiler_may_read_its_input(line):
    assert not compilers.ignores_input(line)


@pytest.mark.parametrize(
    "line",
    [
        *("gcc -xc -c -o /dev/null - 2>/dev/null", "gcc -xc '-' && ./a.out"),
        *("ccache g++-12 -xc++ /dev/stdin", "f95 -xf95 -", "cpp -P | wc", "$CC -E -"),
        *("gcc $(cat flags) -xc - || echo no", "/opt/bin/arm-none-eabi-as -"),
    ],
)
def test_these_ask_for_standard_input(line):
    assert compilers.reads_input(line)


@pytest.mark.parametrize(
    "line",
    [
        *("gcc -S -o - a.c", "gcc -M -MF - a.c", "gcc $CFLAGS a.c", "cd -; gcc a.c"),
        *("gcc -xc - <a.c", "gcc -E - <<<x", "echo | gcc -E -", "cat -", "cpp a.c"),
        *("cpp --version", "{ gcc -xc -; } <a.c", "(cd b; gcc -xc -) <a.c"),
    ],
)
def test_these_leave_it_to_a_surrounding_loop(line):
    assert not compilers.reads_input(line)


def test_only_includes_count():
    source = '# include <../x.h>\r\nchar *p = "/usr/bin/passwd"; // ~/notes\n'
    assert compilers.includes_in(source) == '#include "../x.h"\n'
