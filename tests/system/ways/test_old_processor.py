"""A worker whose processor lacks some of the caller's features. vm/ has a real one."""

import platform
import shlex
import time
from pathlib import Path

import pytest

from records import features
from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import copy_program, until

pytestmark = pytest.mark.slow
elsewhere = in_ways(Way.FULL, Way.DIRECTORY, Way.PLAIN)
OLDER = """

def processor_features():
    newer = ["sse4_2", "avx2"] * (os.environ.get("USER") == "ann")
    return features.text_of(["sse2", *newer])
"""


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    requires.as_root(True, "needs two users")
    program = copy_program(tmp_path_factory.mktemp("older") / "leoronic")
    with (program / "node/software/system.py").open("a") as file:
        file.write(OLDER)
    return program


@elsewhere
def test_sigill_anywhere_in_a_task_fails_it_and_names_the_processor(caller):
    line = "sh -c 'kill -ILL $$' 2>/dev/null | sort >out"
    code, _, err = caller.sh(
        f"leoronic_run --retries 0 {line!r}".replace("$$", "\\$\\$")
    )
    assert code == 132 and "its processor is too old for" in err, err
    assert "-march=native" in err and not (caller.folder / "out").exists()
    assert caller.check("leoronic_run 'echo a | sort; (sleep 0.1 & wait)'") == "a\n"


@in_ways(Way.FULL)
def test_a_program_that_is_marked_as_newer_moves_to_the_caller(caller):
    requires.programs("cc")
    if platform.machine() != "x86_64":
        pytest.skip("needs x86-64")
    (caller.folder / "p.c").write_text('int main() { __builtin_puts("ran"); }')
    caller.check("cc -Wl,-z,x86-64-v2 -o p p.c; leoronic_add --name j './p | cat >out'")
    why = lambda: caller.check("leoronic_why j")  # noqa: E731
    until("it is void", lambda: "its processor is too old for p" in why())
    caller.check("leoronic_undrain; leoronic_wait j")
    assert (caller.folder / "out").read_text() == "ran\n"
    caller.expect_ways(Way.LOCAL)


@in_ways(Way.FULL)
def test_a_refusal_on_stderr_is_void_and_other_failures_are_suspect(caller):
    line = "echo NumPy was built with baseline optimizations >&2"
    code, _, err = caller.sh(f"leoronic_run --retries 0 '{line}'")
    assert code == 132 and "too old for NumPy" in err, err
    code, _, err = caller.sh("leoronic_run 'exit 3'")
    assert code == 3 and "It was not checked on" in err, err


@in_ways(Way.FULL)
def test_sigill_among_short_tasks_fails_only_its_own(caller):
    (caller.folder / "job").write_text("[ $1 != 37 ] || kill -ILL $$; echo $1")
    call = "leoronic_map --programs any --retries 0 'sh job {} | cat' ::: {1..60}"
    code, out, err = caller.sh(call)
    assert out.split() == [str(n) for n in range(1, 61) if n != 37]
    assert code == 1 and "[37]" in err and "too old" in err, err
    caller.expect_ways(Way.FULL, *caller.ways_used() & {Way.DIRECTORY})


@in_ways(Way.PLAIN)
def test_a_monitored_task_is_paused_and_resumed(caller):
    beat, gate = caller.shared / "beat", caller.shared / "gate"
    line = f"until [ -e {gate} ]; do echo $$ >>{beat}; sleep 0.02; done"
    caller.check(f"leoronic_add --name j {shlex.quote(line)}")
    until("it runs", lambda: beat.exists() and beat.read_text())
    status = Path("/proc", beat.read_text().split()[0], "status")
    assert "TracerPid:\t0\n" not in status.read_text()
    caller.check(f"leoronic_pause {caller.worker.address}")

    def stands_still():
        before = beat.read_text()
        time.sleep(0.5)
        return beat.read_text() == before and "stop" in status.read_text()

    until("it is frozen", stands_still)
    gate.touch()
    caller.check(f"leoronic_resume {caller.worker.address}; leoronic_wait j")


def test_only_a_processor_of_the_same_family_with_fewer_features_is_older():
    old, new = (
        features.text_of(["sse2", "aes"]),
        features.text_of(["sse2", "aes", "avx"]),
    )
    assert features.is_older(old, new)
    assert not (features.is_older(new, old) or features.is_older(new, new))
    assert not features.is_older(features.text_of(["asimd", "aes"]), new)
    pi_2 = features.text_of("vfp vfpv3 vfpv4 vfpd32 neon idiva".split())
    pi_4 = features.text_of(["fp", "asimd", "crc32"])  # also for 32-bit programs
    assert features.is_older(pi_2, pi_4) and not features.is_older(pi_4, pi_2)
    assert not (features.is_older("", new) or features.is_older(old, ""))
    assert features.text_of(["sse2", "aes", "hypervisor", "md_clear"]) == old
