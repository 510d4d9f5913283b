"""A worker whose programs are of another architecture. vm/ has real ones."""

import shutil

import pytest

from records.ways import Way
from tests.support import requires
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import copy_program, until

pytestmark = pytest.mark.slow
FOREIGN = """

if os.environ.get("USER") == "bob":
    native_code = architecture = lambda: "riscv64"
"""
# The name is computed and hidden, so that file is not sent.
HIDDEN = 'echo "$(./$(echo yas. | rev) hello 2>&- | wc -c)" >out'


@pytest.fixture(scope="module")
def program_of_users(tmp_path_factory):
    requires.as_root(True, "needs two users")
    program = copy_program(tmp_path_factory.mktemp("foreign") / "leoronic")
    with (program / "node/software/system.py").open("a") as file:
        file.write(FOREIGN)
    return program


def await_reason(caller, text):
    until(text, lambda: text in caller.check("leoronic_why j"))


@in_ways(Way.DIRECTORY, Way.PLAIN)
def test_by_default_no_task_runs_there(caller):
    caller.check(f"cp {shutil.which('echo')} .say")
    (caller.folder / "s.sh").write_text(HIDDEN)
    caller.check("LEORONIC_PROGRAMS= leoronic_add --name j bash s.sh")
    await_reason(caller, "the job uses the programs of")
    caller.check("leoronic_undrain; leoronic_wait j")
    assert (caller.folder / "out").read_text() == "6\n"
    caller.expect_ways(Way.LOCAL)


@in_ways(Way.DIRECTORY)
def test_its_compilers_are_used_only_if_the_task_asks_for_its_programs(caller):
    requires.programs("cc")
    (caller.folder / "a.c").write_text("int a;")
    caller.check("leoronic_run --programs node 'cc -c a.c; true'; rm a.o")
    caller.check("leoronic_add --name j 'cc -c a.c; true'")
    await_reason(caller, "it lacks a compiler for ")
    caller.check("leoronic_cancel j")
    assert not (caller.folder / "a.o").exists()
