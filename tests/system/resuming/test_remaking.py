"""Results that are missing, that are made again, or that several tasks copy."""

import subprocess

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import SMALL_LIMIT, Gate, await_bound, library
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
SETTINGS_OF_NODES = SMALL_LIMIT
SETUP = "mkdir out ../out; echo 1 >a; echo 2 >b\n"


def check_remaking(caller, line, result, **more):
    """Remove the result of each value in turn; skip it, and then make it again."""
    call = f"leoronic_map --resume %s '{line}; echo {{}}' -- a b\n"
    assert caller.check(call % "", **more) == "a\nb\n"
    await_bound(caller.node, caller.worker)
    skip = call % "--skip-missing"
    for value in "ab":
        path = result.format(value)
        code, out, err = caller.sh(f"mv {path} ../moved{value}; {skip}", **more)
        assert (code, out) == (0, "") and "changed" not in err, err
        assert f"/{value}" in err
        script = call % "" * 2 + f"diff -r {path} ../moved{value}"
        assert caller.check(script, **more) == value + "\n"


@pytest.mark.parametrize(
    "line",
    [
        "cp {} out/",
        extra("yes {} | head -c 2M >out/{}"),
        extra("mkdir out/{}; yes {} | head -c 2M | split -b 200k - out/{}/"),
        extra("ln -s nowhere {}.link; cp {} out/{}"),
    ],
)
def test_a_missing_result_is_named_or_made_again(caller, line):
    caller.check(SETUP)
    check_remaking(caller, line, "out/{}")


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize(
    "line",
    [
        "cp {} ../out/{}",
        extra("yes {} | head -c 2M >../out/{}"),
        extra("cp -t ../out {}"),
        extra("cd ../out; cat ../work/{} >{}.tmp; mv {}.tmp {}"),
        extra("dd status=none if={} of=../link/{}"),
        extra("mkdir -p ../out/{}; split {} ../out/{}/"),
    ],
)
def test_the_same_holds_outside_the_directory(caller, line):
    caller.check(SETUP + "ln -s out ../link")
    check_remaking(caller, line, "../out/{}")


@pytest.mark.extra
@pytest.mark.parametrize("folder", ["out", "../out"])
@pytest.mark.parametrize(
    "way, from_ghost", [(Way.LOCAL, False), (Way.FULL, False), (Way.FULL, True)]
)
def test_and_for_results_that_replaced_earlier_ones(caller, folder, from_ghost):
    library(caller.folder, "ab", 2 << 20)
    first = f"mkdir {folder}; leoronic_map 'echo old >{folder}/{{}}' -- a b"
    caller.check(first, from_ghost=from_ghost)
    line = f"cp {{}} {folder}/{{}}"
    check_remaking(caller, line, folder + "/{}", from_ghost=from_ghost)


@pytest.mark.extra
@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize("path", ["out/{}", "../out/{}"])
def test_a_result_that_the_latest_task_left_alone_is_made_again(caller, path):
    call = f"leoronic_map %s 'test -e {path} || tee {path} <{{}}' -- a b\n"
    script = SETUP + call % "" * 2 + f"rm {path.format('a')}\n" + call % "--remake" * 2
    assert caller.check(script).split() == ["1", "2", "1"]


@pytest.mark.extra
@in_ways(Way.FULL, Way.DIRECTORY)
def test_a_result_on_a_mount_that_both_machines_share_is_made_again(caller):
    def on_both(*words):
        for node in caller.node, caller.worker:
            subprocess.check_call(["nsenter", "-t", str(node.pid), "--mount", *words])

    on_both("mount", "--bind", str(caller.shared), "/mnt")
    call = "leoronic_map --remake 'tee /mnt/{} <{}' -- a b\n"
    assert caller.check(f"{SETUP}{call}rm -f /mnt/a; {call * 2}") == "1\n2\n1\n"
    on_both("umount", "--lazy", "/mnt")


@pytest.mark.extra
@in_ways(Way.LOCAL)
def test_temporary_files_and_caches_are_no_results(caller):
    line = "mkdir -p __pycache__; echo | tee $TMPDIR/{} __pycache__/m.pyc"
    call = f"leoronic_map --remake '{line}' -- a; rm -rf __pycache__\n"
    assert caller.check(call * 2) == "\n"


@pytest.mark.parametrize("way", [Way.LOCAL, extra(Way.FULL), extra(Way.PLAIN)])
def test_remake_does_not_convert_a_file_twice(caller):
    call = "leoronic_map --remake 'echo x >>{}; echo log >out/{}' -- a b; cat a\n"
    _, out, err = caller.sh(f"{SETUP}{call}rm out/a; {call}")
    assert out == "1\nx\n" * 2 and "out/a changed or is gone" in err, err
    assert caller.check(f"echo 1 >a; {call}cat out/a") == "1\nx\nlog\n"
    assert caller.check(call.replace("--remake", "")) == "1\nx\nx\n"


# --- replacing results outside the directory ------------------------------------------


def at_home(caller, script):
    """Run a script's tasks on the caller's machine, and forget them."""
    worker = caller.worker.address
    caller.check(f"leoronic_undrain; leoronic_drain {worker}; {script}")
    caller.reset()


@in_ways(Way.FULL)
@pytest.mark.parametrize(
    "line",
    [
        "cat {} v >../out/{}",
        extra("rm -f ../out/{}; cat {} v >../out/{}"),
        extra("cat {} v >../out/{}.tmp; mv ../out/{}.tmp ../out/{}"),
        extra("cat {} v >../out/{}; truncate -s 2M ../out/{}"),
    ],
)
def test_a_worker_replaces_results_that_any_machine_has_made(caller, line):
    call = f"leoronic_map '{line}' -- "
    caller.check(f"{SETUP}echo old >v; {call} b")
    at_home(caller, f"{call} a; {call} a")
    for word in "new", "end":
        out = caller.check(f"echo {word} >v; {call} a b; cat ../out/[ab]*")
        assert out.replace("\0", "").split() == ["1", word, "2", word]
    assert not list(caller.top.glob("out/*.*"))


@pytest.mark.extra
@in_ways(Way.FULL)
@pytest.mark.parametrize(
    "script, expected",
    [
        ("echo 7 >../out/a; leoronic_map 'echo x >>../out/{}' -- a", "7 x"),
        ("leoronic_map 'echo {} >>../out/a' -- x x x", "1 x x x"),
        ("leoronic_map 'echo x >../out/a; : {}' -- 1 2 3", "x"),
        ("leoronic_run 'echo x >>../out/a'", "1 x"),
    ],
)
def test_an_edited_result_or_a_common_one_ends_as_in_a_loop(caller, script, expected):
    gate = Gate(caller)
    gate.open()
    caller.check(SETUP + "leoronic_run cp b ../out/a; leoronic_run cp a ../out/a")
    script = script.replace("'echo", f"'{gate.line}; echo")
    began = f"until test -e {caller.shared}/began; do sleep 0.05; done"
    out = caller.check(f"{script} & {began}; leoronic_undrain; wait $!; cat ../out/*")
    assert out.split() == expected.split()
    caller.allow_any_way()


@pytest.mark.extra
@in_ways(Way.FULL)
@pytest.mark.parametrize("is_from_home", [False, True])
def test_a_result_that_is_edited_during_the_task_is_kept(caller, is_from_home):
    gate = Gate(caller)
    first = SETUP + "leoronic_run cp a ../out/a"
    at_home(caller, first) if is_from_home else caller.check(first)
    line = "echo x >../out/{}; " + gate.line
    caller.check(f"leoronic_map --no-wait --name j '{line}' -- a")
    gate.await_start()
    caller.check("cd ../out; touch -r a ../t; echo 7 >a; touch -r ../t a")
    gate.open()
    assert caller.sh("leoronic_wait j")[0] == 1
    assert caller.check("cat ../out/a ../out/a.1") == "7\nx\n"


@pytest.mark.extra
@in_ways(Way.FULL, Way.LOCAL)
@pytest.mark.parametrize("path, value", [("{}", "../out/a"), ("../out/{}", "a")])
def test_a_pass_over_results_is_repeated_only_for_new_ones(caller, path, value):
    make = "leoronic_map 'cp {} ../out/{}' -- a\n"
    tag = f"leoronic_map --remake 'sed -i s/^/x/ {path}' -- {value}; cat ../out/*\n"
    assert caller.check(SETUP + (make + tag * 2) * 2) == "x1\n" * 4
    if path == "{}":
        assert caller.check(tag.replace("--remake", "--remake --env A=1")) == "x1\n"


@pytest.mark.extra
@in_ways(Way.FULL)
def test_a_failure_keeps_the_earlier_result_and_its_retry_stays_on_the_worker(caller):
    caller.check(SETUP + "leoronic_run cp a ../out/")
    line = "cat b >../out/{}; grep -q 3 b"
    assert caller.sh(f"leoronic_map --name job '{line}' -- a b")[0] == 1
    caller.check("echo 3 >b; leoronic_retry job; leoronic_wait job")
    found = {path.name: path.read_text() for path in caller.top.glob("out/*")}
    assert found == {"a": "3\n", "b": "3\n", "a.1": "2\n"}


# --- equal results --------------------------------------------------------------------

ALBUM = ["A/1.flac", "A/2.flac", "A/3.flac", "A/cover.jpg"]
COPIES = [
    ("cp -n {//}/cover.jpg TO/{//}/", 100, 1),
    extra("cp -n {//}/cover.jpg TO/{//}/", 2 << 20, 1),
    extra("cp {//}/*.jpg TO/{//}/folder.jpg", 100, 1),
    extra("sh copy.sh {} TO", 100, 1),
    extra("cat {//}/cover.jpg >>TO/A/cover.jpg", 100, 3),
    extra("cat {//}/cover.jpg | tee -a TO/A/all >/dev/null", 100, 3),
    extra("sh append.sh {//}/cover.jpg TO/A/all", 100, 3),
]


def check_copies(caller, to, line, size, count):
    cover = library(caller.folder, ALBUM, size)["A/cover.jpg"]
    (caller.folder / "copy.sh").write_text('cp -n "${1%/*}/cover.jpg" "$2/${1%/*}"')
    (caller.folder / "append.sh").write_text('cat "$1" >>"$2"')
    line = f"mkdir -p TO/{{//}}; {line}".replace("TO", to)
    caller.check(f"leoronic_map '{line}' -- A/*.flac")
    found = [path.read_bytes() for path in (caller.folder / to / "A").iterdir()]
    assert found == [cover * count]


@pytest.mark.parametrize("line, size, count", COPIES)
def test_equal_copies_count_once_but_equal_appends_do_not(caller, line, size, count):
    check_copies(caller, "phone", line, size, count)


@pytest.mark.extra
@in_ways(Way.FULL)
@pytest.mark.parametrize("line, size, count", COPIES)
def test_so_are_copies_outside_the_directory(caller, line, size, count):
    check_copies(caller, "../phone", line, size, count)


@pytest.mark.extra
@in_ways(Way.FULL)
@pytest.mark.parametrize("copy", ["cp -n", "cp", "cp -p"])
def test_a_copy_that_the_home_has_made_meanwhile_is_no_conflict(caller, copy):
    gate = Gate(caller)
    (caller.folder / "gate.sh").write_text(gate.line)
    line = f"{copy} b ../out/; sh gate.sh; {copy} a ../out/; : {{}}"
    caller.check(f"{SETUP}leoronic_map --no-wait '{line}' -- 1 2")
    gate.await_start()
    caller.check("cp a b ../out/")
    gate.open()
    assert caller.check("leoronic_wait --timeout 20; ls ../out") == "a\nb\n"
