"""map --max-args and --halt on real nodes."""

from records.ways import Way
from tests.support.clusters.every_way import in_ways


def test_a_task_gets_the_files_of_all_its_values(caller):
    for name in ("a b", "it's", "$c"):
        (caller.folder / f"{name}.txt").write_text(f"{name}\n")
        (caller.folder / f"{name}.md").write_text(f"about {name}\n")
    line = "LC_ALL=C; leoronic_map --retries 0 -kN2 'cat {} {.}.md >{#}.out' -- *.txt"
    caller.check(line)
    assert (caller.folder / "1.out").read_text() == "$c\na b\nabout $c\nabout a b\n"
    assert (caller.folder / "2.out").read_text() == "it's\nabout it's\n"


@in_ways(Way.PLAIN)
def test_failures_name_their_values_and_only_their_tasks_run_again(caller):
    line = "leoronic_map %s --name job --max-args 2 cat ::: a b 'c d' e f\n"
    caller.check("echo a >a; echo b >b; echo e >e")
    code, out, err = caller.sh(line % "--no-wait" + line % "")
    assert (code, out) == (1, "job\na\nb\ne\n") and "attaching to job" in err
    assert "the values 'c d' e\n" in err and "the values f\n" in err
    assert caller.sh("echo f >f\n" + line % "--resume")[:2] == (1, "e\nf\n")
    caller.check("echo c >'c d'; leoronic_retry job; leoronic_wait job")
    assert caller.check(line % "--resume" + "leoronic_logs job").split() == [*"abcef"]
    code, out, err = caller.sh((line % "--resume").replace(" f\n", " f a\n"))
    assert (code, out) == (0, "f\na\n") and "two outputs" in err


@in_ways(Way.FULL)
def test_halt_cancels_the_rest_which_resume_and_retry_then_run(caller):
    line = "leoronic_map %s --name job --halt --at-most 1 cat -- 1 2 3 4 5\n"
    code, out, err = caller.sh("echo 1 >1; echo 5 >5\n" + line % "")
    assert (code, out) == (1, "1\n") and "cancelled 3 waiting tasks" in err
    assert "run the rest: leoronic_retry job" in err
    assert "cancelled by --halt" in caller.check("leoronic_why 'job[5]'")
    assert caller.sh("echo 2 >2\n" + line % "--resume")[:2] == (1, "2\n")
    code, _, err = caller.sh("echo 3 >3; leoronic_retry job; leoronic_wait job")
    assert code == 1 and "cancelled 1 waiting task" in err
    caller.check("echo 4 >4; leoronic_retry job; leoronic_wait job")
    assert caller.check("leoronic_logs job").split() == [*"12345"]
