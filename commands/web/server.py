"""The page's HTTP server: a separate process, and an ordinary client of its node.

    browser  --HTTP-->  this process  --control port-->  comrade.py or ghost.py

leoronic_web starts it (web.py). It ends when its node stops, or after IDLE_S without
a request. access.py decides who may ask for what, and web.md lists the routes.
"""

from __future__ import annotations

import contextlib
import fcntl
import io
import json
import os
import re
import shutil
import socket
import socketserver
import tempfile
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import BinaryIO, Iterator, Sequence, Tuple
from urllib.parse import parse_qsl, unquote, urlsplit

from commands.web import body, metrics
from commands.web.access import KEY_ROUTE, Access, HttpRefusal, HttpRequest, new_ticket
from commands.web.new_jobs import NewJobs
from commands.web.result_cache import ResultCache, image_type
from commands.web.uploads import Uploads
from commands.web.web import token_path
from leoronic.shared.control import ask, connect, output_of, read_parts

IDLE_S = 600.0  # An open page sends a request every few seconds.
LINGER_S = 5.0  # for a refused client to finish sending
CHUNK_BYTES = 1 << 20
JSON_BYTES_MAX = 16 << 20  # of a POST
ALLOWED_VERBS = frozenset("retry del_task clean drain undrain pause resume".split())
PAGE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "page")
PAGE_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
JSON = "application/json"
HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": (
        "default-src 'self'; img-src 'self' data:; frame-ancestors 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}

Response = Tuple[BinaryIO, str]  # the body, and its media type


class Server(ThreadingHTTPServer):
    """The page of one node."""

    def __init__(self, home: str, port: int, is_lan: bool) -> None:
        self._control_path = os.path.join(home, "control")
        self._token_path = token_path(home, is_lan)
        self.access = Access(is_lan, self._token_path)
        self.results = ResultCache(
            lambda task: ask("view", "results_version", task),
            lambda task, directory: ask("get", task, directory),
        )
        self.uploads = Uploads()
        self.new_jobs = NewJobs()
        self.asked_at = time.monotonic()
        address = "" if is_lan else "127.0.0.1"
        try:
            super().__init__((address, port), Handler)
        except OSError:
            super().__init__((address, 0), Handler)

    def server_bind(self) -> None:
        """Bind without looking up this machine's name, as HTTPServer would."""
        socketserver.TCPServer.server_bind(self)
        self.server_port = self.server_address[1]

    def service_actions(self) -> None:
        """Exit if the node has stopped or the page is unused. Runs twice a second."""
        is_idle = time.monotonic() > self.asked_at + IDLE_S
        is_wanted = not is_idle or os.path.exists(self._token_path)
        if not (is_wanted and os.path.exists(self._control_path)):
            self.results.close()
            self.uploads.close()
            os._exit(0)


class Handler(BaseHTTPRequestHandler):
    """One connection."""

    server: Server
    protocol_version = "HTTP/1.1"
    timeout = 20.0  # for a client that neither sends nor reads

    def do_GET(self) -> None:
        """Answer a request of any method."""
        try:
            self._send(200, *self._respond())
            return
        except HttpRefusal as error:
            status, text = error.status, str(error)
        except ConnectionError:
            status = 503
            text = "this node has stopped"
        except OSError as error:
            status, text = 500, str(error)
        except (LookupError, TypeError, ValueError) as error:
            status, text = 400, str(error)
        self.close_connection = True  # The request's body may be unread.
        with contextlib.suppress(OSError):  # The browser may have gone.
            self._send(status, *_text(text, "text/plain; charset=utf-8"))
            self._linger()

    do_POST = do_PUT = do_GET

    def handle_expect_100(self) -> bool:
        """Do not invite the body yet: the request may be refused without it."""
        return True

    def send_response(self, code: int, message: str | None = None) -> None:
        """Begin a response. The base class sends its own errors through this too."""
        super().send_response(code, message)
        for name, value in HEADERS.items():
            self.send_header(name, value)
        if self.server.access.is_lan:  # The page must then put the key into its links.
            self.send_header("X-Leoronic-Lan", "yes")

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing, because a request's address may contain the key."""

    def _respond(self) -> Response:
        url = urlsplit(self.path)
        parts = url.path.split("/")[1:]
        request = HttpRequest(
            route=[unquote(part, errors="surrogateescape") for part in parts],
            query=dict(parse_qsl(url.query)),
            is_change=self.command != "GET",
            headers=self.headers,
            client=self.client_address,
            server=self.connection.getsockname(),
        )
        self.server.access.check(request)
        self.server.asked_at = time.monotonic()
        if request.is_change:
            return _text(json.dumps(self._change(request.route)), JSON)
        return self._show(request)

    def _send(self, status: int, content: BinaryIO, media_type: str) -> None:
        with content:
            self.send_response(status)
            self.send_header("Content-Type", media_type)
            self.send_header("Content-Length", str(content.seek(0, os.SEEK_END)))
            if self.close_connection:
                self.send_header("Connection", "close")
            self.end_headers()
            content.seek(0)
            shutil.copyfileobj(content, self.wfile, CHUNK_BYTES)

    def _linger(self) -> None:
        """Discard what still arrives; a reset would hide our answer from the client."""
        self.connection.shutdown(socket.SHUT_WR)
        self.connection.settimeout(LINGER_S)
        deadline = time.monotonic() + LINGER_S
        while time.monotonic() < deadline and self.connection.recv(CHUNK_BYTES):
            pass

    def _show(self, request: HttpRequest) -> Response:
        route = request.route
        if request.is_for_page:
            return _page_file("/".join(route[1:]) or "index.html")
        if route == KEY_ROUTE:
            return _text(json.dumps(self.server.access.key), JSON)
        if route == ["metrics"]:
            now = json.loads(ask("view", "now"))
            figures = metrics.render(now["counts"], now["nodes"])
            return _text(figures, metrics.CONTENT_TYPE)
        if route[0] != "api" or len(route) < 2:
            raise HttpRefusal(404, "there is no such page")
        view, *words = route[1:]
        results = self.server.results
        if view == "table":
            return _job_table(re.sub(r"\.csv$", "", words[0]))
        if view == "files":
            return _text(json.dumps(list(results.sizes(words[0]).items())), JSON)
        if view in ("file", "image"):
            file = results.open(words[0], "/".join(words[1:]))
            is_image = view == "image"
            return file, image_type(file) if is_image else "application/octet-stream"
        query = request.query
        options = [f"{name}={query[name]}" for name in query if name != "key"]
        return _text(ask("view", "--", view, *words, *options), JSON)

    def _change(self, route: list[str]) -> dict[str, str]:
        length = body.declared_length(self.headers)
        if route[:2] == ["api", "upload"]:
            job = "".join(route[2:3])
            self.server.uploads.store(job, route[3:], self._body(length))
            return {}
        _check_size(length or 0)
        data = bytearray()
        for piece in self._body(length):
            data += piece
            _check_size(len(data))
        given = json.loads(data.decode("utf-8"))
        if route in (["api", "prepare"], ["api", "add"]):
            jobs = self.server.new_jobs
            job_of_form = given["name"], given["command"], given["values"]
            if route[1] == "prepare":
                return {"name": jobs.prepare(*job_of_form, given["token"])}
            jobs.add(*job_of_form, given.get("token", ""))
        elif route == ["api", "do"] and given[0] in ALLOWED_VERBS:
            ask(*map(str, given))
        else:
            raise HttpRefusal(400, "the page cannot do that")
        return {}

    def _body(self, length: int | None) -> Iterator[bytes]:
        is_awaited = self.headers.get("Expect", "").lower() == "100-continue"
        if is_awaited and self.request_version != "HTTP/1.0":
            super().handle_expect_100()
        for piece in body.pieces(self.rfile, length):
            self.server.asked_at = time.monotonic()  # An upload may outlast IDLE_S.
            yield piece


def _check_size(size: int) -> None:
    if size > JSON_BYTES_MAX:
        raise HttpRefusal(413, f"a request may have {JSON_BYTES_MAX} bytes at most")


def _text(text: str, media_type: str) -> Response:
    return io.BytesIO(text.encode("utf-8", "replace")), media_type


def _page_file(name: str) -> Response:
    extension = os.path.splitext(name)[1]
    if name not in os.listdir(PAGE) or extension not in PAGE_TYPES:
        raise HttpRefusal(404, "there is no such page")
    media_type = PAGE_TYPES[extension] + "; charset=utf-8"
    return open(os.path.join(PAGE, name), "rb"), media_type


def _job_table(name: str) -> Response:
    """Return a job's table with its outputs, which may not fit into memory."""
    table = tempfile.TemporaryFile()
    others = []
    with connect("get_output", "--csv", "--", name) as node:
        for part in read_parts(node):
            table.write(part.output)
            others += [] if part.output else [part]
    output_of(others)  # It raises if an output is missing.
    return table, "text/csv; charset=utf-8"


def _announce(url: str) -> None:
    """Print the address with the key, and one with a ticket for a browser here."""
    page, _, key = url.partition("?key=")
    if key:
        print(url, f"{page}?ticket={new_ticket(key)}", flush=True)


def main(arguments: Sequence[str]) -> int:
    """Print the page's addresses, and serve it unless another process already does.

    The arguments are HOME PORT ADDRESS [--lan].
    """
    home, port, address, *options = arguments
    is_lan = "--lan" in options
    os.environ["LEORONIC_HOME"] = home  # where `ask` finds the node
    # The serving process holds a lock on this file. The address alone would prove
    # nothing, because another program may have taken the port since.
    note = open(os.path.join(home, "web-lan" if is_lan else "web"), "a+")
    try:
        fcntl.flock(note, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        note.seek(0)
        _announce(note.read())
        return 0
    server = Server(home, int(port), is_lan)
    host = address if is_lan else "127.0.0.1"
    url = f"http://{host}:{server.server_port}/?key={server.access.key}"
    note.truncate(0)
    note.write(url)
    note.flush()
    _announce(url)
    server.serve_forever()
    return 0
