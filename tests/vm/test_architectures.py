"""ARM and 32-bit machines with their own kernels, as callers and as workers."""

import shlex

import pytest

from tests.support.clusters.large_data import MAKE_OVER_4_GIB
from tests.support.helpers import until
from tests.support.machines.old_computer import (
    PHOTOS,
    Debian,
    User,
    old_computer,
    two_emulated,
)

ARM = Debian("bookworm", "arm64")
TOOLS = "imagemagick", "gcc", "libc6-dev"
ARM_LAPTOP = ARM._replace(packages=TOOLS, memory_mb=1024)
OTHERS = {
    "aarch64": ARM,
    "armv7l": Debian("bookworm", "armhf"),
    "i686": Debian("bookworm", "i386"),
}
# Perl does not copy where a rename fails. Hidden folders are in a view's lower layer.
RENAMES = """mkdir -p ~/r/w/.d/e && cd ~/r/w && echo a >.d/e/a
leoronic_run --mirror perl -e 'rename ".d", "new"; rename "new/e/a", "b"'
find . | sort | xargs"""
ACROSS = (
    """cd ~/r/w; leoronic_run 'echo c >c; perl -e "rename q(c), q(../c)"'; cat ../c"""
)
# The second answer is right only if the worker's monitor has seen the child's read.
POOL = """mkdir calls; cd calls; PYTHONPATH=PROGRAM/python python3 - <<'END'
import leoronic, pathlib, subprocess
with leoronic.Cluster("named") as pool:
    for text in "12":
        pathlib.Path(".k").write_text(text)
        print(pool.submit(subprocess.getoutput, "cat $(printf '\\\\56k')").result())
END"""
# The original never ends, so only a copy on the laptop can.
LATE = """echo >&2; [[ $LEORONIC_NODE != old2* ]] || sleep 3000
t=$(mktemp -d); seq 3 | sort -r >$t/a; perl -e 'rename shift, "out"' $t/a; rm -r $t
"""
# All of it would take an hour here. lab/bare_machines/test_32_bits.py sends it both
# ways.
READ_PARTS = """leoronic_map --no-copy \\
 'stat -c %s in; dd if=in bs=1M skip={} count=1 status=none | head -1' -- 2049 4097"""
PARTS = f"{4100 << 20}\nmark 2049\n{4100 << 20}\nmark 4097\n"
HIDDEN = './$(printf "\\56say") 2 2>&- | cat >2'  # The file .say is not sent.


def await_reason(user, job, text):
    why = f"leoronic_why {job}"
    until(text, lambda: text.encode() in user.laptop.sh(why)[1], 600)
    return user(why)


def check_pool(user):
    program = shlex.quote(str(user.laptop.program))
    assert user(POOL.replace("PROGRAM", program)).endswith("1\n2\n")


@pytest.fixture(scope="class")
def machines():
    with two_emulated(ARM_LAPTOP, ARM) as (laptop, old2):
        user = User(laptop)
        said = user("leoronic_join --install bob@old2; leoronic_drain")
        assert "starts at boot" in said and "; can use your programs" in said
        yield user, old2
        user.leave(old2)


class TestAmongArmMachines:
    """The tests run in this order, on the same two machines."""

    @pytest.fixture
    def user(self, machines):
        machines[0]("leoronic_drain")
        return machines[0]

    def test_a_bare_machine_uses_the_laptops_programs(self, user):
        user(PHOTOS)
        assert "all is well" in user("leoronic_doctor")

    def test_renames_work_in_a_view(self, user):
        assert user(RENAMES).endswith(". ./b ./new ./new/e\n")
        assert user(ACROSS).endswith("c\n")

    def test_a_pool_notices_what_its_calls_read(self, user):
        check_pool(user)

    def test_a_sealed_copy_wins_unless_it_has_an_effect(self, user):
        for job, more in ("effect", "echo x >/tmp/$RANDOM\n"), ("harmless", ""):
            script = shlex.quote(LATE + more)
            user(f"mkdir {job}; cd {job}; echo {script} >s.sh; leoronic_drain")
            user(f"cd {job}; leoronic_add --name {job} bash s.sh")
            await_reason(user, job, "is running on old2")
            user("leoronic_undrain")
            if more:
                await_reason(user, job, "was dropped: it writes to /tmp/")
                user(f"leoronic_cancel {job}; [ ! -e {job}/out ]")
        assert user("leoronic_wait harmless; cat harmless/out").endswith("3\n2\n1\n")

    def test_a_task_outlasts_a_reboot_and_a_power_cut(self, user, machines):
        user.outlast_faults(machines[1])

    def test_both_are_updated(self, user):
        user.update()
        user(PHOTOS)


@pytest.mark.parametrize("architecture", OTHERS)
def test_beside_an_x86_laptop_it_takes_what_it_has_the_programs_for(architecture):
    with old_computer(OTHERS[architecture]) as (laptop, old2):
        user = User(laptop, "export LEORONIC_PROGRAMS=any")
        said = user("leoronic_join bob@old2; leoronic_drain")
        assert f"another architecture: {architecture}" in said and "install" in said
        said = user("mkdir a; cd a; seq 2 >n; leoronic_run 'sort -r n; uname -m'")
        assert said.endswith(f"2\n1\n{architecture}\n")
        assert user(RENAMES).endswith(". ./b ./new ./new/e\n")
        assert user(MAKE_OVER_4_GIB + READ_PARTS).endswith(PARTS)
        check_pool(user)

        user("cd a; leoronic_add --name lacks 'figures n >m'")
        assert "to use old2, install figures there" in user("leoronic_why lacks")
        old2.check("cp /bin/cat /usr/local/bin/figures", "root")
        assert user("leoronic_wait lacks; cat a/m").endswith("1\n2\n")

        user("mkdir p; cd p; cp /bin/echo say; leoronic_add --name named './say 1 >1'")
        user(f"mkdir h; cd h; cp /bin/echo .say; echo {shlex.quote(HIDDEN)} >s")
        user("cd h; LEORONIC_PROGRAMS= leoronic_add --name hidden bash s")
        await_reason(user, "named", "it lacks the architecture")
        await_reason(user, "hidden", "the job uses the programs of")
        user("leoronic_undrain; leoronic_wait")
        assert user("cat p/1 h/2") == "1\n2\n"
        user.leave(old2)
