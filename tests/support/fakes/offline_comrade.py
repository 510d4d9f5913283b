"""A comrade without sockets, disk or processes, for the tests of the utilities.

`OfflineComrade` drives a real Control and a real Core. A write succeeds at once, fails,
or waits for the test; a run ends when the test ends it. The clock is a number. `Client`
takes the place of leoronic_utilities.
"""

import atexit
import os
import re
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from time import perf_counter
from types import SimpleNamespace
from typing import List, NamedTuple, Optional

from cluster.core import Core
from cluster.effects import Acked, Check, Kill, LookUp, Persist, Start, Stopped
from cluster.working.worker import Identity
from commands.control import Control
from commands.machines import live
from commands.overview.screens import LiveScreen
from commands.verbs import VERBS
from node.contents.content_store import ContentStore
from node.futures import LoopFuture
from records.ended import Ended

GIB = 1 << 30
PIECE_BYTES = 4  # of an output in one reply


class Answer(NamedTuple):
    """A utility's exit code (None until it ends), stdout, stderr and progress lines."""

    code: Optional[int]
    out: bytes
    err: List[str]
    progress: List[str]

    @property
    def lines(self):
        return self.out.decode("utf-8", "surrogateescape").splitlines()


def request(token, args, cwd="/", columns="80", tty="", caller=" shell 24 3 none"):
    """Return the bytes that a utility sends."""
    words = [token, str(len(args)), cwd, columns, tty + caller, *args]
    return b"".join(os.fsencode(word) + b"\0" for word in words)


def parse(data):
    """Read an answer as leoronic_utilities does."""
    code, out, messages = None, b"", {b"E": [], b"P": []}
    while data:
        assert code is None, "data follows the exit code"
        head, _, data = data.partition(b"\n")
        kind, _, rest = head.partition(b" ")
        if kind == b"O":
            assert len(data) >= int(rest)
            out, data = out + data[: int(rest)], data[int(rest) :]
        elif kind == b"L":
            out += rest + b"\n"
        elif kind == b"X":
            code = int(rest)
        elif kind == b"R":
            text, data = data[: int(rest)], data[int(rest) :]
            messages[b"E"] += text.decode("utf-8", "surrogateescape").splitlines()
        elif kind in messages:
            messages[kind].append(rest.decode("utf-8", "surrogateescape"))
    return Answer(code, out, messages[b"E"], messages[b"P"])


class Client:
    """One call of a utility; `reads` is False for one that doesn't read."""

    def __init__(self, comrade, data):
        self.connection, self.got = comrade.control.connect(), bytearray()
        self.close, self.reads = self.connection.close, True
        comrade.clients.append(self)
        self.connection.feed(data)

    def read(self):
        if self.reads:
            self.got += self.connection.outbox.take()

    @property
    def answer(self):
        self.read()
        return parse(bytes(self.got))


async def top_frame(call):
    """leoronic_top_frame: for tests, print one screen of `top`."""
    lines = await LiveScreen(call).frame(80, 24, await live.task_memory(call))
    await call.print_all(line + "\n" for line in lines)


class OfflineComrade:
    """A fake of comrade.py with its event loop, log, store and streams."""

    def __init__(self, cores=4, memory=4 * GIB, **verbs):
        self.now = 1000.0
        self.disk = "at once"  # or "later", or the text of an error
        self.pending, self.started, self.kills = [], {}, []  # effects of the core
        self.holds = lambda text: False
        self.lacks = set()  # requirements
        self._state = TemporaryDirectory()
        # Not by a finalizer, which could run while another test has replaced `os`.
        atexit.register(self._state.cleanup)
        self.directory = Path(self._state.name)  # for the user's files, too
        (self.directory / "files").mkdir()
        self.outputs = {}  # digest -> bytes, a path, or None
        self.live = {}  # (run, "out" or "err") -> the output so far
        self.asked = []  # requests to nodes: node, verb, arguments
        self.is_stopped = False
        self.logged, self.clients, self._soon = [], [], []
        self._woke = perf_counter()
        me = Identity("id", "a" * 16, "old1", "127.0.0.2", 1, cores, memory)
        self.core = Core(me, lambda regex, text: bool(re.search(regex, text)))
        self.core.begin([], [], self.now)
        self.stop, self.loop, self.timers = self.core.stop, self, {}
        self.log = SimpleNamespace(write=self.logged.append)
        self.streams = SimpleNamespace(ask=self.ask_node)
        self.files = SimpleNamespace(find=self.find)
        contents = ContentStore(self._state.name)
        self.store = SimpleNamespace(disk=self, contents=contents, release=bool)
        self.store.outputs = self.small_outputs
        self.config = SimpleNamespace(
            view=False, program="/none", home=self._state.name, cookie_file="/none"
        )
        self.config.receipts = self._state.name + "/receipts"
        self.health = lambda: {"strange": {}}
        self.failed_dials = list
        modules = {e.name: e.load() for e in VERBS.values() if not e.is_program}
        modules["top_frame"] = top_frame
        self.control, self._version = Control(self, verbs or modules), -1

    def clock(self):
        """Return the time; within one turn of the loop it advances as real time."""
        return self.now + perf_counter() - self._woke

    def call_soon(self, then):
        self._soon.append(then)

    def wait(self, start):
        """Its threads run to their ends at once, so none can wait for the loop."""

    def in_thread(self, job, *args):
        def work():
            try:
                result = job(*args)
            except Exception as error:
                self.call_soon(partial(future.fail, error))
            else:  # As in the real loop, this follows what the job has queued.
                self.call_soon(partial(future.resolve, result))

        future = LoopFuture()
        self.call_soon(work)
        return future

    submit = in_thread

    async def find(self, digest, size, node):
        return self.outputs.get(digest[0])

    async def small_outputs(self, digests):
        found = {digest: self.outputs.get(digest[0]) for digest in digests}
        return {key: data for key, data in found.items() if isinstance(data, bytes)}

    async def ask_node(self, to, verb, patience=0.0, **args):
        """Answer as roles/machine.py does on the node that runs a task."""
        self.asked.append((to, verb, args))
        if verb == "drain":
            self.core.executor.offer["draining"] = args["is_on"]
        if verb == "piece":
            return {"is_missing": True}
        data = self.live.get((args.get("run"), args.get("which")))
        at = args.get("offset")
        piece = {"size": len(data), "body": data[at:][:PIECE_BYTES]} if data else {}
        return {"ok": True} if verb == "drain" else piece

    def perform(self, effects):
        for effect in effects:
            if isinstance(effect, Persist):
                self.pending.append(effect)
                if self.disk != "later":
                    self.written("" if self.disk == "at once" else self.disk)
            elif isinstance(effect, Acked):
                effect.ticket(effect)
            elif isinstance(effect, Check):
                holds = [text for text in effect.conditions if self.holds(text)]
                self.core.executor.on_found(holds, None, 100 * GIB)
            elif isinstance(effect, LookUp):
                answers = {text: text not in self.lacks for text in effect.requirements}
                self.core.lookups.on_looked_up(answers)
            elif isinstance(effect, Start):
                self.started[effect.run] = effect
            elif isinstance(effect, Kill):
                self.kills.append(effect)
            elif isinstance(effect, Stopped):
                self.is_stopped = True

    def written(self, error=""):
        """Complete the pending writes, or fail them with this error."""
        pending, self.pending = self.pending, []
        for effect in pending:
            self.core.on_written(effect.number, error)

    def tick(self):
        self._woke = perf_counter()
        self.core.wake(self.now)
        soon, self._soon = self._soon, []
        soon += [then for then, at in self.timers.items() if at <= self.now]
        for then in soon:
            self.timers.pop(then, None)
            then()
        self.perform(self.core.tick(self.now)[0])
        version = self.core.queue.version
        if version != self._version:
            self.control.changed.set()
        self._version = version
        for client in self.clients:
            client.read()
        effects, due = self.core.tick(self.now)  # A client may have changed it.
        self.perform(effects)
        if effects or self._soon:
            return self.now
        return min([due, *self.timers.values()])

    def settle(self):
        """Run the loop until nothing is due now; return the next due time."""
        for _ in range(100000):
            due = self.tick()
            if due is None or due > self.now:
                return due
        raise AssertionError("the loop spins")

    def advance(self, seconds):
        """Let time pass."""
        end, due = self.now + seconds, self.settle()
        while due is not None and due <= end:
            self.now = due
            due = self.settle()
        self.now = end
        self.settle()

    def client(self, *args, **head):
        self._woke = perf_counter()
        return Client(self, request(self.control.token, args, **head))

    def ask(self, *args, **head):
        """Call a utility that does not wait, and return its answer."""
        client = self.client(*args, **head)
        self.settle()
        assert not self.logged, self.logged
        return client.answer

    def add(self, command="true", *options, **fields):
        """Add a task and return its id."""
        answer = self.ask("add_task", *options, *task(COMMANDS=command, **fields))
        assert answer.code == 0, answer
        return answer.lines[-1]

    def run_of(self, text):
        """Return the key of a task's live run."""
        (record,) = self.core.queue.find(text)
        return record.living()[0]

    def begin(self, text):
        self.core.executor.on_started(self.run_of(text), 1.7e9)

    def end(self, text, code=0, cause="", **more):
        """End a task's run. `out` and `err` are a size and one letter of a digest."""
        outputs = [more.get(which, (0, "")) for which in ("out", "err")]
        both = [[size, 64 * digest] for size, digest in outputs]
        ended = Ended(self.run_of(text), code, cause, 1.7e9, 1.7e9 + 5, 5.0, *both)
        self.core.executor.on_ended(ended)
        self.settle()

    def records(self):
        """Return all tasks, oldest first."""
        return sorted(self.core.queue.records.values())

    def states(self):
        return [record.state.value for record in self.records()]


def task(**fields):
    """Return the fields of a valid task, with the given ones replaced."""
    names = "MEMORY CORES STORAGE CONCURRENCY CONDITIONS FILES COMMANDS ID".split()
    valid = dict(zip(names, ["1K", "1", "1K", "true", "", "", "true", ""]))
    return list(dict(valid, **fields).values())


def with_each_state():
    """Return a comrade with one core and a task in each state, named t-STATE."""
    comrade = OfflineComrade(cores=1)
    for name in ("done", "failed", "deleted", "running", "waiting"):
        comrade.add("echo " + name, ID="t-" + name)
    comrade.begin("t-done")
    comrade.end("t-done", out=(3, "d"))
    comrade.begin("t-failed")
    comrade.end("t-failed", 7, cause="oh no", err=(4, "e"))
    assert comrade.ask("del_task", "t-deleted").code == 0
    comrade.end("t-deleted", 143)
    comrade.begin("t-running")
    return comrade
