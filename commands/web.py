"""The page in the browser: a process of its own, which asks its node like any utility.

    browser  --HTTP-->  this process  --control port-->  comrade.py or ghost.py

leoronic_web starts it (view.py). It ends when nobody has asked for IDLE_S, or when its
node has gone. page.html is all that a browser loads; it shows what this JSON says:

    GET  /api/WHAT/ID?NAME=VALUE               as leoronic_view says it (view.py)
         /api/files/ID  /api/file/ID/PATH      what a task has left
         /metrics                              for Prometheus
    POST /api/do ["retry", "ID"]    POST /api/add {...}    PUT /api/upload/FOLDER/NAME

Rules, for safety. It listens on 127.0.0.1, for the programs of its user alone. With
--lan on all addresses, but then it only shows, and only to those who have the key that
stands in it. A change needs the key in a header, so that no other page can ask for it.
A name that isn't ours is refused: it may lead here from a foreign page (DNS rebinding).
The control port is the only way into the node.
"""

from __future__ import annotations

import contextlib
import fcntl
import io
import json
import os
import re
import shutil
import tempfile
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from pathlib import Path
from typing import Any, Sequence
from urllib.parse import parse_qsl, quote, unquote, urlsplit

ask = import_module("python.leoronic").ask  # as functions in Python do
IDLE_S = 600.0  # an open page asks each second
PIECE_BYTES = 1 << 20
CHANGES = frozenset("retry del_task clean drain undrain".split())
FOLDER = "~/leoronic-page"  # what was dropped, and what came of it
TEXT, JSON = "text/plain; charset=utf-8", "application/json"
HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "default-src 'self' 'unsafe-inline'; img-src data:",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}


class Refused(Exception):
    """The answer is no: a code of HTTP, and why."""


class Server(ThreadingHTTPServer):
    """The page of one node."""

    def __init__(self, home: str, port: int, is_lan: bool) -> None:
        self.home, self.is_lan, self.key = home, is_lan, os.urandom(12).hex()
        self.results = tempfile.TemporaryDirectory(prefix="leoronic-page-")
        self.asked_at = time.monotonic()
        address = "" if is_lan else "127.0.0.1"
        try:
            super().__init__((address, port), Page)
        except OSError:
            super().__init__((address, 0), Page)

    def service_actions(self) -> None:
        """End, within half a second, when the node was stopped or nobody looks."""
        is_idle = time.monotonic() > self.asked_at + IDLE_S
        if is_idle or not os.path.exists(self.home + "/control"):
            self.results.cleanup()
            os._exit(0)


class Page(BaseHTTPRequestHandler):
    """One request."""

    server: Server
    protocol_version = "HTTP/1.1"
    timeout = 20.0  # of who says or reads nothing

    def do_GET(self) -> None:
        """Show or change something."""
        self.server.asked_at = time.monotonic()
        parts = urlsplit(self.path)
        self.query = dict(parse_qsl(parts.query))
        self.words = [unquote(word) for word in parts.path.split("/")[1:]]
        try:
            self._check()
            self._send(200, *(self._get() if self.command == "GET" else self._change()))
        except Exception as problem:
            self.close_connection = True  # What it sends may not have been read.
            code, text = 400, str(problem)
            if isinstance(problem, Refused):
                code, text = problem.args
            elif isinstance(problem, OSError):
                code, text = 503, "this node has gone; type leoronic_web on another one"
            with contextlib.suppress(OSError):  # The browser may have gone.
                self._send(code, text.encode(), TEXT)

    do_POST = do_PUT = do_GET

    def _check(self) -> None:
        """Refuse who mayn't ask for this."""
        is_lan, is_change = self.server.is_lan, self.command != "GET"
        name = re.sub(r":\d+$", "", self.headers.get("Host", ""))
        is_ours = name in ("127.0.0.1", "localhost")
        if not is_ours and not (is_lan and re.fullmatch(r"[0-9.]+", name)):
            raise Refused(403, "this page has another name: see leoronic_web")
        if is_lan and is_change:
            raise Refused(403, "who looks from another machine can't change anything")
        if not is_lan and not self._is_mine():
            raise Refused(403, "this page is another user's: type leoronic_web")
        # The page itself has no secrets, and asks with its key.
        is_free = not is_change and (not is_lan or self.words == [""])
        keys = [self.headers.get("X-Leoronic-Key"), self.query.pop("key", "")]
        if not is_free and self.server.key not in keys[: 1 if is_change else 2]:
            raise Refused(403, "the key is missing: type leoronic_web again")

    def _is_mine(self) -> bool:
        """Say whether a process of this user asks: the kernel knows whose it is."""
        ends = (self.client_address[1], self.server.server_port)
        known = [":%04X" % port for port in ends]
        with open("/proc/net/tcp") as table:
            rows = (row.split() for row in table)
            mine = [row[1:3] for row in rows if row[7] == str(os.getuid())]
        return any([one[-5:] for one in row] == known for row in mine)

    def _send(self, code: int, body: Any, kind: str) -> None:
        """Answer with bytes, or with an open file."""
        with io.BytesIO(body) if isinstance(body, bytes) else body as file:
            self.send_response(code)
            size = file.seek(0, os.SEEK_END)
            headers = {"Content-Type": kind, "Content-Length": str(size), **HEADERS}
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            file.seek(0)
            shutil.copyfileobj(file, self.wfile, PIECE_BYTES)

    # --- showing ----------------------------------------------------------------------

    def _get(self) -> tuple[Any, str]:
        """Give what is asked for, and its kind."""
        if self.words == [""]:
            folder = os.path.dirname(os.path.abspath(__file__))
            return open(folder + "/page.html", "rb"), "text/html; charset=utf-8"
        if self.words == ["metrics"]:
            return _metrics().encode(), "text/plain; version=0.0.4"
        if self.words[0] != "api":
            raise Refused(404, "there is no such page")
        if self.words[1] in ("files", "file"):
            # Fetched once, into a folder of its own.
            into = Path(self.server.results.name, "of-" + quote(self.words[2], safe=""))
            if not into.is_dir():
                ask("get", self.words[2], str(into))
            found = filter(Path.is_file, sorted(into.rglob("*")))
            files = {str(one.relative_to(into)): one for one in found}
            path = "/".join(self.words[3:])
            if self.words[1] == "files":
                sizes = [(name, full.stat().st_size) for name, full in files.items()]
                return json.dumps(sizes).encode(), JSON
            if path not in files:
                raise Refused(404, "it has left no such file")
            return files[path].open("rb"), "application/octet-stream"
        named = [f"{name}={value}" for name, value in self.query.items()]
        return ask("view", *self.words[1:], *named).encode(), JSON

    # --- changing ---------------------------------------------------------------------

    def _change(self) -> tuple[bytes, str]:
        left = int(self.headers.get("Content-Length") or 0)
        if self.words[:2] == ["api", "upload"]:
            folder, name = _folder(self.words[2]), os.path.basename(self.words[3])
            with open(os.path.join(folder, name), "wb") as file:
                while left > 0:
                    piece = self.rfile.read(min(left, PIECE_BYTES))
                    if not piece:
                        raise OSError("the browser broke off")
                    left -= file.write(piece)
            return b"{}", JSON
        given = json.loads(self.rfile.read(left).decode("utf-8"))
        if self.words == ["api", "add"]:
            name, values = given["name"], given["values"]
            words = ["submit" if values else "add", "--name", name, given["command"]]
            words += ["--", *values] if values else []
            ask(*words, cwd=_folder(name))
        elif self.words == ["api", "do"] and given[0] in CHANGES:
            ask(*map(str, given))
        else:
            raise Refused(400, "this page can't do that")
        return b"{}", JSON


def _metrics() -> str:
    """Give figures as Prometheus reads them."""
    now = json.loads(ask("view", "now"))
    lines = ["# TYPE leoronic_tasks gauge"]
    for state, count in now["counts"].items():
        lines.append('leoronic_tasks{state="%s"} %d' % (state, count))
    for what in "cores cores_free memory_free disk_free running".split():
        lines.append("# TYPE leoronic_node_%s gauge" % what)
        for node in now["nodes"]:
            name = re.sub(r'["\\\n]', "_", node["name"])
            words = what, name, node["state"], node[what]
            lines.append('leoronic_node_%s{node="%s",state="%s"} %d' % words)
    return "\n".join(lines) + "\n"


def _folder(name: str) -> str:
    """Make the folder for what is dropped, and what comes of it, under a name."""
    if not re.fullmatch(r"\w[\w.-]{0,40}", name):
        raise Refused(400, "NAME can't be %s; write a word" % name)
    folder = os.path.join(os.path.expanduser(FOLDER), name)
    os.makedirs(folder, exist_ok=True)
    return folder


def main(args: Sequence[str]) -> int:
    """Print the address, and serve it, if none does: HOME PORT ADDRESS [--lan]."""
    home, port, address, *lan = args
    os.environ["LEORONIC_HOME"] = home  # `ask` looks there.
    note = open(os.path.join(home, "web-lan" if lan else "web"), "a+")
    try:  # Whoever serves holds it; at a port that was left somebody else may listen.
        fcntl.flock(note, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        note.seek(0)
        print(note.read())
        return 0
    server = Server(home, int(port), bool(lan))
    where = address if lan else "127.0.0.1"
    url = "http://%s:%d/?key=%s" % (where, server.server_port, server.key)
    note.truncate(0)
    note.write(url)
    note.flush()
    print(url, flush=True)
    server.serve_forever()
    return 0
