"""A value is skipped only on proof, and that proof outlasts the queue."""

import shlex

import pytest

from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.faults.removable_disks import files_in, removable_disk
from tests.support.tiers import extra

pytestmark = pytest.mark.slow
at_home = in_ways(Way.LOCAL)
DOUBLE = "leoronic_map --name j --resume %s 'sed -i s/x/xx/ {}' -- *\n"
DIRECTLY = pytest.mark.parametrize("direct", ["", "--direct"], ids=["view", "direct"])


@pytest.mark.parametrize(
    "way, direct, from_ghost",
    [
        (Way.LOCAL, "", False),
        (Way.LOCAL, "--direct", False),
        (Way.FULL, "", True),
        extra(Way.PLAIN, "", False),
        extra(Way.DIRECTORY, "--no-copy", False),
    ],
)
def test_no_file_is_converted_twice(caller, direct, from_ghost):
    line = DOUBLE % direct
    caller.check(
        f"echo x >a; {line} leoronic_wait $(leoronic_retry j)", from_ghost=from_ghost
    )
    for change in [
        ":",
        "mv a b",
        "echo x >a",
        "leoronic_clean",
        "touch a; chmod 600 b",
        "mv a c; mv b a",
        "mv ../work ../moved; ln -s moved ../work",
    ]:
        caller.check(change, from_ghost=from_ghost)
        out = caller.check(f"{line} leoronic_wait j; cat *", from_ghost=from_ghost)
        assert set(out.split()) == {"xx"}, change
    assert caller.check(f"echo x >a; {line} cat *", from_ghost=from_ghost) == "xx\n" * 2
    caller.allow_any_way()


@at_home
@pytest.mark.parametrize(
    "line, left",
    [
        ("gzip {}", "a.gz"),
        ("mv {} {}.done", "a.done"),
        extra("cat {} >{}.new; rm {}", "a.new"),
    ],
)
def test_a_line_does_not_run_on_the_file_that_its_input_became(caller, line, left):
    resume = f"leoronic_map --resume '{line}' -- *\n"
    assert caller.check(f"echo 1 >a; {resume * 2} ls") == left + "\n"


@at_home
def test_nor_on_a_file_that_another_line_has_converted_further(caller):
    first, second = DOUBLE % "", "leoronic_map --resume 'echo y >>{}' -- *\n"
    assert caller.check(f"echo x >a; {(first + second) * 2} cat a") == "xx\ny\n"


@at_home
@pytest.mark.parametrize(
    "line, value",
    [
        ("sh s.sh photos/{}", "a"),
        ("sh s.sh {}/*", "photos"),
        extra("cd photos; sh ../s.sh {}", "a"),
        extra("sh within.sh {}", "a"),
    ],
)
def test_the_value_need_not_be_the_path(caller, line, value):
    resume = f"leoronic_map --resume '{line}' -- {value}\n"
    script = "mkdir photos; echo x >photos/a; echo 'sed -i s/x/xx/ $1' >s.sh\n"
    script += "echo 'sh s.sh photos/$1' >within.sh\n"
    script += f"{resume} echo >>s.sh; {resume} cat photos/a"
    assert caller.check(script) == "xx\n"


EACH_WAY = pytest.mark.parametrize(
    "way, options",
    [
        (Way.LOCAL, ""),
        (Way.LOCAL, "--direct"),
        (Way.FULL, ""),
        (Way.PLAIN, ""),
        extra(Way.DIRECTORY, "--no-copy"),
    ],
)
# Each script gets a file that exists, and leaves a line more than it has read from it.
CONVERTING = {
    "truncates": 'old=$(cat $1); echo "$old\nnew" >$1',
    "still reads": '{ read old; echo "$old\nnew" >$1; } <$1',
    "moves aside": "mv $1 $1.old; echo new | cat $1.old - >$1; rm $1.old",
    "renames over": "sed -i '$anew' $1",
}
OVERWRITING = {
    "truncates": "echo new >$1",
    "reads back": "{ echo new; cat $1 >/dev/null; } >$1",
    "renames over": "echo new >$1.new; mv $1.new $1",
}


def after_an_edit(caller, options, scripts):
    """Run scripts alone and with a second file, edit them, and continue their maps.

    Return the set of the resulting texts, for each script and line.
    """
    values = ["it's", "a b", *map(str, range(10))]  # Short tasks run in batches.
    words = " ".join(map(shlex.quote, values))
    # With equal lines, the directory of an earlier test would seem to have moved here.
    code = caller.top.name + ".sh"
    found = {}
    for name, script in scripts.items():
        for line in f"sh {code} photos/{{}}", f"sh {code} photos/{{}} notes/{{}}":
            folder = caller.folder / str(len(found))
            for path in (folder / f / v for f in ("photos", "notes") for v in values):
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text("old\n")
            (folder / "notes/0").write_bytes(bytes(2 << 20))  # Small ones are shared.
            (folder / code).write_text(f"IFS=; {script}\n")
            resume = f"leoronic_map --resume {options} '{line}' -- {words}\n"
            caller.check(f"{resume} sed -i s/new/newer/g *.sh; {resume}", cwd=folder)
            found[name, line] = {path.read_text() for path in folder.glob("photos/*")}
    caller.allow_any_way()
    return found


@EACH_WAY
def test_a_file_that_a_task_has_read_and_replaced_is_converted_once(caller, options):
    found = after_an_edit(caller, options, CONVERTING)
    assert found == dict.fromkeys(found, {"old\nnew\n"})


@EACH_WAY
def test_a_file_that_a_task_has_replaced_unread_is_made_again(caller, options):
    found = after_an_edit(caller, options, OVERWRITING)
    assert found == dict.fromkeys(found, {"newer\n"})


@at_home
def test_a_folder_with_converted_and_new_files_fails_and_stays(caller):
    resume = "leoronic_map --resume 'sed -i s/x/xx/ {}/*' -- d\n"
    caller.check(f"mkdir d; echo x >d/a; {resume} echo x >d/b")
    code, _, err = caller.sh(resume)
    assert code == 1 and "d/b changed" in err, err
    assert caller.check("cat d/*") == "xx\nx\n"


@at_home
@DIRECTLY
def test_a_retry_does_not_add_to_what_a_failed_run_has_written(caller, direct):
    line = f"leoronic_map --name j {direct} 'echo end >>{{}}; test -e ok' -- a"
    assert caller.sh(f"echo 1 >a; {line}")[0] == 1
    retry = "leoronic_retry j >/dev/null; leoronic_wait j; cat a"
    if direct:
        code, _, err = caller.sh("touch ok; leoronic_retry j")
        assert code == 1 and "a is the partial result" in err, err
        caller.check("echo 1 >a")
    assert caller.check("touch ok; " + retry) == "1\nend\n"
    caller.allow_any_way()


@in_ways(Way.LOCAL, Way.FULL)
def test_a_missing_result_is_made_again_unless_the_user_says_otherwise(caller):
    resume = "leoronic_map --resume %s 'gzip -k {}; echo {}' -- a b\n"
    caller.check(f"touch a b; {resume % ''} rm b.gz")
    assert caller.check(resume % "--skip-missing") == ""
    assert caller.check(resume % "" * 2 + "ls *.gz").split() == ["b", "a.gz", "b.gz"]


@in_ways(Way.LOCAL, Way.FULL)
@pytest.mark.parametrize("other", ["map 'gzip -kf9 {}' -- x", "run gzip -kf9 x"])
def test_a_result_that_another_line_has_overwritten_is_made_again(caller, other):
    first = "leoronic_map %s 'gzip -kf1 {}' -- x\n"
    script = f"seq 9999 >x; {first % ''} cp x.gz ../1.gz; leoronic_{other}\n"
    script += f"! cmp -s x.gz ../1.gz; {first % '--resume'} cmp x.gz ../1.gz; ls"
    assert caller.check(script).split() == ["x", "x.gz"]


@at_home
def test_a_result_that_another_line_has_read_and_edited_stays(caller):
    first = "leoronic_map --resume 'cp {} {}.out' -- a\n"
    script = f"echo 1 >a; {first} leoronic_map 'sed -i s/1/2/ {{}}' -- a.out\n"
    script += f"{first} cat a.out; echo 3 >a; {first} cat a.out*"
    assert caller.check(script).split() == ["2", "3", "2"]


@in_ways(Way.LOCAL, Way.FULL)
def test_a_result_that_the_line_does_not_name_is_missed_too(caller):
    line = "leoronic_map %s 'tar xf {} -C ../o' -- a.tar\n"
    script = f"echo 1 >x; tar cf a.tar x; mkdir ../o; {line % ''} rm ../o/x\n"
    assert caller.check(f"{script}{line % '--remake'} cat ../o/x") == "1\n"


@in_ways(Way.LOCAL, Way.FULL)
def test_a_link_that_leads_to_a_file_of_equal_size_and_time_is_a_change(caller):
    resume = "leoronic_map --resume 'cat ../in; : {}' -- a\n"
    script = "cd ..; echo 1 >f; echo 2 >g; touch -r f g; ln -s f in; cd work\n"
    script += f"{resume * 2} ln -sfn g ../in; {resume * 2}"
    assert caller.check(script) == "1\n2\n"


@in_ways(Way.LOCAL, Way.FULL)
def test_a_link_as_a_result_is_no_change(caller):
    resume = "leoronic_map --resume 'ln -s $PWD/{} {}.l; echo ran' -- a\n"
    assert caller.check("touch a; " + resume * 2) == "ran\n"


@at_home
@DIRECTLY
@pytest.mark.parametrize("folder", ["out", "../out"])
def test_a_new_file_in_a_destination_is_no_change(caller, direct, folder):
    resume = f"leoronic_map --resume {direct} 'cp {{}} {folder}; echo {{}}' -- *.txt\n"
    script = f"mkdir {folder}; touch a.txt; {resume} touch {folder}/README b.txt\n"
    assert caller.check(script + resume * 2).split() == ["a.txt", "b.txt"]
    caller.allow_any_way()


@in_ways(Way.LOCAL, Way.FULL)
def test_a_file_nearby_counts_only_if_a_task_has_read_it(caller):
    resume = "leoronic_map --resume sh s.sh -- a\n"
    script = (
        f"echo 'cat $(echo set)tings' >s.sh; echo 1 | tee settings >notes; {resume}"
    )
    script += f"echo 2 >notes; {resume} echo 3 >settings; {resume * 2}"
    assert caller.check(script) == "1\n3\n"


@at_home
@pytest.mark.parametrize(
    "code, files",
    [
        ("echo data/*.csv", 1),
        ("ls 'data'", 1),
        ("ls data/", 2100),
        extra("cd data; ls *.csv; : data/", 1),
    ],
)
def test_a_new_file_that_code_lists_is_a_change_but_not_a_value(caller, code, files):
    (caller.folder / "s.sh").write_text(f"({code}) | wc -w\n")
    resume = "leoronic_map --resume sh s.sh -- 1"
    script = f"""mkdir data; touch data/f{{1..{files}}}.csv; {resume}; {resume}
        touch data/new.csv; {resume}; touch data/2.csv; {resume} 2
        rm data/f1.csv; {resume}"""
    counts = [files, files + 1, files + 2, files + 1]
    assert caller.check(script).split() == list(map(str, counts))


@at_home
@pytest.mark.parametrize("others", [0, 2100])
def test_new_values_in_a_folder_that_code_names_leave_the_others_alone(caller, others):
    resume = "leoronic_map --resume sh s.sh -- lib/*/*.jpg\n"
    script = f"""echo 'test -d lib/ && echo $1' >s.sh; mkdir -p lib/1
        touch lib/1/{{a,b}}.jpg lib/1/{{0..{others}}}.txt; {resume}
        mkdir lib/2; touch lib/2/c.jpg; echo >lib/1/a.jpg; {resume * 2}"""
    expected = "lib/1/a.jpg", "lib/1/b.jpg", "lib/1/a.jpg", "lib/2/c.jpg"
    assert tuple(caller.check(script).split()) == expected


@at_home
@pytest.mark.parametrize("link", ["out", "../out"])
def test_a_map_continues_on_the_disk_to_which_its_link_now_leads(caller, link):
    resume = f"leoronic_map --resume 'cp {{}} {link}/{{}}; echo {{}}' -- a b\n"
    with removable_disk(caller.top / "old", caller.uid) as old:
        old.give_to_user()
        caller.check(f"echo 1 | tee a >b; ln -s '{old.point}' {link}; {resume}")
        old.unmount()
        with removable_disk(caller.top / "new", caller.uid) as new:
            new.give_to_user()
            script = f"ln -sfn '{new.point}' {link}; cp a {link}; {resume * 2}"
            assert caller.check(script) == "b\n"
            assert files_in(new.point) == {"a": b"1\n", "b": b"1\n"}
        assert not old.beneath()


@at_home
@DIRECTLY
def test_a_library_continues_after_its_disk_is_mounted_elsewhere(caller, direct):
    maps = f"""cd raw; {DOUBLE % direct} cd ../site
        leoronic_map --resume {direct} 'cp {{}} {{}}.out; echo {{}}' -- ?; cd ..\n"""
    with removable_disk(caller.top / "first", caller.uid) as disk:
        script = f"mkdir raw site; echo x | tee raw/a site/a >site/b; {maps}"
        assert caller.check(script, cwd=disk.point).split() == ["a", "b"]
        disk.unmount()
        disk.point = caller.top / "second"
        disk.point.mkdir()
        disk.mount()
        script = f"echo edit >site/a.out; echo x | tee raw/c >site/c; {maps}"
        out = caller.check(script + "cat raw/* site/*.out", cwd=disk.point)
        assert out.split() == ["c", "xx", "xx", "edit", "x", "x"]
    caller.allow_any_way()


@at_home
def test_a_moved_directory_keeps_its_receipts_and_the_users_edits(caller):
    resume = "leoronic_map --resume 'cp {} {}.out; echo {}' -- a b\n"
    script = f"mkdir one; cd one; echo 1 | tee a >b; {resume} echo edit >a.out\n"
    script += f"cd ..; mv one two; cd two; {resume} echo 2 >a; {resume} cat a.out*"
    assert caller.check(script).split() == ["a", "b", "a", "2", "edit"]


@at_home
def test_another_directory_with_equal_names_is_no_moved_one(caller):
    resume = "leoronic_map --resume 'echo new >{}.out' -- a\n"
    script = f"mkdir one two; cd one; {resume} cd ../two; rm -r ../one\n"
    script += f"echo other >a.out; {resume} cat a.out a.out.~1~"
    assert caller.check(script).split() == ["new", "other"]


@at_home
def test_a_step_is_judged_by_what_the_steps_before_it_leave(caller):
    steps = """leoronic_map --resume --no-wait --name one 'cp {} {}.1' -- a b >&2
        leoronic_map --resume --after one 'cat {}.1' -- a b\n"""
    script = f"echo 1 >a; echo 2 >b; {steps * 2} echo 3 >a; {steps * 2}"
    assert caller.check(script).split() == ["1", "2", "3"]


@at_home
def test_equal_values_and_numbered_ones_each_have_a_receipt(caller):
    for line, first, both in ("echo {}", "x x", "x"), ("echo {#}{}", "1x 2x", "3x"):
        resume = f"leoronic_map --resume '{line}' -- x x"
        out = caller.check(f"{resume}; leoronic_clean; {resume} x; {resume} x")
        assert out.split() == [*first.split(), both]


@at_home
@DIRECTLY
def test_an_edit_gets_a_backup_even_if_its_value_has_another_number(caller, direct):
    resume = f"leoronic_map --resume {direct} 'echo {{#}} >{{}}.out; echo >>log' --"
    script = f"{resume} b c; echo edit >b.out; {resume} a b c; cat b.out*; ls log*"
    assert caller.check(script).split() == ["2", "edit", "log"]
    caller.allow_any_way()


@at_home
def test_two_jobs_write_their_receipts_at_once(caller):
    lines = [f"(cd {d}; {DOUBLE.replace('--name j', '') % ''})" for d in "pq"]
    both = f"{lines[0]} & {lines[1]}; wait $!; leoronic_clean\n"
    script = "mkdir p q; for f in {p,q}/{1..40}; do echo x >$f; done\n"
    assert caller.check(script + both * 2 + "cat */*") == "xx\n" * 80
    caller.allow_any_way()


@at_home
def test_clean_removes_the_receipts_of_files_that_are_gone(caller):
    resume = "leoronic_map --resume 'cp {} {}.out; echo {}' -- a b\n"
    caller.check("leoronic_clean --receipts; touch a b; " + resume)
    code, _, err = caller.sh("rm a a.out; leoronic_clean --receipts")
    assert code == 0 and "receipts of 1 task" in err, err
    assert caller.check("touch a; " + resume) == "a\n"
