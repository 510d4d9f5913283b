"""An edit that keeps size and time is not lost, and a chmod is no edit (D17)."""

import os
from contextlib import ExitStack

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import Gate, library, sums
from tests.support.faults.disk_kinds import disk_of_kind

# Files that were fetched for dummies stay for minutes. With a limit of its own, this
# file shares no cluster with the tests that wait for copies to go.
SETTINGS_OF_NODES = {"LEORONIC_COPY_LIMIT": "1000000"}
LATER = "leoronic_map --no-copy --no-wait --name job"
OLD = "touch -d 2020-01-01"
UNSENT = "$(printf %x {})"  # Nothing but a run shows which file that is.
# How a line names the file `a`, and the value for that.
NAMINGS = {"in place": ("{}", "a"), "unsent": (UNSENT, "10")}
HARMLESS = {
    "chmod": "chmod -R u+rw .",
    "link": "mkdir ../seeds$$; ln ? ../seeds$$",
    "rename": "for f in ?; do mv $f ../away; mv ../away $f; done",
}
namings = pytest.mark.parametrize("name, value", NAMINGS.values(), ids=NAMINGS)
harmless = pytest.mark.parametrize("action", HARMLESS.values(), ids=HARMLESS)


def retag(path="a"):
    """Return a line that edits a file as `metaflac --preserve-modtime` does."""
    return f"printf TITLE | dd of={path} conv=notrunc status=none; {OLD} {path}"


@pytest.fixture
def on_disk(caller):
    """Return a function that makes an old file `a` on some kind of disk."""

    def make(kind, size=400_000):
        folder = caller.folder
        if kind != "local":
            disk = disk_of_kind(kind, caller.top / "disk", caller.uid)
            folder = stack.enter_context(disk).folder
        data = library(folder, "a", size)["a"]
        caller.check(f"{OLD} a", folder)
        return folder, data

    with ExitStack() as stack:
        yield make


def files_in(folder):
    return {path.name: sums(path.read_bytes()) for path in folder.iterdir()}


@namings
@pytest.mark.parametrize("kind", ["exFAT", "sshfs"])
def test_a_later_job_has_the_edit_and_keeps_no_backup(
    caller, on_disk, kind, name, value
):
    disk, data = on_disk(kind)
    call = "leoronic_map --no-copy '%s' -- " + value
    assert caller.check(call % f"md5sum <{name}", disk) == sums(data)
    caller.check(retag() + "\n" + call % f"echo tag >>{name}", disk)
    assert files_in(disk) == {"a": sums(b"TITLE" + data[5:] + b"tag\n")}


@pytest.mark.parametrize(
    "call",
    [
        "leoronic_map --pipepart a --block 1G 'head -c 5'",
        "leoronic_map --no-copy 'head -c {} a' -- 5 0",
    ],
    ids=["piece", "shared"],
)
@in_ways(Way.FULL, Way.PLAIN)
def test_a_later_job_has_the_edit_of_a_part(caller, on_disk, call):
    disk, _ = on_disk("sshfs")
    caller.check(f"seq 10000 99999 >a; {OLD} a", disk)
    assert caller.check(f"{call}; {retag()}; {call}", disk) == "10000TITLE"


@in_ways(Way.FULL)
def test_a_later_job_has_the_edit_of_a_file_outside_the_directory(caller, on_disk):
    on_disk("sshfs")
    call = "leoronic_run 'md5sum <../disk/a'; md5sum <../disk/a"
    lines = caller.check(f"{call}; {retag('../disk/a')}; {call}").splitlines()
    assert lines[0] == lines[1] != lines[2] == lines[3]


@namings
@pytest.mark.parametrize(
    "action", ["echo tag | cat %s - >t; mv t a", "mv %s b"], ids=["rewrite", "move"]
)
@pytest.mark.parametrize("kind", ["local", "exFAT", "sshfs"])
def test_an_edit_during_the_task_is_kept(caller, on_disk, kind, action, name, value):
    (disk, data), gate = on_disk(kind), Gate(caller)
    line = f"md5sum <{name} | grep -q {sums(data)[:32]} && {action % name} || exit"
    caller.check(f"{LATER} --mirror '{line}; {gate.line}' -- {value}", disk)
    gate.await_start()
    caller.check("ln a ../seed; " * (kind == "local") + retag(), disk)
    gate.open()
    code, _, err = caller.sh("leoronic_wait job", disk)
    result = {"b": sums(data)} if action[:2] == "mv" else {"a.1": sums(data + b"tag\n")}
    if (caller.way, kind) == (Way.LOCAL, "local") and (value == "a" or "a.1" in result):
        assert code == 1  # It has no copy, so it may have read a mixture.
        result = {}
    assert "changed" in err, err
    assert files_in(disk) == {"a": sums(b"TITLE" + data[5:]), **result}


@pytest.mark.parametrize("kind", ["exFAT", "sshfs"])
@in_ways(Way.LOCAL)
def test_a_short_task_replaces_a_large_file_without_a_backup(caller, on_disk, kind):
    disk, data = on_disk(kind, 30_000_000)
    caller.check("leoronic_map 'head -c 9 {} >new; mv new {}' -- a", disk)
    assert files_in(disk) == {"a": sums(data[:9])}


@in_ways(Way.LOCAL, Way.FULL)
def test_shared_files_are_compared_only_as_far_as_they_were_read(caller, on_disk):
    (disk, _), gate = on_disk("sshfs"), Gate(caller)
    caller.check(f"truncate -s 200M a b c; {OLD} a b c", disk)
    line = f"test {{}} = 2 || {{ head -qc 5 a b >new; rm a b c; {gate.line}; }}"
    wait = f"until test -e {caller.shared}/began; do sleep 0.05; done"
    edit = f"{wait}; {retag()}; touch {caller.shared}/go"
    err = caller.sh(
        f"({edit}) & leoronic_map --no-copy --mirror '{line}' -- 2 1", disk
    )[2]
    assert sorted(os.listdir(disk)) == ["a", "new"] and "a was not removed" in err, err


@in_ways(Way.LOCAL, Way.FULL)
def test_both_names_of_a_large_file_are_removed(caller):
    library(caller.folder, "a", 30_000_000)
    caller.check("ln a b; leoronic_run --no-copy --mirror 'rm a b'")
    assert not os.listdir(caller.folder)


@harmless
@pytest.mark.parametrize(
    "name, values", [("{}", "a b c"), (UNSENT, "10 11 12")], ids=NAMINGS
)
def test_a_new_status_does_not_disturb_a_job(caller, action, name, values):
    files, gate = library(caller.folder), Gate(caller)
    # A run on a dummy must not begin the action: a file that is away cannot be fetched.
    heads = " ".join(f"-e {sums(data[:9])[:32]}" for data in files.values())
    wait = f"md5sum <$f.n | grep -q {heads} || exit; {gate.line}"
    line = f"f={name}; {{ head -c 9; {wait}; cat; echo; }} <$f >$f.n; mv $f.n $f"
    call = f"--at-most 1 '{line}' -- {values}"
    caller.check(f"{LATER} {call}")
    gate.await_start()
    caller.check(action)
    gate.open()
    caller.check("leoronic_wait job")
    assert gate.starts == 3
    assert files_in(caller.folder) == {n: sums(d + b"\n") for n, d in files.items()}


@harmless
def test_a_new_status_does_not_have_a_result_converted_again(caller, action):
    files, call = library(caller.folder), "leoronic_map --resume 'echo >>{}' -- ?"
    caller.check(f"{call}; {action}; {call}")
    assert files_in(caller.folder) == {n: sums(d + b"\n") for n, d in files.items()}


@pytest.mark.parametrize(
    "words",
    [
        "'md5sum <{}' -- a",
        f"'md5sum <{UNSENT}' -- 10",
        "'head -c {} a' -- 5 6",
        "--pipepart a --block 200K md5sum",
    ],
    ids=["in place", "unsent", "shared", "pieces"],
)
def test_resume_tells_a_chmod_from_an_edit(caller, words):
    call = f"leoronic_map --no-copy --resume --name job {words}"
    first = caller.check(f"seq 10000 99999 >a; {OLD} a; {call}")
    assert caller.check(f"chmod -R u+rw .; {call}; ln a ../seed; {call}") == ""
    again = caller.check(f"{retag()}; chmod g+w a; {call}")
    assert len(again) == len(first) and again != first


@in_ways(Way.LOCAL, Way.FULL)
def test_a_chmod_does_not_disturb_the_unlisted_part_of_a_library(caller):
    files, gate = library(caller.folder, ["d/a", "d/b", "d/unsent"]), Gate(caller)
    line = f"{gate.line}; cat {{}} $(echo D/UNSENT | tr A-Z a-z) | md5sum"
    caller.check(f"touch d/x{{1..5001}}; {LATER} --at-most 1 '{line}' -- d/?")
    gate.await_start()
    caller.check("chmod -R u+rw .")
    gate.open()
    a, b, unsent = files.values()
    out = caller.check("leoronic_wait job; leoronic_get_output job")
    assert out == sums(a + unsent, b + unsent)


@in_ways(Way.LOCAL, Way.PLAIN)
def test_the_pieces_of_a_growing_log_have_the_lines_of_the_add(caller):
    out = caller.check(
        """seq 400000 >log
        (n=400000; while sleep 0.002; do echo $((++n)); done >>log 2>&1) &
        trap 'kill $!' EXIT
        leoronic_map --pipepart log --block 400K cat"""
    )
    numbers = list(map(int, out.split()))
    assert len(numbers) >= 400_000 and numbers == list(range(1, len(numbers) + 1))


@pytest.mark.parametrize(
    "change",
    ["seq 2 200000 >a", "mv a a.1; seq 10000 199999 >a", retag()],
    ids=["rewritten", "rotated", "edited"],
)
@in_ways(Way.LOCAL)
def test_no_job_mixes_the_pieces_of_two_versions(caller, change):
    gate = Gate(caller)
    call = f"{LATER} --at-most 1 --pipepart a --block 200K 'wc -l; {gate.line}'"
    caller.check(f"seq 10000 99999 >a; {OLD} a; {call}")
    gate.await_start()
    caller.check(change)
    gate.open()
    code, _, err = caller.sh("leoronic_wait job")
    assert code == 1 and "a has changed" in err and "and 1 more failed" in err, err


@pytest.mark.extra
@pytest.mark.parametrize("kind", ["local", "exFAT", "sshfs"])
def test_a_library_is_converted_once_between_several_chmods(caller, on_disk, kind):
    disk, model = on_disk(kind)
    files = {}
    for size, count in (3000, 20), (1_500_000, 8), (6_000_000, 4):
        files.update(library(disk, [f"{size}-{n}" for n in range(count)], size))
    call = "leoronic_map --no-copy --resume 'cat {} a >{}.n; mv {}.n {}' -- *-*"
    chmods = "for n in 1 2 3; do sleep 0.4; chmod -fR u+rw . || :; done"
    caller.check(f"({chmods}) & {call}; wait; {call}", disk)
    converted = {name: sums(data + model) for name, data in files.items()}
    assert files_in(disk) == {"a": sums(model), **converted}
