"""How a utility's call travels: requests in any slices, answers, absent clients."""

import os
import random
import socket
from functools import partial
from types import SimpleNamespace

import pytest
from desk import Desk, parse, request

from commands import control
from commands.control import OUT_BYTES_MAX, Call, No, Wrong, cut, width_of
from node.loop import Loop, printable

WORDS = ["", "a", "two words", "x\ny", "\t", "é", "\udcff\udc80", "'\"\\$", "\r", "-n"]


def slices(data, dice):
    while data:
        size = dice.choice([1, 2, 3, 10, 50, len(data)])
        yield data[:size]
        data = data[size:]


def served(verb, **head):
    """Give a desk with this one verb, and a client that called it."""
    desk = Desk(verb=verb)
    client = desk.client("verb", **head)
    desk.settle()
    return desk, client


def test_a_request_is_the_same_in_any_slices():
    seen = []

    def verb(call):
        seen.append((call.args, call.cwd, call.columns, call.tty, call.shell))
        yield call.room

    desk = Desk(verb=verb)
    token = desk.control.token
    for seed in range(30):
        dice, call = random.Random(seed), Call(desk.control, None)
        args = ["verb", *(dice.choice(WORDS) for _ in range(dice.randrange(6)))]
        for piece in slices(request(token, args, "/a b\n\udcfe", "132", "02"), dice):
            assert len(seen) == seed
            call.feed(piece)
        assert seen[seed:] == [(args[1:], "/a b\n\udcfe", 132, "02", "shell")]


def test_who_has_no_token_is_refused_in_any_slices_and_learns_nothing_of_it():
    desk = Desk()
    Call(desk.control, None).feed(b"x" * 32)  # it is compared as a whole
    for place in range(33):
        token = bytearray(desk.control.token + b"\0")
        token[place] ^= 1
        with pytest.raises(ValueError):
            call = Call(desk.control, None)
            for piece in slices(bytes(token) + b"1\0/\0" * 5, random.Random(place)):
                call.feed(piece)


def test_each_verb_has_its_help_and_does_nothing_else():
    desk = Desk()
    for name in desk.control.verbs:
        answer = desk.ask(name, "--help")
        assert (answer.code, answer.err) == (0, [])
        assert answer.lines[0].startswith("leoronic_" + name[:3])
        assert max(map(len, answer.lines)) <= 79
    assert not desk.is_stopped and not desk.asked
    assert "Start it again" in desk.ask("fly").err[0]  # its utilities are newer


@pytest.mark.parametrize(
    "words, what",
    [
        ("", "something is missing"),
        ("a b\n", "b\\n is one word too many"),
        ("--fast", "option --fast not recognized"),
    ],
)
def test_wrong_options_and_too_many_words_say_what_to_type(words, what):
    answer = Desk().ask("why", *filter(None, words.split(" ")))
    said = f"leoronic: {what}. Type: leoronic_why ID|NAME"
    assert answer == (2, b"", [said], [])


def test_what_a_verb_refuses_and_a_bug_cost_one_call_and_one_line():
    def verb(call):
        yield call.room
        raise problem

    for kind, code in ((Wrong, 2), (No, 1)):
        problem = kind("bad\n\x1b[2J\udcff")
        err = ["leoronic: bad\\n\\x1b[2J\\udcff"]
        assert served(verb)[1].answer == (code, b"", err, [])
    problem = ZeroDivisionError()
    desk, client = served(verb)
    assert client.answer.code == 1 and "is a bug of Leoronic" in client.answer.err[0]
    assert "ZeroDivisionError" in desk.logged[0]


def test_a_client_that_does_not_read_holds_up_a_bounded_buffer():
    def verb(call):
        yield from call.pour("x" * 999 + "\n" for _ in range(20000))

    desk = Desk(verb=verb)
    client = desk.client("verb")
    client.reads = False
    desk.settle()
    assert OUT_BYTES_MAX <= len(client.call.out) < 2 * OUT_BYTES_MAX
    client.reads = True
    desk.settle()
    assert client.answer.code == 0 and len(client.answer.out) == 20000 * 1000


def test_a_client_that_goes_away_ends_its_verb_and_what_was_asked_goes_on():
    ended = []

    def verb(call):
        try:
            yield call.core.sync
            ended.append("went on")
        finally:
            ended.append("closed")

    desk = Desk(verb=verb)
    desk.disk = "later"
    client = desk.client("verb")
    client.call.close()
    desk.settle()
    desk.written()
    desk.settle()
    assert ended == ["closed"] and client.call.out == b""


def test_a_progress_line_is_cleared_before_a_line_is_printed_and_at_the_end():
    def verb(call):
        call.progress("half")
        call.line("text")
        yield call.room
        yield call.room  # By now it is read.
        call.progress("most")

    assert served(verb, tty="12")[1].answer.progress == ["half", "", "most", ""]


@pytest.mark.parametrize(
    "data, is_short",
    [(b"hello\n", True), (b"a\n\n  b \\ 'x'\t\n", True), (b"L X 0\nX 0\n", True)]
    + [(b, False) for b in (b"hello", b"\0\n", b"\xc3\xa4\n", b"x" * 600 + b"\n")],
)
def test_a_short_text_goes_as_lines_and_other_bytes_raw(data, is_short):
    call = Call(Desk().control, None)
    call.raw(data)
    assert (call.out[:2] == b"L ") == is_short
    assert parse(bytes(call.out)).out == data


class Port:
    """A control port on loopback, with a real loop, and one verb."""

    def __init__(self, home):
        def verb(call):
            call.raw(b"x" * int(call.args[0]))
            yield call.room if len(call.args) < 2 else self.waits.append

        self.waits = []
        self.loop = Loop(lambda: self.control.flush(), print)
        role = SimpleNamespace(loop=self.loop, core=None)
        self.control = control.Control(role, {"verb": verb})
        self.control.open(str(home))
        port, token, pid = (home / "control").read_text().split()
        assert int(pid) == os.getpid() and (home / "control").stat().st_mode == 0o100600
        self.number, self.token = int(port), token.encode()

    def connect(self, *args):
        sock = socket.create_connection(("127.0.0.1", self.number), timeout=5)
        if args:
            sock.sendall(request(self.token, args))
        self.turn()
        return sock

    def turn(self):
        for _ in range(10):
            self.loop.call_soon(lambda: None)
            self.loop.turn()


@pytest.fixture
def port(tmp_path):
    one = Port(tmp_path)
    yield one
    one.control.close()
    assert os.listdir(str(tmp_path)) == []


def test_an_answer_ends_the_connection_and_one_that_is_not_read_blocks_nobody(port):
    with port.connect("verb", "20000000") as slow, port.connect("verb", "3") as sock:
        assert sock.recv(100) == b"O 3\nxxxX 0\n" and sock.recv(100) == b""
        got = 0
        while port.control.calls:
            got += len(slow.recv(1 << 20))
            port.turn()
        got += sum(map(len, iter(partial(slow.recv, 1 << 20), b"")))
        assert got == 20000000 + len("O 20000000\nX 0\n")


def test_who_has_no_token_or_has_gone_is_dropped(port):
    with port.connect() as sock, port.connect("verb", "0", "wait"):
        sock.sendall(b"GET / HTTP/1.1\r\n" * 9)
        port.turn()
        assert sock.recv(1) == b"" and len(port.control.calls) == 1
    port.turn()
    assert not port.control.calls and port.waits


def test_silent_strangers_get_few_descriptors_and_push_no_caller_out(port, monkeypatch):
    monkeypatch.setattr(control, "STRANGERS_MAX", 3)
    socks = [port.connect("verb", "0", "wait"), *(port.connect() for _ in range(9))]
    assert [call.name for call in port.control.calls] == ["verb", "", "", ""]
    with port.connect("verb", "3") as sock:
        assert sock.recv(100) == b"O 3\nxxxX 0\n"
    for sock in socks:
        sock.close()


def test_a_node_stops_well_although_its_control_file_is_gone(port, tmp_path):
    (tmp_path / "control").unlink()
    port.control.stopped.wait()(lambda: port.waits.append("told"))
    port.control.close()
    assert port.waits == ["told"]


def test_words_are_shown_harmlessly_and_in_bounds():
    shown = printable("\x1b[1m\n\u202e\udcff\ud800é")
    assert shown == "\\x1b[1m\\n\\u202e\\udcff\\ud800é"
    assert control.quoted("") == '""' and len(control.quoted("\n" * 10**6)) == 200
    cuts = [cut("日本語", columns) for columns in (6, 5, 4, 1, 0)]
    assert cuts == ["日本語", "日本>", "日>", ">", ""] and width_of("本e\u0301") == 3
    assert cut("command not found", 15) == "command not>"
    assert cut("a verylongword", 10) == "a verylon>"


def test_a_table_fits_a_terminal_and_is_whole_elsewhere():
    heads = ["ID", "EXIT", "COMMAND", "REASON"]
    rows = [["a", "-", "x" * 100, "why " * 9], ["bcd", "-", "日本", ""]]
    line = control.layout(heads, rows, 0)
    assert line(heads) == "ID   EXIT  COMMAND" + " " * 35 + "REASON"
    assert line(rows[0]).endswith("x" * 100 + "  " + "why " * 9)
    line = control.layout(heads, rows, 50)
    assert line(heads).split() == ["ID", "COMMAND", "REASON"]
    assert [width_of(line(row)) for row in rows] == [49, 9]  # words stay whole
    assert line(rows[0]).startswith("a    xxxxxxxx") and "x>  why why" in line(rows[0])
    rows[0][-1] = ""  # what stands before it has its room
    assert line(rows[0]) == "a    " + "x" * 44 + ">"
