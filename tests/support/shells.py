"""A real bash with leoronic_utilities, and a control port that follows a script.

Set BASH_UNDER_TEST to use another bash; 4.0 is the oldest that is supported.
"""

import contextlib
import os
import pty
import select
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path
from typing import List, NamedTuple

from tests.support.helpers import PATIENCE_S

UTILITIES = Path(__file__).resolve().parents[2] / "leoronic_utilities"
BASH = os.environ.get("BASH_UNDER_TEST", "bash")
TOKEN = b"v30123456789abcdef"
MARK = b"fedcba9876543210" * 2
HOSTILE = r"""
	shopt -s nullglob failglob nocasematch expand_aliases
	set -o posix -o noclobber -o noglob -o errtrace -o functrace -o pipefail -eu
	IFS='0123LEPOX /_.'
	printf() { echo no; }
	read() { echo no; }
	kill() { echo no; }
	dd() { echo no; }
	cat() { echo no; }
	alias printf='echo no' cat='echo no' dd='echo no' read='echo no' kill='echo no'
	readonly line=1 text=1 code=1 port=1 token=1 home=1 id=1 file=1 n=1 pid=1 kind=1
	trap 'echo "ERR $BASH_COMMAND" >&2' ERR
	trap 'echo noise' USR1
"""


class Request(NamedTuple):
    cwd: bytes
    columns: bytes
    terminals: bytes
    shell: bytes
    arguments: List[bytes]
    stdin: bytes


class FakeControl:
    """A control port that answers every request with `answer`, and records it."""

    def __init__(self, home):
        self.home = home
        self.answer = b"X 0\n"
        self.questions = []  # (kind, argument); asked before the answer
        self.replies = []  # (data, status)
        self.reads_request = True
        self.early = 0  # bytes of the answer that are sent before the pause
        self.pause_s = 0.0
        self.stays_open = False  # after the answer, until the client hangs up
        self.hung_up = threading.Event()
        self.requests = []
        self.listener = socket.socket()
        self.listener.bind(("127.0.0.1", 0))
        self.listener.listen(16)
        self.port = self.listener.getsockname()[1]
        home.mkdir(parents=True, exist_ok=True)
        self.write_control(os.getpid())
        threading.Thread(target=self._serve, daemon=True).start()

    def write_control(self, pid):
        lines = "%d\n%s\n%d\n" % (self.port, TOKEN.decode(), pid)
        (self.home / "control").write_text(lines)

    def close(self):
        with contextlib.suppress(OSError):  # closed by the test
            self.listener.shutdown(socket.SHUT_RDWR)  # wakes the thread
        self.listener.close()

    def _serve(self):
        with contextlib.suppress(OSError):  # the listener is closed
            while True:
                link = self.listener.accept()[0]
                with link, contextlib.suppress(OSError):  # the client hung up
                    self._converse(link)

    def _converse(self, link):
        if self.reads_request:
            self.requests.append(self._request(link))
        for kind, argument in self.questions:
            link.sendall(b"%s %s %s\n" % (kind, MARK, argument))
            self.replies.append(self._reply(link))
        link.sendall(self.answer[: self.early])
        time.sleep(self.pause_s)
        link.sendall(self.answer[self.early :])
        if self.stays_open:
            link.recv(1)
            self.hung_up.set()

    @staticmethod
    def _reply(link):
        received = bytearray()
        while not received[-len(MARK) - 1 : -1] == MARK:
            more = link.recv(1 << 20)
            if not more:
                raise ConnectionError("the reply was cut short")
            received += more
        return bytes(received[: -len(MARK) - 1]), int(received[-1:])

    @staticmethod
    def _request(link):
        received = bytearray()
        while True:
            head = received.split(b"\0", 5)
            if len(head) == 6 and head[5].count(b"\0") == int(head[1]):
                assert head[0] == TOKEN and head[5].endswith(b"\0")
                cwd, columns, caller, arguments = map(bytes, head[2:])
                words = arguments.split(b"\0")[:-1]
                terminals, shell, _, level, stdin = caller.split(b" ")[:5]
                assert level.startswith(b"3:")
                return Request(cwd, columns, terminals, shell, words, stdin)
            more = link.recv(1 << 20)
            assert more, "the request is cut short: %r" % received
            received += more


def environment(home, **more):
    env = {"PATH": os.environ["PATH"], "HOME": "/nonexistent", "U": str(UTILITIES)}
    if home:
        env["LEORONIC_HOME"] = str(home)
    env.update(more)
    return env


def bash(script, env, cwd="/", stdin=b""):
    done = subprocess.run(
        [BASH, "--norc", "--noprofile", "-c", script],
        env=env,
        cwd=cwd,
        input=stdin,
        capture_output=True,
        timeout=PATIENCE_S,
    )
    return done.returncode, done.stdout, done.stderr


def ask(control, script, answer=b"X 0\n", stdin=b"", **more):
    """Run the script, with the functions, against the control port."""
    control.answer = answer
    script = b'. "$U"\n' + (script.encode() if isinstance(script, str) else script)
    return bash(script, environment(control.home, **more), stdin=stdin)


class Terminal:
    """An interactive bash on a pseudo-terminal."""

    def __init__(self, env):
        self.seen = b""
        self.pid, self.fd = pty.fork()
        if self.pid == 0:
            os.execvpe(BASH, [BASH, "--norc", "--noprofile", "-i"], env)

    def type(self, keys):
        os.write(self.fd, keys)

    def expect(self, text):
        """Wait for the text, and return the output before it."""
        deadline = time.monotonic() + PATIENCE_S
        while text not in self.seen:
            ready, _, _ = select.select([self.fd], [], [], deadline - time.monotonic())
            assert ready, "%r isn't in %r" % (text, self.seen)
            self.seen += os.read(self.fd, 65536)
        before, _, self.seen = self.seen.partition(text)
        return before

    def close(self):
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)
        os.close(self.fd)


@contextlib.contextmanager
def terminal(control):
    """Yield an interactive bash that has sourced the functions."""
    env = environment(control.home, PS1="PROMPT", PS2="", TERM="dumb")
    shell = Terminal(env)
    try:
        shell.expect(b"PROMPT")
        shell.type(b'bind "set enable-bracketed-paste off" 2>/dev/null; . "$U"\n')
        shell.expect(b"PROMPT")
        yield shell
    finally:
        shell.close()
