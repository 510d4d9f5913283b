"""Files between nodes: by content, collected, sent; and calls on a ghost's machine."""

import json
import os
import shutil
import stat
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
from helpers import until
from nodes import Cluster, Member
from test_streams import Net, Node

from node import files, store, streams
from node.files import COLLECTED, PART, SENT, Contents, Unpacker, pack, pack_file
from node.loop import follow
from node.store import DIGEST, Store, digest_of

MIB = 1 << 20


# --- by content, over streams without a network ---------------------------------------


class Keeper(Node):
    """A node with a store; it owns its Contents."""

    def __init__(self, net, name, home):
        super().__init__(net, name)
        self.store = Store(str(home), net)
        self.store.open()
        self.contents = Contents(net, self.streams, self.store, self)

    def holders(self, node):
        return [node, *sorted(set(self.net.names) - {node, self.name})]

    def put(self, data):
        return self.store.keep([data], len(data))


@pytest.fixture
def net(monkeypatch, tmp_path):
    made = Net("abc", monkeypatch)
    made.nodes = {name: Keeper(made, name, tmp_path / name) for name in "abc"}
    return made


def ask(net, steps):
    """Have the first node do something; give what that gives."""
    found = []

    def go():
        found.append((yield from steps))

    follow(go())
    net.run()
    return found[0]


@pytest.mark.parametrize("size", [0, 10, 3 * MIB])
@pytest.mark.parametrize("wrong", ["it has none", "other bytes", "too few", "too many"])
def test_a_file_comes_from_the_first_node_whose_bytes_have_the_digest(net, size, wrong):
    a, b, c = net.nodes.values()
    data = os.urandom(size)
    digest = c.put(data)
    lie = {"other bytes": data[::-1], "too few": data[:-1], "too many": data + b"x"}
    if wrong in lie:
        Path(b.store.path(digest)).write_bytes(lie[wrong])
    a.contents.want(digest, size, "b", is_file=True)
    net.run()
    assert Path(a.store.path(digest)).read_bytes() == data
    assert a.store.files == {digest}
    assert all(map(DIGEST.fullmatch, os.listdir(a.store.path(""))))


def test_a_file_that_nobody_has_comes_once_somebody_has_it(net):
    a, _, c = net.nodes.values()
    for _ in range(2):
        a.contents.want(digest_of(b"late"), 4, "", is_file=True)
        net.pass_by(100)
    assert not a.store.files
    digest = c.put(b"late")
    net.pass_by(100)
    assert a.store.files == {digest} and not net.logged
    net.pass_by(100)
    assert not net.timers


def test_small_outputs_are_kept_in_the_database_and_large_ones_as_files(net):
    a, b, _ = net.nodes.values()
    data = os.urandom(store.SMALL_OUTPUT_BYTES), os.urandom(MIB)
    small, large = b.store.keep_output(data[0]), b.put(data[1])
    for _ in range(2):
        assert ask(net, a.contents.find(small, len(data[0]), "b")) == data[0]
        path = ask(net, a.contents.find(large, len(data[1]), "b"))
        assert Path(path).read_bytes() == data[1]
        net.cut = ["ab"]  # The second time they are here.
    assert os.listdir(a.store.path("")) == [large]
    assert ask(net, a.contents.find("0" * 64, 5, "b")) is None


def test_a_users_file_is_kept_once_and_what_is_none_is_refused_in_words(net, tmp_path):
    a, b, _ = net.nodes.values()
    for name, mode in (("a.sh", 0o755), ("b.txt", 0o640)):
        (tmp_path / name).write_bytes(b"y" * MIB)
        (tmp_path / name).chmod(mode)
        kept = ask(net, a.contents.keep("b", str(tmp_path / name), "", False))
        assert kept["file"] == [digest_of(b"y" * MIB), MIB, mode]
    assert [os.listdir(it.store.path("")) for it in (a, b)] == [kept["file"][:1]] * 2
    os.mkfifo(str(tmp_path / "fifo"))
    os.truncate(str(tmp_path / "a.sh"), 1 << 42)
    cases = {"fifo": "no regular file", "": "Is a directory", "x": "No such file"}
    for name, why in dict(cases, **{"a.sh": "No space left"}).items():
        with pytest.raises(OSError, match=why):
            ask(net, a.contents.keep("b", str(tmp_path / name), "", False))
    assert [os.listdir(it.store.path("")) for it in (a, b)] == [kept["file"][:1]] * 2


# --- directories ----------------------------------------------------------------------


def copy(top, dest, *private):
    """Collect a directory, in pieces that are cut anywhere."""
    into = Unpacker(str(dest), COLLECTED)
    data = b"".join(pack(str(top), ".", json.loads(into.known()), private=private))
    into.take(data[at : at + 777] for at in range(0, len(data), 777))
    return into


def tree(top):
    """Give what is below a directory: mode, and time and content of each file."""
    found = {}
    for path in sorted(top.rglob("[!.]*")):
        facts = path.lstat()
        found[str(path.relative_to(top))] = (oct(facts.st_mode),)
        if stat.S_ISREG(facts.st_mode):
            found[str(path.relative_to(top))] += (facts.st_mtime_ns, path.read_bytes())
    return found


def fill(top):
    """Put files of all sorts into a directory."""
    (top / "sub dir" / "deeper").mkdir(parents=True, exist_ok=True)
    (top / "sub dir" / "deeper" / "x.txt").write_text("hello")
    (top / "empty").mkdir(mode=0o700, exist_ok=True)
    for name in ("-rf", "$(id)", "new\nline", "\u00e9", os.fsdecode(b"bytes \xff")):
        (top / name).write_text("odd")
    (top / "nothing").write_bytes(b"")
    (top / "large").write_bytes(os.urandom(300_001))
    os.chmod(str(top / "large"), 0o640)
    os.utime(str(top / "large"), ns=(1, 1234567890123456789))


def test_a_copy_is_equal_and_only_what_has_changed_comes_again(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "a" / "b"
    fill(top)
    assert copy(top, dest).files == 8 and tree(dest) == tree(top)
    assert stat.S_IMODE(dest.stat().st_mode) == 0o755  # whoever's umask it is
    assert copy(top, dest).files == 0
    (top / "-rf").write_text("grown more")
    (dest / "$(id)").unlink()
    found = copy(top, dest)
    assert (found.files, found.missing, tree(dest)) == (2, [], tree(top))


def test_what_is_packed_is_a_tar_that_tar_reads(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "dest"
    fill(top), dest.mkdir()
    data = b"".join(pack(str(top), ".", None))
    subprocess.run(["tar", "-xp"], cwd=str(dest), input=data, check=True)
    assert [one[::2] for one in tree(dest).values()] == [
        one[::2] for one in tree(top).values()
    ]
    for damaged in (data[:1000], b"x" + data[1:], data[:1536] + b"x" + data[1537:]):
        with pytest.raises(OSError, match="the files are damaged"):
            Unpacker(str(dest)).take([damaged])


def test_what_the_user_has_changed_or_made_in_a_copy_is_never_overwritten(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "dest"
    fill(top)
    (dest / "nothing").mkdir(parents=True)
    (dest / "-rf").write_text("mine")
    (tmp_path / "outside").mkdir()
    (dest / "sub dir").symlink_to(tmp_path / "outside")
    found = copy(top, dest)
    (dest / "large").write_text("mine, too")
    (top / "large").write_text("new")
    found = copy(top, dest)
    assert (dest / "-rf").read_text() == "mine"
    assert (dest / "large").read_text() == "mine, too"
    assert not os.listdir(str(tmp_path / "outside"))
    assert sorted(text.partition(":")[0] for text in found.missing) == [
        *("-rf", "large", "nothing", "sub dir/deeper", "sub dir/deeper/x.txt")
    ]


def test_what_a_task_has_left_comes_to_a_folder_on_another_disk_too(tmp_path):
    (tmp_path / "home").mkdir()
    (tmp_path / "made").write_text("new")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as other:
        if os.stat(other).st_dev == tmp_path.stat().st_dev:
            pytest.skip("there is one disk only")
        (tmp_path / "home" / "link").symlink_to(other)
        into = Unpacker(str(tmp_path / "home"))
        into.take(pack_file(str(tmp_path / "made"), "link/made"))
        assert (into.missing, os.listdir(other)) == ([], ["made"])
        assert Path(other, "made").read_text() == "new"


def test_secrets_the_program_former_copies_and_what_is_no_file_are_left_out(tmp_path):
    top = tmp_path / "top"
    top.mkdir()
    for name in ("kept", "cookie", ".leoronic_cookie", "comrade.py", "train.py"):
        (top / name).write_text(name)
    for name in (".ssh", "state", "cluster", "results"):
        (top / name).mkdir()
        (top / name / "file").write_text(name)
    (top / "results" / COLLECTED).write_text("")
    (top / "link").symlink_to("/etc")
    os.mkfifo(str(top / "pipe"))
    private = [str(top / name) for name in ("state", "cookie", *files.PROGRAM)]
    found = copy(top, tmp_path / "dest", *private)
    assert sorted(tree(tmp_path / "dest")) == ["kept", "train.py"]
    assert found.missing == [] and len(found.odd) == 2
    assert "link: it is a link" in found.odd
    into = Unpacker(str(tmp_path / "results"))
    into.take(pack(str(top), ".", {}, ["link"]))
    assert into.odd == ["link: it is a link"]


def test_half_a_line_that_a_power_cut_has_left_stops_no_later_collection(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "dest"
    top.mkdir(), dest.mkdir()
    (top / "a").write_text("a")
    (dest / COLLECTED).write_text('["b", 1')
    assert [copy(top, dest).files for _ in range(2)] == [1, 0]


def test_who_collects_into_one_folder_at_once_mixes_up_nothing(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "dest"
    top.mkdir()
    for name in "ab":
        (top / name).write_text(name * 3000000)
    pieces = list(pack(str(top), ".", {}, private=()))

    def halting():
        yield from pieces[:7]
        copy(top, dest)
        yield from pieces[7:]

    Unpacker(str(dest), COLLECTED).take(halting())
    assert tree(dest) == tree(top)


def test_the_programs_own_files_are_never_written_over(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "TOP", str(tmp_path))
    for name in ("net.py", "mine.py"):
        (tmp_path / name).write_text("old")
    was = [3, (tmp_path / "net.py").stat().st_mtime_ns]
    os.utime(str(tmp_path / "mine.py"), ns=(was[1], was[1]))
    (tmp_path / "new").write_text("made by a task")
    into = Unpacker(str(tmp_path))
    for name in ("net.py", "mine.py"):
        into.take(pack_file(str(tmp_path / "new"), name, was))
    assert into.odd == ["net.py is there as net.py.1"]
    assert (tmp_path / "net.py").read_text() == "old"
    assert (tmp_path / "mine.py").read_text() == "made by a task"


@pytest.mark.parametrize("path", ["../x", "/x", "a/../../x", "", ".", "a//x"])
def test_nothing_is_written_outside_the_target(tmp_path, path):
    (tmp_path / "top").mkdir()
    (tmp_path / "file").write_text("x")
    into = Unpacker(str(tmp_path / "top"), SENT)
    into.take(pack_file(str(tmp_path / "file"), path))
    assert len(into.missing) == 1
    assert sorted(name.name for name in tmp_path.rglob("*")) == [SENT, "file", "top"]


def test_a_file_that_changes_while_it_is_read_or_breaks_off_isnt_put_there(tmp_path):
    path, top = tmp_path / "file", tmp_path / "top"
    top.mkdir()
    path.write_bytes(bytes(2 * files.PIECE_BYTES))
    into = Unpacker(str(top), SENT)
    pieces = pack_file(str(path), "file")

    def halting(then):
        yield next(pieces) + next(pieces)
        assert [name[: len(PART)] for name in sorted(os.listdir(top))] == [PART, SENT]
        then()
        yield from pieces

    with pytest.raises(OSError, match="No such file"):
        into.take(halting((top / "none").read_bytes))
    assert os.listdir(str(top)) == [SENT]
    pieces = pack_file(str(path), "file")
    into.take(halting(lambda: path.write_text("shorter")))
    assert into.missing == ["file: it changed while it was read"]
    assert os.listdir(str(top)) == [SENT]


def test_a_file_that_goes_stale_while_it_is_read_spoils_no_other(tmp_path):
    top, dest = tmp_path / "top", tmp_path / "dest"
    top.mkdir()
    for name in "abc":
        (top / name).write_text(name)
    looks, fstat = iter([0, 0, 0, 1]), os.fstat
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fstat", lambda fd: fstat(-next(looks, 0) or fd))
        pieces = list(pack(str(top), ".", {}))
    into = Unpacker(str(dest))
    into.take(pieces)
    assert sorted(os.listdir(str(dest))) == ["a", "c"] and len(into.missing) == 1


# --- names of necessary files ---------------------------------------------------------


def rename(command, *names):
    return files.renames(command, names, lambda i: "U%d" % i)


def test_names_are_replaced_literally_longest_first_and_in_one_pass():
    assert rename("cat a.txt b", "a.txt", "b") == ("cat U0 U1", [])
    assert rename("x d/in.c in.c", "d/in.c") == ("x U0 U0", [])
    assert rename("in.csv in.c", "in.c", "in.csv") == ("U1 U0", [])
    assert rename("U1 a", "a", "U1") == ("U1 U0", [])
    assert rename("a.c abc", "a.c") == ("U0 abc", [])
    assert rename("x/a.c y/a.c a.c", "x/a.c", "y/a.c") == ("U0 U1 a.c", [])
    assert rename("x/a.c a.c", "x/a.c", "a.c") == ("U0 U1", [])
    command, warnings = rename("echo main.c in.c2 -in.c xin.c", "in.c")
    assert command == "echo maU0 U02 -U0 xU0"
    assert [w.split()[-1] for w in warnings] == ["main.c", "in.c2", "xin.c"]


def test_unique_names_keep_the_extension():
    names = {"a.tar.gz": ".tar.gz", "a.txt": ".txt", "d.d/a": "", ".hidden": ""}
    names.update({"a.b c": "", "a.": "", "x/y.c++": ".c++", "a.$(id)": ""})
    for name, extension in names.items():
        assert files.unique_name("run", 3, name).endswith("-3" + extension), name
    assert files.unique_name("a", 0, "x") != files.unique_name("b", 0, "x")


# --- utilities, among two comrades and a ghost ----------------------------------------


class Ghost(Member):
    """A ghost in a folder of its own; its utilities ask its control port."""

    def command(self):
        return [self.env["LEORONIC_PYTHON"], str(self.program / "ghost.py")]

    def is_ready(self):
        return " is ready, of " in self.printed()


@pytest.fixture(scope="module")
def haunted():
    with Cluster(2, first=71) as cluster:
        cluster.node("127.0.0.73", Ghost, {"LEORONIC_TAGS": "spooky"}).start()
        until("here", lambda: len(cluster.nodes[1].members()) == 3)
        yield cluster.all


@pytest.fixture
def all_three(haunted):
    """Give the nodes, with empty working directories."""
    for node in haunted:
        shutil.rmtree(str(node.directory), ignore_errors=True)
        node.directory.mkdir()
    return haunted


def test_all_is_collected_from_any_node_and_nothing_twice(all_three):
    for node in all_three:
        fill(node.directory)
    for asked in all_three:
        dest = asked.directory / "all of them"
        for count in (8, 0):
            out = asked.call("leoronic_get_all_files", str(dest))
            assert out.count(": %d new files, " % count) == 3
        for node in all_three:
            (part,) = dest.glob("*@" + node.address)
            # Without what was collected there.
            found, wanted = (
                {p: f for p, f in tree(top).items() if not p.startswith("all of them")}
                for top in (part, node.directory)
            )
            assert found == wanted


def test_a_sent_file_is_everywhere_and_a_task_waits_for_it(all_three):
    first, second, ghost = all_three
    task = first.add("cat 'data set'", "worker:tag spooky; worker:has_file data set")
    for text in ("one", "another"):  # what was sent may be sent anew
        (ghost.directory / "data set").write_text(text)
        out = ghost.call("leoronic_send_file", "data set")
        assert out.count(" has data set, %d bytes" % len(text)) == 3
        for node in all_three:
            assert (node.directory / "data set").read_text() == text
    assert first.wait(task) == 0 and first.output(task) in (b"one", b"another")
    (second.directory / "data set").write_text("its own")
    (first.directory / "data set").write_text("newer")
    code, out, err = first.sh("leoronic_send_file 'data set'")
    assert (code, out.count(b" has ")) == (1, 1)
    assert err.count(b"another file of that name is there") == 2  # and the ghost's
    assert (second.directory / "data set").read_text() == "its own"


def test_files_of_a_ghosts_machine_come_to_where_the_task_runs(all_three):
    first, second, ghost = all_three
    large = os.urandom(20 * MIB)
    (ghost.directory / "large").write_bytes(large)
    (ghost.directory / "a b").write_text("small\n")
    (ghost.directory / "run").write_text("#!/bin/sh\necho ran\n")
    (ghost.directory / "run").chmod(0o755)
    task = ghost.add("cat 'a b'; ./run; cat large", "", "a b;large;run")
    assert ghost.wait(task) == 0
    for node in all_three:
        assert node.output(task) == b"small\nran\n" + large


def asking(node, script):
    """Start a utility and don't wait for it."""
    utilities = str(node.program / "leoronic_utilities")
    words = ["bash", "--norc", "-c", 'source "$0"\n' + script, utilities]
    pipe = subprocess.PIPE
    return subprocess.Popen(words, env=node.env, stdout=pipe, stderr=pipe)


def test_an_output_is_followed_from_any_node_wherever_it_runs(all_three):
    text = "echo one; until test -e gate; do sleep 0.05; done; echo two; exit 3"
    for runner in all_three:
        task = all_three[2].add(text, "worker:is " + runner.address)
        follow = "leoronic_get_output --follow " + task
        calls = [asking(node, follow) for node in all_three]
        assert {call.stdout.readline() for call in calls} == {b"one\n"}
        (runner.directory / "gate").write_text("")
        assert [call.communicate(timeout=10) for call in calls] == [(b"two\n", b"")] * 3


REFUSED = [
    ("add_task 1K 1 1K true '' gone true", 2, "gone"),
    ("add_task 1K 1 1K true '' / true", 2, "directory"),
    ("add_tasks_from_file gone", 2, "gone"),
    ("add_tasks_from_file 'bad list'", 2, "line 2: CONCURRENCY"),
    ("get_output zzz", 1, "there is no task zzz"),
    ("wait --timeout 0.1 zzz", 1, "there is no task zzz"),
    ("drain nobody", 1, "there is no node nobody"),
    ("send_file", 2, "something is missing"),
    ("send_file nowhere", 2, "can't read nowhere: No such file"),
    ("send_file .", 2, "can't read .: it is no regular file"),
    ("send_file a b c", 2, "c is one word too many"),
    ("send_file /etc/hostname unknown", 1, "no node has the tag unknown"),
    ("get_all_files a b", 2, "b is one word too many"),
    ("get_all_files /etc/hostname", 1, "can't write to /etc/hostname: "),
    ("get_all_files /proc/x", 1, "can't write to /proc/x: No such file"),
]


def test_what_is_wrong_is_refused_in_the_same_words_everywhere(all_three):
    for node in all_three:
        (node.directory / "bad list").write_text("# one\n1K 1 1K maybe '' '' true\n")
        for words, code, text in REFUSED:
            found, _, err = node.sh("leoronic_" + words)
            assert found == code and text in err.decode(), (words, err)


def test_a_ghost_adds_asks_and_leaves_and_its_own_calls_are_its_own(all_three):
    first, _, ghost = all_three
    task = ghost.add("true", "worker:tag never")
    waiting = asking(ghost, "leoronic_wait " + task)
    time.sleep(0.3)
    waiting.kill()
    waiting.communicate()
    ids = ghost.add_all(["echo %d" % i for i in range(2000)], "worker:tag never")
    assert len(set(ids)) == 2000
    ghost.call("leoronic_del_task", task, *ids)
    assert ghost.call("leoronic_get_tags") == "spooky\n"
    for words in (["task_format"], ["run", "--help"], ["add_tag", "--help"]):
        assert ghost.ask(*words) == first.ask(*words)
    assert "Traceback" not in first.told() + ghost.told()


def test_a_clairvoyant_that_is_killed_ends_a_wait_with_3_and_the_next_serves(all_three):
    first, second, ghost = all_three
    task = ghost.add("true", "worker:tag never")
    until("known", lambda: task in second.states())
    waiting = asking(ghost, "leoronic_wait " + task)
    time.sleep(0.5)
    assert waiting.poll() is None
    first.kill9()
    _, err = waiting.communicate(timeout=10)
    assert waiting.returncode == 3 and b"the link to the comrade broke" in err
    until("the next", lambda: ghost.ask("get_queue")[0] == 0)
    until("it is lost", lambda: second.members()[first.address]["state"] == "lost")
    code, out, err = second.ask("get_all_files", "all")
    assert code == 1 and out.count(b"new file") == 2
    assert b"%s: it can't be reached" % first.address.encode() in err
    second.kill9()
    until("alone", lambda: ghost.ask("get_all_files")[0] == 3)


def test_what_comes_at_once_over_64_kbit_s_does_not_look_like_a_stall():
    round_s = 2 * files.COMING_MAX * streams.PIECE_BYTES / 8000
    assert round_s < files.STALL_S
