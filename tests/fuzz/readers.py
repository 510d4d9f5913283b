"""The fuzzer's targets: every reader of input from peers, strangers, users and disks.

A peer's input passes through the wire codec first, so it is always one that could have
arrived. A reader also asserts what must hold afterwards: other nodes accept what this
one forwards, logs stay short, and queues converge.

test_fuzz.py runs the readers. tests/records/test_taskqueue.py covers malformed records,
and tests/node/store/ covers damaged databases.
"""

import json
import os
import resource
import shutil
import tarfile
import tempfile
import zlib
from collections import OrderedDict
from contextlib import closing
from functools import lru_cache, wraps
from pathlib import Path
from types import SimpleNamespace
from typing import Callable, NamedTuple, Tuple

import pytest

import conditions
import net
from cluster import core
from cluster.effects import Log
from cluster.frames import Order
from cluster.ghostcore import Attachment, GhostCore
from cluster.replication import replication
from cluster.working.worker import Identity
from commands.adding import fields as task_fields
from commands.following import reasons
from commands.machines import nodes
from commands.port.errors import CommandError
from commands.seven_fields import task_files
from commands.submit.csv_table import TableSpec, read_table
from leoronic.shared import ignore
from leoronic.shared.tree import Tree
from node import wire
from node.config import node_settings
from node.contents.filesystem import PART_PREFIX, remove_tree
from node.contents.manifest import PATH_BYTES_MAX
from node.contents.protected import Protected
from node.delivery.tar_reader import SENT, Unpacker
from node.errors import Misuse
from node.kernel import fuse
from node.links import beacons
from node.receipts.receipt_store import ReceiptStore
from node.software import probing
from node.text import TextError
from node.tls.cookie_keys import CookieKey
from node.transfer import blocks
from node.view.caller import file_service, indexing
from node.view.caller.file_source import FileSource, SourceSite
from node.view.caller.kept_versions import KeptVersions
from node.view.view_frames import split_message
from records.checks import canonical, mapping
from tests.fuzz.mutations import changed, mangled, words
from tests.support.fakes.core_network import SOUND, Lan, M
from tests.support.fakes.offline_comrade import OfflineComrade, request
from tests.support.fakes.stream_network import Net
from tests.support.samples.sample_members import GHOST, A, B, facts, process


class Reader(NamedTuple):
    """A target, the errors that it may raise, its share of the inputs, its limits."""

    name: str
    read: Callable
    errors: Tuple = ()
    share: float = 1.0
    limit_s: float = 0.05
    limit_mb: float = 10.0


uncounted_s = [0.0]  # processor time spent in the fuzzer's own steps


def user_s():
    """Return the time spent outside the kernel, whose share depends on the disk."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_utime


def uncounted(step):
    """Exclude a step that builds or checks an input from the reader's time."""

    @wraps(step)
    def marked(*args):
        began = user_s()
        try:
            return step(*args)
        finally:
            uncounted_s[0] += user_s() - began

    return marked


COMRADE = OfflineComrade()
W, V = process(A), process(M)
DIGEST = "ab" * 32
KEYS = ["1-" + W, "2-" + V, "3-" + GHOST]
LOG_CHARS_MAX = 1000
PEERS_ERRORS = (KeyError, TypeError, ValueError, AttributeError)  # These end a link.
DEEP_ERRORS = (*PEERS_ERRORS, RecursionError)  # from deeply nested JSON
CONDITIONS = ["queue:is_first", "worker:tag gpu", "queue:done 1-" + W]
DETAIL = dict(exit=0, cause="", at=1.5, end=2.0, took=0.5, node="n")
DETAIL.update(out=[3, DIGEST], err=[0, ""])
NEEDS = {"mem": 1024, "con": False, "if": CONDITIONS, "try": 2}
NEEDS.update(cores=2, pri=3, time=9.0, files=[["in.csv", DIGEST, 10, 420]])
RUNS = [
    {f"1.2.{W}.1": [V, 0, 4, DETAIL], f"2.2.{W}.2": [W, 1, 1, {"at": 1.5}]},
    {f"1.2.{V}.3": [V, 1, 2, {}], f"2.2.{V}.1": [W, 0, 0, {}]},
    {f"1.9.{V}.4": [GHOST, 0, 0, {}]},
]


def _record(dice):
    """Return a record that is valid, except perhaps for its needs."""
    n = dice.randrange(3)
    needs = dice.choice(({}, {}, NEEDS, changed(NEEDS, dice)))
    made = {"k": KEYS[n], "c": "sort in.csv", "o": 7, "by": "n", "at": 5.0}
    return dict(made, runs=RUNS[n], n=canonical(needs))


# --- bytes from strangers and peers ---------------------------------------------------

GOOD = dict(
    SOUND,
    MEMBER=facts(M, links=[A], ballot=[9, M, V], dead=[W], tags=["gpu"]),
    PURGED={"n": 1, "w": {W: [[1, 5], [9, 9]], V: [[1, 1]]}},
    TREE={"t": ["0"] * 256},
    LEAF={"k": {"3": {"7": "12ab"}, "200": {}}},
    MARK={"n": 1, "files": [DIGEST]},
    HOLDS={"n": 1, "w": V, "h": {DIGEST: [3, 1, A]}},
    FETCH=Order(GHOST, DIGEST, 1 << 20, A, spare=False, direct=True, hops=8)._asdict(),
    NEWS=dict(
        name="n",
        addresses=["10.0.0.9"],
        term=2,
        conditions=CONDITIONS,
        on=True,
        requirements=[],
        disks=[["/mnt/usb", "ext4", "5f", 1]],
    ),
)
OF_COMRADES = {*core.FRAMES, *replication.FRAMES} - core.GHOST_FRAMES
OF_GHOSTS = {*core.GHOST_FRAMES, *replication.FRAMES}
TO_GHOSTS = {"FETCH", "NEWS", *replication.FRAMES}


def decoder(dice):
    """Frames as bytes: some authentic but full of junk, some damaged in transit."""
    ends, data = _linked()[0], b""
    for _ in range(dice.randrange(1, 4)):
        good = dice.choice([{"body": b"xyz"}, *GOOD.values()])
        payload = wire.encode(good)
        if dice.random() < 0.02:
            payload = dice.choice((b"[", b'{"a":', b"[],", b'"",')) * 100000
        data += ends[0].seal(dice.choice(wire.KINDS), mangled(payload, dice))
    if dice.random() < 0.3:
        data = mangled(data, dice)
    while data:
        size = dice.choice((1, 5, 100, 100000))
        for kind, fields in ends[1].feed(data[:size]):
            assert kind in wire.KINDS and isinstance(fields, dict)
        data = data[size:]


TRANSCRIPT = []  # the messages of a valid handshake: the proof, and then TLS


def _codec(is_client):
    who = V if is_client else W
    return net.Codec(b"c" * 64, net.PeerHello(who, who), is_client)


def _linked(messages=7):
    """Return a client and a server after this many messages, and those messages."""
    ends, said = [_codec(True), _codec(False)], []
    for n in range(messages):
        message, ends[n % 2].out = ends[n % 2].out, b""
        said.append(message)
        receiver = ends[1 - n % 2]
        while message:
            size = len(message) if receiver.peer else receiver.needs
            receiver.feed(message[:size])
            message = message[size:]
    return ends, said


def flights(dice):
    """TLS after a genuine proof: no altered flight is accepted."""
    number = dice.randrange(4, 7)
    ends, _ = _linked(number)
    good, receiver = ends[number % 2].out, ends[1 - number % 2]
    data = mangled(good, dice)
    assert receiver.feed(data) == []
    assert data.startswith(good) or not (receiver.is_up or receiver.out)


def handshake(dice):
    """Either end of a handshake: nobody becomes a peer without the cookie."""
    TRANSCRIPT[:] = TRANSCRIPT or _linked()[1]
    is_client = dice.random() < 0.5
    end = _codec(is_client)
    good = (
        [TRANSCRIPT[1], TRANSCRIPT[3]] if is_client else [TRANSCRIPT[0], TRANSCRIPT[2]]
    )
    data = mangled(b"".join(good), dice, TRANSCRIPT)
    while data:
        size = dice.randrange(1, end.needs + 1)
        end.feed(data[:size])
        data = data[size:]
        assert end.peer is None
        assert len(end.out) <= wire.HELLO.size + wire.ACCEPTED_BYTES


def beacon(dice):
    """Datagrams from strangers: they are hints at most, and none is answered."""
    one = beacons.Beacons.__new__(beacons.Beacons)
    hints, key = [], CookieKey(b"", b"c" * 16)
    one._port, one._node, one._keys = 7117, b"n" * 8, lambda: [key]
    one._kind = dice.choice((beacons.HERE, beacons.WHO))
    one.heard = {}
    one._loop = SimpleNamespace(clock=lambda: 1.0, timers={})
    one._on_hint = lambda *hint: hints.append(hint)
    for n in range(4):
        good = (wire.MAGIC, dice.randrange(5), b"c" * 16, b"m" * 8, 7117)
        one.take(mangled(beacons.BEACON.pack(*good), dice), "127.9.0.%d" % n)
    assert all(address.startswith("127.9.0.") for address, _, _ in hints)


# --- a faulty authenticated peer ------------------------------------------------------


@uncounted
def _frame(dice, good):
    """Return a mutated frame that the codec accepts."""
    kind = dice.choice(sorted(good) + ["RECORDS"] * 3 * ("RECORDS" in good))
    value = good[kind]
    if kind == "RECORDS":
        value = dict(
            value, r=[canonical(_record(dice)), canonical(changed(_record(dice), dice))]
        )
    try:
        made = value if dice.random() < 0.2 else changed(value, dice)
        return kind, wire.decode(wire.encode(made))
    except (ValueError, AttributeError, wire.Closed):
        return kind, value


class Cluster(Lan):
    """Two comrades and a ghost of the first, which must accept each other's frames."""

    @uncounted
    def __init__(self):
        super().__init__(A, B)
        me = Identity(GHOST, GHOST, "g", "10.0.0.9", 1, 2, 1 << 30)
        self.ghost = GhostCore(me, Attachment("10.0.0.97", lambda: 0.5))
        self.cores[GHOST], self.disks[GHOST] = self.ghost, ""
        self.ghost.begin([], self.now)
        self.ghost.on_link(A, process(A))
        self.cores[A].on_ghost(GHOST, GHOST)
        self.add(conditions=("worker:tag none",))
        self.run()

    def send(self, node, peer, kind, fields):
        if node == GHOST and kind == "HEARTBEAT":
            self.ghost.on_frame(peer, kind, fields)  # The relay answers.
        elif kind == "BYE" and peer in self.cores:  # No core takes it as a frame.
            self.cores[peer].on_lost(node, fields["why"])
        else:
            super().send(node, peer, kind, fields)

    def perform(self, node, core, effect):
        if isinstance(effect, Log):
            assert len(effect.text) <= LOG_CHARS_MAX, effect.text[:200]
        super().perform(node, core, effect)

    def hear(self, dice, node, talk):
        """Send a node mutated frames. `talk` maps each peer to its kinds of frame."""
        for _ in range(dice.randrange(2, 7)):
            peer = dice.choice(sorted(talk))
            good = {kind: GOOD[kind] for kind in talk[peer]}
            self.cores[node].on_frame(peer, *_frame(dice, good))
            self.run(dice.choice((0.1, 0.1, 0.6)))
        self.part(node, *talk)

    @uncounted
    def part(self, node, *peers):
        """Disconnect the peers; the comrades must stay linked and converge."""
        for peer in peers:
            self.cores[node].on_lost(peer, "eof")
        self.run(5)
        one, two = self.cores[A], self.cores[B]
        assert A in two.members.links and B in one.members.links
        assert one.queue.root == two.queue.root and not two.queue.malformed


def comrade(dice):
    """A comrade's core, given frames of a comrade and of a ghost."""
    lan = Cluster()
    one = lan.cores[A]
    one.on_link(M, V)
    one.on_ghost("g1", "cc" * 8)
    lan.hear(dice, A, {M: OF_COMRADES, "g1": OF_GHOSTS})
    assert not lan.ghost.queue.malformed
    json.dumps(nodes.node_rows(one), allow_nan=False)
    for record in one.queue.records.values():
        reasons.reason(one, record), reasons.explain(one, record)


def ghost(dice):
    """A ghost's core, given frames of its clairvoyant."""
    lan = Cluster()
    lan.hear(dice, GHOST, {A: TO_GHOSTS})
    assert not lan.cores[A].queue.malformed


def stream(dice):
    """Stream frames at a node in the middle: it forwards only valid frames."""
    with pytest.MonkeyPatch.context() as patch:
        row = Net("abc", patch)
        end = row.nodes["a"].open("b")
        row.run()
        ends = {"to": dice.choice("abcx"), "by": dice.choice("ac"), "n": -end.n}
        good = {
            "OPEN": dict(ends, verb=dice.choice(("echo", "take")), args={"a": 1}),
            "DATA": dict(ends, at=0),
            "MORE": dict(ends, taken=0),
            "END": dict(ends, at=0, error=""),
        }
        for _ in range(3):
            kind, fields = _frame(dice, good)
            row.nodes["b"].streams.on_frame("a", kind, dict(fields, body=b"body"))
            row.run()


MEMORY_DISK = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
TOP = tempfile.TemporaryDirectory(prefix="leoronic fuzz ", dir=MEMORY_DISK)
COMMENT = b'{"time": 5, "was": [3, 5]}'


@uncounted
def _tar(dice):
    """Return a tar archive with odd members, and perhaps with damaged bytes."""
    data = b""
    for path in (b"d", b"d/x", b"../y", b"link/z"):
        path, comment = (dice.choice((x, mangled(x, dice))) for x in (path, COMMENT))
        # Only a malicious peer sends longer headers, and it can stall a node: before
        # 2024, tarfile took time quadratic in their length (CVE-2024-6232).
        path, comment = path[: PATH_BYTES_MAX + 1], comment[:1000]
        member = tarfile.TarInfo(os.fsdecode(path))
        member.type, member.size = bytes([dice.choice(b"00001256S")]), 512
        member.pax_headers = {"comment": os.fsdecode(comment)}
        data += member.tobuf(tarfile.PAX_FORMAT) + bytes(512 * member.isreg())
    return dice.choice((data, mangled(data, dice)))


def packed(dice):
    """A packed directory from a node: nothing is written outside the target."""
    with tempfile.TemporaryDirectory(dir=TOP.name) as above:
        top = os.path.join(above, "top")
        os.mkdir(top)
        os.symlink("..", os.path.join(top, "link"))
        into = Unpacker(top, SENT, Protected("/none", "/none", []))
        try:
            into.take([_tar(dice)])
        finally:
            assert os.listdir(above) == ["top"]
            assert not any(name.startswith(PART_PREFIX) for name in os.listdir(top))
            remove_tree(top)  # It may be too deep for shutil.


# --- this machine: users, files, disks ------------------------------------------------


def condition(dice):
    """CONDITIONS as a user writes them."""
    good = (b"queue:is_first; worker:tag gpu", b"queue:all_with_cmd_done ^sort .*a\\;b")
    good += (b"queue:done 12-abc;worker:has_file a b/c", b"worker:is old1;worker:x y")
    text = mangled(dice.choice(good), dice, good).decode("utf-8", "surrogateescape")
    for one in conditions.parse(text):
        assert one.kind.of(one.argument) == one


TASK = (b"--retries", b"2", b"1K", b"2", b"1M", b"true", b"queue:is_first")
TASK += (b"a.csv;b\\;c", b"sort a.csv", b"mine")
LINES = b"1K 1 1K true '' '' 'echo hello'\n# a comment\n\n"
LINES += b"512M 2 1G false \"\" a.csv 'x' id\n"


def task_file(dice):
    """A list of tasks in shell quoting."""
    for _, line in task_files.read_list(mangled(LINES, dice, TASK), len):
        task_fields.check_needs(task_fields.parse_task(line).needs._replace(files=()))


SHEET = b"Memory;Cores;Storage;Concurrency;Conditions;Files;Commands;Timeout\n"
SHEET += b'1K;1;0;true;;;"echo ""a;b""";9\n1K;1;0;true;;;date;\n'
CELLS = (b",", b";", b"\t", b'"', b"\n", b"0,5", b"#N/A", b"Cores", b"2023")


def task_sheet(dice):
    """A list of tasks from a spreadsheet."""
    for _, line in task_files.read_list(mangled(SHEET, dice, CELLS), len):
        task_fields.parse_task(line)


def csv_table(dice):
    """The table of a map."""
    keys = dice.sample(["1", "3", "cores", "2023"], dice.randint(0, 2))
    wanted = TableSpec(keys, "", dice.choice([None, None, True, False]))
    read = read_table(mangled(SHEET, dice, CELLS), "", wanted, len)
    assert all(len(row) == len(read.columns) for row in read.rows)


def ignore_file(dice):
    """The patterns of a .leoronicignore."""
    pieces = (b"[", b"]", b"\\", b"**", b"/", b"-", b"[:alpha:]", b"!", b"^", b"\n")
    data = mangled(b"data/**\n!data/keep\n[^b-d].log\n", dice, pieces)
    lines = data.decode("utf-8", "surrogateescape").split("\n")
    ignore.IgnoreRules(lines).matches("data/a.log", False)


CALLS = (
    (b"add_task", *TASK),
    *((b"get_queue", flag) for flag in (b"--json", b"--csv", b"failed", b"-x")),
    *((b"get_output", b"--stderr", b"1-aaaaaaaa"), (b"why", b"1-"), (b"nodes",)),
    *((b"wait", b"--timeout", b"1s", b"1-aaaaaaaa"), (b"del_task", b"1-", b"x")),
    *((b"add_tag", b"gpu", b"big"), (b"drain", b"old1"), (b"retry", b"1-")),
    *((b"clean", b"1-"), (b"doctor",), (b"top",), (b"add_tasks_from_str", LINES)),
    (b"map", b"-c", b"1", b"--name", b"x", b"sort {} > {.}", b"--", b"a", b"b"),
    (b"add", b"--after", b"1-", b"--results", b"*.png", b"--on", b"gpu", b"ls", b"a"),
)


def requests(dice):
    """The control port: bytes in slices."""
    connection, token = COMRADE.control.connect(), COMRADE.control.token
    data = mangled(request(token, dice.choice(CALLS)), dice)
    if dice.random() < 0.5:
        data = token + b"\0" + data[len(token) + 1 :]
    with closing(connection):
        while data and connection.call is None:
            size = dice.choice((1, 7, 1000, 100000))
            connection.feed(data[:size])
            data = data[size:]


def utilities(dice):
    """Each utility's arguments: an answer and an exit code, never a traceback."""
    offline = OfflineComrade()
    offline.add()
    name, *args = dice.choice(CALLS)
    client = offline.client(name.decode(), *words(dice, args))
    offline.settle()
    assert not offline.logged, offline.logged[0][-300:]
    for line in client.answer.err:
        assert line.isprintable(), repr(line)


ENVIRON = {
    **{"HOME": "/tmp", "LEORONIC_HOME": "/tmp/x", "LEORONIC_ADDRESS": "127.0.0.2"},
    **{"LEORONIC_PORT": "7117", "LEORONIC_PEERS": "127.0.0.3, 127.0.0.4"},
    **{"LEORONIC_DISCOVERY": "off", "LEORONIC_CORES": "2", "LEORONIC_MEMORY": "1G"},
    **{"LEORONIC_TAGS": "a b", "LEORONIC_RELAY_CORE": "auto", "LEORONIC_NICE": "5"},
}


def environment(dice):
    """The settings."""
    environ = dict(ENVIRON)
    for name in dice.sample(sorted(environ), 3):
        value = mangled(environ[name].encode(), dice).replace(b"\0", b"")
        environ[name] = value.decode("utf-8", "surrogateescape")
    node_settings.read_settings(environ, "/tmp")


def rows(dice):
    """The rows that a comrade loads from its state directory."""
    one = OfflineComrade().core
    one.load([canonical(changed(_record(dice), dice)) for _ in KEYS], {})
    one.begin([W], [V], 1001.0)
    one.tick(1002.0)


PROGRAM = Path(shutil.which("true")).read_bytes()


def executable(dice):
    """A damaged program: its headers are at the start, and its sections at the end."""
    data = bytearray(PROGRAM)
    for _ in range(dice.randint(1, 20)):
        data[dice.randrange(-3000, 4000)] = dice.choice(
            [0, 1, 255, dice.randrange(256)]
        )
    path = Path(TOP.name, "program")
    path.write_bytes(data)
    probing.requirements_of_file(str(path))


def kernel_request(dice):
    """A request of the kernel's to a view's server."""
    opcode, body = dice.choice(list(fuse.Opcode)), b"name" * dice.randint(0, 10) + b"\0"
    data = fuse.HEADER.pack(fuse.HEADER.size + len(body), opcode, 7, 1, 0, 0, 1) + body
    request = fuse.parse_request(mangled(data, dice))
    assert "/" not in request.name and request.name not in (".", "..")
    fuse.reply(
        request.unique, fuse.greeting(request._replace(first=request.first % 99), 4096)
    )


@lru_cache(maxsize=None)
def _file_source():
    home = Path(TOP.name, "home")
    for name in ("work/open", ".ssh/key", "state/db"):
        (home / name).parent.mkdir(parents=True)
        (home / name).write_text("open" if "open" in name else "withheld")
    state, tree = str(home / "state"), Tree(str(home / "work"), lambda path: False)
    index = indexing.make_index(
        tree, indexing.Claims((), (), ()), {"HOME": str(home)}, state
    )
    site = SourceSite(
        None,
        [state],
        KeptVersions(state),
        ReceiptStore(f"{state}/receipts"),
        lambda path: 0,
    )
    return home, FileSource(index, site)


def file_request(dice):
    """A worker's request for a caller's files."""
    home, source = _file_source()
    path = str(
        home / dice.choice(["work", "work/open", ".ssh", ".ssh/key", "state/db"])
    )
    row = list(indexing.row_at(path))
    request = dict(
        job="", since=0, path=path, row=row, chunks=[[0, ""]], may_refer=True
    )
    request.update(looked_up=[path], listed=[path], read={path: row})
    request["ask"] = dice.choice(["list", "read", "check"])
    request = json.loads(json.dumps(changed(request, dice)))
    head, body = split_message(
        file_service.answer(source, mapping(request), "w", OrderedDict())
    )
    if head.get("sizes") and body:
        assert zlib.decompressobj().decompress(body) == b"open"


def content_blocks(dice):
    """A content in blocks never expands to more than its receiver expects."""
    text = b"a line of text\n" * dice.choice((10, 60000))
    deflated = blocks.Block(blocks.DEFLATED, len(text), zlib.compress(text, 1))
    good = blocks.plain(text[:99]), deflated, blocks.copied(5, 100), blocks.plain(b"")
    data = mangled(b"".join(dice.choice(good).encoded() for _ in range(3)), dice)
    most, total = dice.choice((0, 200, 3 << 20)), 0
    reader = blocks.BlockReader(most)
    with open(__file__, "rb") as base:
        while data:
            size = dice.choice((1, 5, 100, 100000))
            total += sum(len(each.expanded(base)) for each in reader.feed(data[:size]))
            assert total <= most
            data = data[size:]


READERS = [
    Reader("blocks of a content", content_blocks, (OSError,)),
    Reader("FUSE", kernel_request, (ValueError,)),
    Reader(
        "requests for files", file_request, (KeyError, OSError, ValueError), limit_s=2.0
    ),
    Reader("frames", decoder, (wire.Closed,), limit_s=0.1, limit_mb=32.0),
    Reader("handshake", handshake, (wire.Closed,)),
    Reader("TLS handshake", flights, (wire.Closed,), share=0.5),
    Reader("beacons", beacon),
    Reader("comrade's core", comrade, share=0.1),
    Reader("ghost's core", ghost, share=0.1),
    Reader("streams", stream, PEERS_ERRORS),
    # This runs in a thread and waits for the disk, so it may take longer.
    Reader("packed files", packed, (OSError,), share=0.5, limit_s=0.5),
    Reader("conditions", condition, (conditions.WrongCondition,)),
    Reader("list of tasks", task_file, (CommandError,)),
    Reader("sheet of tasks", task_sheet, (CommandError,), limit_s=0.2),
    Reader("table of a map", csv_table, (TextError,), limit_s=0.5, limit_mb=32.0),
    Reader("ignore file", ignore_file, share=0.2, limit_s=2.0, limit_mb=64.0),
    Reader("control port", requests, (ValueError,)),
    Reader("utilities", utilities, share=0.25),
    Reader("settings", environment, (Misuse,), limit_s=2.0),
    Reader("executables", executable, share=0.5, limit_s=2.0, limit_mb=64.0),
    Reader("rows", rows, share=0.5),
]
