"""map --pipepart on real nodes, in every way that a task can run."""

from records.digests import is_in_place
from records.ways import Way
from tests.support.clusters.every_way import in_ways
from tests.support.helpers import until
from tests.support.samples.record_files import FORMATS

LINES = b"".join(b"%d\r\n" % number for number in range(40_000)) + b"no newline"


def stored_pieces(node):
    paths = (node.home / "files").iterdir()
    return {path.name: path.stat().st_size for path in paths if is_in_place(path.name)}


def test_the_pieces_add_up_to_the_file_and_none_is_stored_at_home(caller):
    (caller.folder / "a b.txt").write_bytes(LINES)
    (caller.folder / "copy.sh").write_text('test -p /dev/stdin && tee "$1" </dev/stdin')
    before = {*stored_pieces(caller.node), *stored_pieces(caller.worker)}
    line = "leoronic_map --pipepart 'a b.txt' --block 100K 'bash copy.sh {#}.out'"
    code, out, err = caller.sh(line)
    assert (code, out.encode()) == (0, LINES), err
    assert "in 3 pieces" in err and "nearby" not in err
    assert caller.check("cat 1.out 2.out 3.out") == out
    assert stored_pieces(caller.node).keys() <= before
    sent = [n for name, n in stored_pieces(caller.worker).items() if name not in before]
    assert sum(sent) == (0 if caller.way is Way.LOCAL else len(LINES))


def test_each_piece_of_a_table_has_its_title_its_names_and_whole_rows(caller):
    header, rows = "# note\nname,n\n", ["a,1\n", '"b\nc",2\n']
    (caller.folder / "t.csv").write_text(header + "".join(rows))
    for option in ("--header", "--header-lines 2"):
        code, out, err = caller.sh(f"leoronic_map --pipepart t.csv -N 1 {option} cat")
        assert (code, out) == (0, header + header.join(rows)), err
        assert ("the first 2 lines" in err) == (option == "--header")


@in_ways(Way.PLAIN)
def test_a_file_that_changes_before_it_is_sent_fails_its_tasks(caller):
    caller.expect_ways()
    (caller.folder / "data").write_bytes(LINES)
    caller.worker.stop()
    caller.check("leoronic_map --no-wait --name job --pipepart data cat")
    caller.check("sed -i 1d data")
    caller.start_worker()
    until("it is back", caller.node.ready)
    code, _, err = caller.sh("leoronic_wait job")
    assert code == 1 and "data has changed" in err
    code, _, err = caller.sh("leoronic_retry job")
    assert code == 1 and "its pieces differ" in err


@in_ways(Way.LOCAL)
def test_a_task_does_not_succeed_on_the_start_of_its_piece(caller):
    data = caller.shared / "data"
    data.write_bytes(LINES * 20)
    data.chmod(0o666)
    line = f"leoronic_map --pipepart {data} --block 1G 'read; : >{data}; wc -l >count'"
    code, _, err = caller.sh(line)
    assert code == 1 and "data has changed" in err
    assert not (caller.folder / "count").exists()


@in_ways(Way.PLAIN, Way.LOCAL)
def test_attaching_resuming_and_retrying_keep_the_pieces(caller):
    (caller.top / "data").write_text("h\n1\n2\n3")
    line = "leoronic_map %s --name job --pipepart ../data --block 1 --header "
    line += "'cat - extra{#}'\n"
    caller.check("touch extra1 extra3")
    code, out, err = caller.sh(line % "--no-wait" + line % "")
    assert (code, out) == (1, "job\nh\n1\nh\n2\nh\n3"), err
    assert "attaching to job" in err and "job[piece 2]" in err
    assert caller.sh(line % "--resume")[:2] == (1, "h\n2\n")
    (caller.folder / "extra2").touch()
    caller.check("leoronic_retry job; leoronic_wait job")
    assert caller.check(line % "--resume" + "leoronic_logs job") == "h\n1\nh\n2\nh\n3"
    (caller.top / "data").write_text("h\n4\n5\n6")
    assert caller.check(line % "--resume") == "h\n4\nh\n5\nh\n6"
    larger = (line % "--resume").replace("--block 1", "--block 9")
    assert caller.check(larger + "leoronic_logs job") == "h\n4\n5\n6" * 2


@in_ways(Way.FULL)
def test_a_ghosts_file_and_a_task_that_stops_reading(caller):
    (caller.folder / "data").write_bytes(FORMATS["fastq"].make(500_000))
    line = "leoronic_map --pipepart data --record-lines 4 --block 200K head -c 5"
    assert caller.check(line, from_ghost=True) == "@read" * 3


@in_ways(Way.PLAIN)
def test_files_and_options_that_make_no_task(caller):
    caller.expect_ways()
    caller.check("touch empty; seq 9 >data; gzip -k data; mkfifo fifo")
    assert caller.check("leoronic_map --pipepart empty cat") == ""
    line = "leoronic_map --dry-run --pipepart data -N5 xargs -I{} echo {#} {}"
    assert caller.check(line).count("xargs '-I{}' echo") == 2
    for words, sign in {
        "data.gz cat": "gzip -dc data.gz",
        "fifo cat": "not an ordinary file",
        "absent cat": "No such file",
        "<(seq 3) cat": "to a file first",
        "/proc/cpuinfo cat": "size of",
        "data --block 0 cat": "--block",
        "data -N 2 --block 9 cat": "only one",
        "data --header-lines x cat": "--header-lines",
        "data --header-lines 2 --no-header cat": "only one",
        "data --after x cat": "leoronic_wait",
        "data cat ::: a": "no values",
    }.items():
        code, _, err = caller.sh("leoronic_map --pipepart " + words)
        assert code == 2 and sign in err, words
    assert not caller.node.rows()
