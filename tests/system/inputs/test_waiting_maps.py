"""With default settings, a map that waits copies little of its inputs and results."""

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.clusters.large_data import IN_PLACE, Gate, library, stored, sums

FILE_BYTES = 12 << 20  # Three exceed what is copied without need.
EDIT_LATER = """
    leoronic_map --at-most 1 {options} '{line}; md5sum <{{}}' -- a b c d >out &
    until test -e {began}; do sleep 0.05; done
    {change}
    touch {go}
    wait $!
"""


def map_with_change(caller, change, options=""):
    """Change files while the first task runs; return the code, output and messages."""
    line = f"if [ {{}} = a ]; then {Gate(caller).line}; fi"
    began, go = caller.shared / "began", caller.shared / "go"
    script = EDIT_LATER.format(
        options=options, line=line, began=began, go=go, change=change
    )
    code, _, err = caller.sh(script)
    return code, (caller.folder / "out").read_text(), err


def test_inputs_are_read_in_place_and_results_are_moved(caller):
    folder = caller.common_folder()  # on the node's disk
    files = library(folder, "abcd", FILE_BYTES)
    line = "leoronic_map '{ cat {}; echo; } >{}.out' -- a b c d"
    code, _, err = caller.sh(line, folder)
    assert code == 0 and IN_PLACE not in err, err
    results = [(folder / f"{name}.out").read_bytes() for name in files]
    assert results == [data + b"\n" for data in files.values()]
    if caller.way is Way.LOCAL:
        copies = set(stored(caller.node))
        assert not copies & set(files.values()) and len(copies & set(results)) == 2
    caller.check("mkdir again; leoronic_get last again; cmp d.out again/d.out", folder)


@in_ways(Way.LOCAL)
def test_a_task_takes_the_new_version_of_a_file_as_in_a_loop(caller):
    files = library(caller.folder, "abcd", FILE_BYTES)
    code, out, err = map_with_change(caller, "echo new >b; echo more >>d")
    now = files["a"], b"new\n", files["c"], files["d"] + b"more\n"
    assert (code, out) == (0, sums(*now)), err
    assert "failed" not in err
    caller.check("leoronic_wait")


@in_ways(Way.FULL, Way.PLAIN)
def test_a_task_elsewhere_takes_one_whole_version(caller):
    """Its machine may have had a copy before the change."""
    files = library(caller.folder, "abcd", FILE_BYTES)
    code, out, err = map_with_change(caller, "echo new >d")
    first = files["a"], files["b"], files["c"]
    assert code == 0 and out in (sums(*first, b"new\n"), sums(*first, files["d"])), err


@in_ways(Way.LOCAL)
def test_a_task_whose_file_is_gone_fails_as_in_a_loop(caller):
    files = library(caller.folder, "abcd", FILE_BYTES)
    code, out, err = map_with_change(caller, "rm b")
    assert (code, out) == (1, sums(files["a"], files["c"], files["d"]))
    assert "b: No such file" in err and "1 of 4 tasks failed" in err, err


@in_ways(Way.LOCAL)
def test_a_map_whose_user_may_leave_keeps_the_versions_of_its_add(caller):
    files = library(caller.folder, "abcd", FILE_BYTES)
    wait = "until leoronic_jobs | grep -q /4; do sleep 0.05; done"
    code, out, err = map_with_change(caller, f"{wait}; echo new >b", "--notify true")
    assert (code, out) == (0, sums(*files.values())), err


def test_a_task_that_appends_to_its_own_input_does_so_once(caller):
    files = library(caller.folder, "abcd", FILE_BYTES)
    caller.check("leoronic_map 'echo more >>{}' -- a b c d")
    now = [(caller.folder / name).read_bytes() for name in files]
    assert now == [data + b"more\n" for data in files.values()]


def test_a_link_and_a_second_name_give_the_bytes_of_their_file(caller):
    files = library(caller.folder, "abcd", FILE_BYTES)
    script = "ln -s a soft; ln b hard; leoronic_map 'md5sum <{}' -- soft hard a b c d"
    code, out, err = caller.sh(script + " >out")
    expected = sums(files["a"], files["b"], *files.values())
    assert (code, (caller.folder / "out").read_text()) == (0, expected), err


def test_editing_a_moved_result_does_not_change_what_get_returns(caller):
    folder = caller.common_folder()
    files = library(folder, "abcd", FILE_BYTES)
    line = "leoronic_map --name edited '{ cat {}; echo; } >{}.out' -- a b c d"
    caller.check(line, folder)
    caller.check("for f in *.out; do echo x 1<>$f; done; mkdir again", folder)
    code, _, err = caller.sh("leoronic_get edited again", folder)
    got = {path.name: path.read_bytes() for path in (folder / "again").iterdir()}
    assert all(data == files[name[0]] + b"\n" for name, data in got.items()), err
    assert (code == 0) == (len(got) == len(files)), err
