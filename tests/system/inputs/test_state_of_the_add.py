"""A task sees its directory as it was at the add, however large that is, or fails."""

import os

import pytest

from records.ways import Way
from tests.support.clusters.every_way import VIEWS, in_ways

pytestmark = pytest.mark.slow


def added_before(caller, line, change):
    """Return a script that changes something between the add and the run."""
    node = caller.worker.address
    return (
        f"leoronic_drain {node} >&2; id=$(leoronic_add '{line}'); {change}\n"
        f"leoronic_undrain {node} >&2; leoronic_wait $id && leoronic_get_output $id\n"
    )


@in_ways(*VIEWS)
@pytest.mark.parametrize("place", ["touch {1..5100}.jpg", "export HOME=$PWD"])
def test_a_file_that_was_removed_after_the_add_is_named(caller, place):
    caller.check("echo 'cat z/.rate || echo default' >s.sh")
    for removed in ("z/.rate", "z"):
        script = f"{place}; mkdir -p z; echo 9 >z/.rate\n"
        code, _, err = caller.sh(
            script + added_before(caller, "sh s.sh", "rm -r " + removed)
        )
        assert code == 1 and "z/.rate has changed since the task was added" in err


@pytest.mark.parametrize("place", ["touch {1..5100}.jpg", "export HOME=$PWD"])
def test_a_file_that_came_after_the_add_is_absent(caller, place):
    script = f"{place}; mkdir notes; echo a | tee notes/a >notes/b\n"
    change = "echo c >notes/c; mkdir notes/d; rm notes/b"
    script += added_before(caller, "tar czf b.tgz notes", change)
    assert caller.check(script + "tar tf b.tgz | sort") == "notes/\nnotes/a\nnotes/b\n"


@in_ways(*VIEWS)
def test_a_call_that_waits_sees_a_folder_that_it_lists_late_as_at_the_add(caller):
    caller.check("mkdir .z; touch .z/{1..300}; echo 9 >.z/rate; echo 8 >../other")
    caller.check("ln -s ../../other .z/link; echo 'cat .z/[rl]*; ls .z | wc -l' >s.sh")
    node = caller.worker.address

    def run_with(change):
        return caller.sh(f"""
            leoronic_drain {node} >&2; leoronic_run sh s.sh &
            until leoronic_get_queue --csv waiting | grep -q s.sh; do sleep 0.05; done
            {change}; leoronic_undrain {node} >&2; wait $!
        """)

    assert run_with("touch .z/new")[:2] == (0, "8\n9\n302\n")
    for change in "echo 7 >.z/rate", "rm .z/rate":
        code, _, err = run_with(change)
        assert code == 1 and ".z/rate has changed since the task was added" in err


@pytest.mark.extra
@in_ways(*VIEWS)
def test_a_folder_that_is_listed_by_names_alone_is_as_at_the_add(caller):
    caller.check("seq 32000 | xargs touch; echo a >9998; ln -s 9998 link; mkdir sub")
    caller.check("echo 'cat link n$()ew; ls | cksum' >s.sh")
    caller.check("echo 'find . ! -empty ! -type d | sort' >>s.sh")
    expected = caller.check("sh s.sh")
    assert caller.check(added_before(caller, "sh s.sh", "echo b >new")) == expected
    for change in ("echo b >9998", "rm 9998"):
        code, _, err = caller.sh(added_before(caller, "sh s.sh", change))
        assert code == 1 and "9998 has changed since the task was added" in err


LARGE = "touch {1..5100}.jpg\n"
TAG = """tag() {
    python3 -c 'import os, sys; os.setxattr(sys.argv[1], "user.tag", b"1")' "$1"
}
"""


def changed_midway(caller, before, change, after):
    """Return a script that changes something between two parts of one attempt."""
    began, gate = caller.shared / "began", caller.shared / "gate"
    wait = f"touch {began}; until [ -e {gate} ]; do sleep 0.05; done"
    (caller.folder / "s.sh").write_text(f"{before}\n{wait}\n{after}\n")
    return (
        f"rm -f {began} {gate}; id=$(leoronic_add --retries 0 sh s.sh)\n"
        f"until [ -e {began} ]; do sleep 0.05; done; {change}; touch {gate}\n"
        "leoronic_wait $id && leoronic_get_output $id\n"
    )


@in_ways(*VIEWS)
def test_a_folder_or_link_that_was_swapped_after_the_add_is_named(caller):
    caller.check(
        f"{LARGE}{TAG}for d in a b c d/in e/in f g h i; do mkdir -p $d\n"
        "echo $d >$d/.f; done; tag g/.f; ln -s c .link\n"
        "echo 'cat $(echo $1 | tr A-Z a-z)/.f || :' >s.sh"
    )
    script = f"""
        leoronic_drain {caller.worker.address}
        leoronic_map --no-wait --name job sh s.sh -- A D/IN F H .LINK >&2
        mv a was; mv b a; mv d old; ln -s e d; mv g/.f f; : >h/.f; ln -sfn i .link
        leoronic_undrain {caller.worker.address}; leoronic_wait job
    """
    assert caller.sh(script)[0] == 1
    whys = caller.sh("".join(f"leoronic_why {id}\n" for id in caller.node.states()))[1]
    for path in "a/.f", "d/in/.f", "f/.f", "h/.f", ".link":
        assert f"{path} has changed since the task was added" in whys


def test_a_change_of_status_alone_fails_no_task(caller):
    script = f"{TAG}echo 1 | tee .a .b .c >.d; echo 'cat .a .b .c .d' >s.sh\n"
    change = "tag .a; chmod g+w .b; ln .c ../backup; touch -a .d"
    assert caller.check(script + added_before(caller, "sh s.sh", change)) == "1\n" * 4


@in_ways(Way.FULL, Way.LOCAL)
def test_a_new_attribute_is_harmless_on_a_file_that_no_index_has(caller):
    script = f"{LARGE}{TAG}echo 1 | tee .a >../b; echo 'cat .a ../b' >s.sh\n"
    script += added_before(caller, "sh s.sh", "tag .a; tag ../b")
    assert caller.check(script) == "1\n1\n"


@in_ways(Way.FULL, Way.LOCAL)
def test_a_file_that_is_half_read_may_get_an_attribute_but_no_other_bytes(caller):
    def script(change):
        made = f"{TAG}seq 900000 >.big; touch -d @5 .big\n"
        return made + changed_midway(caller, "head -1 .big", change, "tail -1 .big")

    assert caller.check(script("tag .big")) == "1\n900000\n"
    code, _, err = caller.sh(script("seq 900000 | tr 19 91 >.big; touch -d @5 .big"))
    assert code == 1 and ".big has changed since the task was added" in err


@in_ways(Way.FULL)
def test_a_task_keeps_the_version_of_a_system_file_that_it_saw_first(caller):
    for name in "passwd", "group":  # They are this machine's own; see user_cluster.py.
        path = f"/proc/{caller.node.pid}/root/etc/{name}"
        assert not os.path.samefile(path, f"/etc/{name}")
        os.chmod(path, 0o666)
    change = "echo new:x:7:7::: >>/etc/passwd; echo new:x:7: >>/etc/group"
    after = "grep -hc ^new: /etc/passwd /etc/group"
    script = changed_midway(caller, "test -s /etc/passwd", change, after)
    assert caller.check(script) == "0\n1\n"


@in_ways(Way.FULL)
def test_a_replaced_program_does_not_move_a_job_that_has_other_runs(caller):
    began, gate, done = (caller.shared / name for name in ("began", "gate", "done"))
    (caller.folder / "s.sh").write_text(f"""
        await() {{ until [ -e $1 ]; do sleep 0.05; done; }}
        ls ~/.tool >/dev/null; touch {began}$1
        if [ $1 = 1 ]; then await {done}
        else await {gate}; cat ~/.tool/table && touch {done}; fi
    """)
    script = f"""
        mkdir ~/.tool; echo old >~/.tool/table; leoronic_map sh s.sh -- 1 2 &
        until [ -e {began}1 -a -e {began}2 ]; do sleep 0.05; done
        echo newer >~/.tool/table; touch {gate}; wait $!
    """
    assert caller.check(script) == "newer\n"
