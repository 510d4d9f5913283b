"""The control port: requests in any slices, answers, and clients that misbehave."""

import os
import random
import select
import socket
from functools import partial
from types import SimpleNamespace

import pytest

from commands import control
from commands.port.channel import BUFFER_BYTES, UnsentAnswer
from commands.port.columns import TextTable, cut, width_of
from commands.port.errors import Refused, UsageError
from commands.port.wording import quoted
from node.futures import LoopFuture, spawn
from node.loop import Loop
from node.terminal import printable
from tests.support.fakes.offline_comrade import OfflineComrade, parse, request
from tests.support.helpers import PATIENCE_S
from tests.support.slicing import slices

WORDS = ["", "a", "two words", "x\ny", "\t", "é", "\udcff\udc80", "'\"\\$", "\r", "-n"]


def served(verb, **head):
    """Return a comrade with this one verb, and a client that has called it."""
    comrade = OfflineComrade(verb=verb)
    client = comrade.client("verb", **head)
    comrade.settle()
    return comrade, client


def test_a_request_is_the_same_in_any_slices():
    seen = []

    async def verb(call):
        caller = call.caller
        terminals = [caller.is_terminal(descriptor) for descriptor in range(3)]
        seen.append((call.args, call.cwd, caller.columns, terminals, caller.shell))

    comrade = OfflineComrade(verb=verb)
    token = comrade.control.token
    for seed in range(30):
        rng, connection = random.Random(seed), comrade.control.connect()
        args = ["verb", *(rng.choice(WORDS) for _ in range(rng.randrange(6)))]
        for piece in slices(request(token, args, "/a b\n\udcfe", "132", "02"), rng):
            assert len(seen) == seed
            connection.feed(piece)
        expected = (args[1:], "/a b\n\udcfe", 132, [True, False, True], "shell")
        assert seen[seed:] == [expected]


def test_a_wrong_token_is_refused_in_any_slices_and_only_as_a_whole():
    comrade = OfflineComrade()
    comrade.control.connect().feed(b"x" * len(comrade.control.token))
    for place in range(len(comrade.control.token) + 1):
        token = bytearray(comrade.control.token + b"\0")
        token[place] ^= 1
        with pytest.raises(ValueError):
            connection = comrade.control.connect()
            for piece in slices(bytes(token) + b"1\0/\0" * 5, random.Random(place)):
                connection.feed(piece)


@pytest.mark.parametrize("argc", [b"0", b"-1", b"x", b""])
def test_a_request_without_a_verb_is_refused(argc):
    comrade = OfflineComrade()
    with pytest.raises(ValueError):
        comrade.control.connect().feed(comrade.control.token + b"\0" + argc + b"\0/\0")


@pytest.mark.parametrize("option", ["--help", "-h"])
def test_each_verb_has_its_help_and_does_nothing_else(option):
    comrade = OfflineComrade()
    for name in comrade.control.verbs:
        answer = comrade.ask(name, option)
        assert (answer.code, answer.err) == (0, [])
        assert answer.lines[0].startswith("leoronic_" + name[:3])
        assert max(map(len, answer.lines)) <= 80, name
    assert not comrade.is_stopped and not comrade.asked
    assert "Restart it" in comrade.ask("fly").err[0]  # the functions are newer


@pytest.mark.parametrize(
    "words, problem",
    [
        ("", "an argument is missing"),
        ("a b\n", "unexpected argument b\\n"),
        ("--fast", "option --fast not recognized"),
    ],
)
def test_wrong_arguments_show_the_usage(words, problem):
    answer = OfflineComrade().ask("why", *filter(None, words.split(" ")))
    message = f"leoronic: {problem}. Usage: leoronic_why [--all] ID|NAME"
    assert answer == (2, b"", [message], [])


def test_a_refusal_and_a_bug_cost_one_call_and_one_line():
    async def verb(call):
        await call.wait_for_room()
        raise problem

    for kind, code in ((UsageError, 2), (Refused, 1)):
        problem = kind("bad\n\x1b[2J\udcff")
        err = ["leoronic: bad\\n\\x1b[2J\\udcff"]
        assert served(verb)[1].answer == (code, b"", err, [])
    problem = ZeroDivisionError()
    comrade, client = served(verb)
    assert client.answer.code == 1 and "is a bug in Leoronic" in client.answer.err[0]
    assert "ZeroDivisionError" in comrade.logged[0]


@pytest.mark.medium
def test_a_client_that_does_not_read_fills_only_a_bounded_buffer():
    async def verb(call):
        await call.print_all("x" * 999 + "\n" for _ in range(20000))

    comrade = OfflineComrade(verb=verb)
    client = comrade.client("verb")
    client.reads = False
    comrade.settle()
    assert BUFFER_BYTES <= len(client.connection.outbox) < 2 * BUFFER_BYTES
    client.reads = True
    comrade.settle()
    assert client.answer.code == 0 and len(client.answer.out) == 20000 * 1000


def test_a_client_that_goes_away_cancels_its_verb():
    events = []

    async def verb(call):
        try:
            await call.sync()
            events.append("continued")
        finally:
            events.append("cancelled")

    comrade = OfflineComrade(verb=verb)
    comrade.disk = "later"
    client = comrade.client("verb")
    client.close()
    comrade.settle()
    comrade.written()
    comrade.settle()
    assert events == ["cancelled"] and client.answer == (None, b"", [], [])


def test_a_progress_line_is_cleared_before_a_line_is_printed_and_at_the_end():
    async def verb(call):
        call.progress("half")
        call.line("text")
        await call.wait_for_room()
        await call.wait_for_room()  # By now the client has read it.
        call.progress("most")

    assert served(verb, tty="12")[1].answer.progress == ["half", "", "most", ""]


@pytest.mark.parametrize(
    "data, is_short",
    [(b"hello\n", True), (b"a\n\n  b \\ 'x'\t\n", True), (b"L X 0\nX 0\n", True)]
    + [(b, False) for b in (b"hello", b"\0\n", b"\xc3\xa4\n", b"x" * 600 + b"\n")],
)
def test_a_short_text_is_sent_as_lines_and_other_bytes_as_a_block(data, is_short):
    outbox = UnsentAnswer(bool)
    outbox.put_raw("O", data)
    sent = outbox.take()
    assert sent.startswith(b"L ") == is_short and parse(sent).out == data


def test_consecutive_output_is_one_block_and_keeps_its_order():
    outbox = UnsentAnswer(bool)
    for kind, data in (("O", b"\xff"), ("O", b"a"), ("R", b"b"), ("O", b"c")):
        outbox.put_raw(kind, data)
    outbox.put_line("X", "0")
    assert outbox.take() == b"O 2\n\xffaR 1\nbO 1\ncX 0\n"


class Port:
    """A control port on loopback, with a real event loop and a few verbs."""

    def __init__(self, home):
        async def verb(call):
            call.raw(b"x" * int(call.args[0]))
            if len(call.args) > 1:
                self.waits.append(LoopFuture())
            await (self.waits[-1] if len(call.args) > 1 else call.wait_for_room())

        async def count(call):
            reply = call.caller.stdin()
            self.waits.append(LoopFuture())
            await self.waits[-1]
            call.line(str(len(await reply.read_all(1 << 30))))

        async def take(call):
            self.taken = call.take_socket()

        self.waits = []
        self.loop = Loop(lambda: self.control.flush(), print)
        streams = SimpleNamespace(handlers={})
        role = SimpleNamespace(loop=self.loop, core=None, streams=streams)
        verbs = {"verb": verb, "count": count, "take": take}
        self.control = control.Control(role, verbs)
        self.control.open(str(home))
        # Released Python clients expect exactly these three.
        port, token, pid = (home / "control").read_text().split()
        assert int(pid) == os.getpid() and (home / "control").stat().st_mode == 0o100600
        self.number, self.token = int(port), token.encode()

    def connect(self, *args):
        sock = socket.create_connection(("127.0.0.1", self.number), timeout=PATIENCE_S)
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


def test_an_answer_ends_the_connection_and_an_unread_one_blocks_no_other(port):
    with port.connect("verb", "20000000") as slow, port.connect("verb", "3") as sock:
        assert sock.recv(100) == b"O 3\nxxxX 0\n" and sock.recv(100) == b""
        got = 0
        while port.control.clients:
            got += len(slow.recv(1 << 20))
            port.turn()
        got += sum(map(len, iter(partial(slow.recv, 1 << 20), b"")))
        assert got == 20000000 + len("O 20000000\nX 0\n")


def test_an_upload_that_the_verb_does_not_read_fills_a_bounded_buffer(port):
    with port.connect("count") as sock:
        mark, sent = sock.recv(100).split()[1], 0
        sock.setblocking(False)
        with pytest.raises(BlockingIOError):
            while sent < 100 * BUFFER_BYTES:
                sent += sock.send(bytes(100000))
                port.turn()
        port.waits[0].settle()
        while not select.select([], [sock], [], 0)[1]:
            port.turn()
        sock.settimeout(PATIENCE_S)
        sock.sendall(mark + b"0")
        while port.control.clients:
            port.turn()
        assert sock.recv(100) == b"L %d\nX 0\n" % sent


def test_a_verb_can_take_over_its_socket(port):
    with port.connect("take") as sock, port.taken as taken:
        assert not port.control.clients
        taken.send(b"raw")
        assert sock.recv(100) == b"raw"


def test_a_client_without_the_token_or_that_has_gone_is_dropped(port):
    with port.connect() as sock, port.connect("verb", "0", "wait"):
        sock.sendall(b"GET / HTTP/1.1\r\n" * 9)
        port.turn()
        assert sock.recv(1) == b"" and len(port.control.clients) == 1
    port.turn()
    assert not port.control.clients and port.waits


def test_silent_connections_get_few_descriptors_and_displace_no_caller(
    port, monkeypatch
):
    monkeypatch.setattr(control, "STRANGERS_MAX", 3)
    socks = [port.connect("verb", "0", "wait"), *(port.connect() for _ in range(9))]
    have_token = [client.connection.has_token for client in port.control.clients]
    assert have_token == [True, False, False, False]
    with port.connect("verb", "3") as sock:
        assert sock.recv(100) == b"O 3\nxxxX 0\n"
    for sock in socks:
        sock.close()


def test_a_node_stops_cleanly_although_its_control_file_is_gone(port, tmp_path):
    (tmp_path / "control").unlink()
    waiter = spawn(port.control.stopped.wait())
    port.control.close()
    assert waiter.is_done


def test_text_is_escaped_and_cut_to_a_width():
    shown = printable("\x1b[1m\n\u202e\udcff\ud800é")
    assert shown == "\\x1b[1m\\n\\u202e\\udcff\\ud800é"
    assert quoted("") == '""' and len(quoted("\n" * 10**6)) == 200
    cuts = [cut("日本語", columns) for columns in (6, 5, 4, 1, 0)]
    assert cuts == ["日本語", "日本>", "日>", ">", ""] and width_of("本e\u0301") == 3
    assert cut("command not found", 15) == "command not>"
    assert cut("a verylongword", 10) == "a verylon>"


def test_a_table_fits_a_terminal_and_is_whole_elsewhere():
    headings, elastic = ["ID", "COMMAND", "REASON"], {"COMMAND": 10, "REASON": 6}
    rows = [["a", "x" * 100, "why " * 9], ["bcd", "日本", ""]]
    table = TextTable(headings, rows, 0, elastic)
    assert table.heading == "ID   COMMAND" + " " * 35 + "REASON"
    assert table.line(rows[0]).endswith("x" * 100 + "  " + "why " * 9)
    table = TextTable(headings, rows, 50, elastic)
    assert table.line(rows[0]) == "a    " + "x" * 20 + ">  why why why why why>"
    assert table.line(rows[1]) == "bcd  日本"
    rows[0][-1] = ""  # Then the command may use the room.
    assert table.line(rows[0]) == "a    " + "x" * 44 + ">"
