"""A home or a worker on a real exFAT disk."""

import os

import pytest

from tests.support.fakes.round_trips import RoundTrips, tree, write
from tests.support.faults.exfat import on_exfat


def at_home(tmp_path, line, mirror=True, **files):
    """Return the files at home after a line, and the notes."""

    def on_disk(disk):
        runner = RoundTrips(tmp_path)
        runner.directory = disk
        write(disk, **files)
        ended = runner.run(runner.add(*tree(disk), mirror=mirror), line)
        placed = runner.deliver(ended)
        found = tree(disk)
        assert not placed.problems and not runner.deliver(ended).problems
        assert tree(disk) == found, "a repeated delivery changed something"
        return found, placed.notes

    return on_exfat(on_disk)


@pytest.mark.parametrize(
    "name, line, renamed",
    [
        ("a.JPG", "mv a.JPG a.jpg", "a.jpg"),
        ("a.jpg", "mv a.jpg A.JPG", "A.JPG"),
        ("\u00c9.jpg", "mv \u00c9.jpg \u00e9.jpg", "\u00e9.jpg"),
        ("Trip__a.jpg", "mv Trip trip", "trip/a.jpg"),
        ("TRIP__A.JPG", "mv TRIP trip; mv trip/A.JPG trip/a.jpg", "trip/a.jpg"),
    ],
)
def test_changing_the_case_of_a_name_renames_the_file(tmp_path, name, line, renamed):
    assert at_home(tmp_path, line, **{name: "photo"}) == ({renamed: "photo"}, [])


def test_without_mirror_the_old_spelling_stays(tmp_path):
    assert at_home(tmp_path, "mv A a", mirror=False, A="1") == ({"A": "1"}, [])


def test_a_conversion_to_another_spelling_keeps_the_original(tmp_path):
    found, notes = at_home(tmp_path, "printf new >a; rm A", A="old")
    assert found == {"a": "new", "a.~1~": "old"} and "a.~1~" in notes[0]


def test_results_that_differ_only_in_case_are_all_kept(tmp_path):
    found, notes = at_home(
        tmp_path, "cp x X; printf 2 >x; printf 3 >y; printf 4 >Y", x="1"
    )
    assert sorted(found.values()) == list("1234") and len(notes) == 2


@pytest.mark.parametrize(
    "name, words, expected",
    [
        ("a.JPG", "--mirror mv a.JPG a.jpg", "a.jpg"),
        ("a.jpg", "--mirror mv a.jpg A.JPG", "A.JPG"),
        ("\u00c9.jpg", "--mirror mv \u00c9.jpg \u00e9.jpg", "\u00e9.jpg"),
        ("Trip/a", "--mirror 'for d in T*; do mv $d ${d,}; done'", "trip/a"),
        ("B.JPG", "--mirror 'for f in *G; do mv $f ${f,,}; done'", "b.jpg"),
        ("A", "--no-remove mv A a", "A"),
    ],
)
def test_a_change_of_case_leaves_one_file_in_every_way(caller, name, words, expected):
    disk = caller.exfat_folder()
    write(disk, **{name: "photo"})
    code, _, err = caller.sh("leoronic_run " + words, disk)
    assert (code, tree(disk)) == (0, {expected: "photo"}), err


@pytest.mark.parametrize(
    "line, texts, message",
    [
        ("printf 2 >X; rm x", "2", ""),
        ("cp x X; printf 2 >x; printf 3 >y; printf 4 >Y", "1234", "y.1"),
    ],
)
def test_no_spelling_destroys_another_in_any_way(caller, line, texts, message):
    disk = caller.exfat_folder()
    write(disk, x="1")
    code, _, err = caller.sh(f"leoronic_run --mirror '{line}'", disk)
    assert sorted(tree(disk).values()) == [*texts] and message in err, err
    assert code == bool(message)


def test_a_folder_that_is_named_in_two_spellings_stays_with_a_message(caller):
    disk = caller.exfat_folder()
    write(disk, Trip__a="photo")
    _, _, err = caller.sh("leoronic_run --mirror mv Trip trip", disk)
    assert tree(disk)["Trip/a"] == "photo" and "not empty" in err, err


def test_a_worker_whose_disk_has_no_modes_opens_no_result_to_others(tmp_path):
    runner = RoundTrips(tmp_path)
    write(runner.directory, secret="1", public="1")
    (runner.directory / "secret").chmod(0o600)
    (runner.directory / "public").chmod(0o644)
    line = "echo | tee -a secret public; mkdir -m700 d; cp secret d/c; cp /bin/true ."

    def on_disk(disk):
        runner.work = disk
        runner.trip(line, "secret", "public")

    on_exfat(on_disk)
    names = "secret", "public", "d", "d/c", "true"
    modes = [os.stat(str(runner.directory / name)).st_mode & 0o777 for name in names]
    assert modes == [0o600, 0o644, 0o700, 0o600, 0o700]
