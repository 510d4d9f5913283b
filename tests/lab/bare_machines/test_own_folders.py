"""A user's folders are hers wherever they are, and on whichever file system."""

import pytest

from tests.support.clusters.nodes import await_component
from tests.support.machines.bare_lan import Setup, bare_lan

pytestmark = [pytest.mark.ci, pytest.mark.timeout(1200)]  # with debootstrap
# Each command has mounts of its own, and so gets equal file systems in a and b.
MOUNTS = """
mount --bind /home/ann/opt /opt; mount --bind /home/ann/var /var/opt
for each in a:1000 b:5000; do
    mount -t tmpfs -o mode=755 none /home/ann/${each%:*}
    head -c ${each#*:} /dev/zero >/home/ann/${each%:*}/f
done
exec "$@"
"""


@pytest.fixture(scope="module")
def laptop():
    with bare_lan(Setup(), rate="", is_drained=False) as lan:
        laptop = lan.first
        for top in ("opt/proj", "var/home/ann"):
            (laptop.user_home / top).mkdir(parents=True)
            laptop.own(laptop.user_home / top)
        laptop.check("mkdir ~/a ~/b")
        as_user = laptop.prefix.index("setpriv")
        laptop.prefix[as_user:as_user] = ["sh", "-ec", MOUNTS, "sh"]
        laptop.restart()
        await_component(lan.all)
        lan.drain_callers()
        yield laptop


@pytest.mark.parametrize("place", ["cd /opt/proj", "HOME=/var/opt/home/ann; cd"])
def test_her_folder_below_a_system_folder_has_data_and_takes_results(laptop, place):
    script = f"""{place}; mkdir work out; cd work; echo 'cat ../data .rate' >s.sh
        again() {{ leoronic_map --resume 'sh s.sh {{}}' -- 1; }}
        echo 1 >../data; echo a >.rate; again; again
        echo 22 >../data; again; echo bb >.rate; again
        leoronic_run 'echo result >../out/r'; cat ../out/r"""
    assert laptop.check(script).split() == "1 a 22 a 22 bb result".split()


def test_files_on_two_file_systems_have_distinct_inode_numbers(laptop):
    assert len(set(laptop.check("stat -c %i ~/a/f ~/b/f").split())) == 1
    assert laptop.check("leoronic_run 'du -cb ~/a/f ~/b/f'").endswith("6000\ttotal\n")
    script = "cd; echo 'du -cb a/f b/f' >s.sh; leoronic_run sh s.sh"
    assert laptop.check(script).endswith("6000\ttotal\n")
