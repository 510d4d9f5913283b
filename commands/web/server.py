"""The page's HTTP server: a separate process, and an ordinary client of its node.

    browser  --HTTP-->  this process  --control port-->  comrade.py or ghost.py

leoronic_web starts it (launch.py). It ends when its node stops, or after IDLE_S without
a request. access.py decides who may ask for what, and docs/web.md lists the routes.
"""

from __future__ import annotations

import contextlib
import fcntl
import io
import json
import os
import re
import shutil
import socketserver
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from typing import BinaryIO, Callable, Sequence, Tuple
from urllib.parse import parse_qsl, unquote, urlsplit

from commands.web import metrics
from commands.web.access import Access, Refused, Request
from commands.web.launch import token_path
from commands.web.results import ResultCache, image_type

# Calls a verb and returns its stdout. ValueError: it failed. OSError: the node is gone.
ask: Callable[..., str] = import_module("python.leoronic").ask

IDLE_S = 600.0  # An open page sends a request every second.
CHUNK_BYTES = 1 << 20
JSON_BYTES_MAX = 16 << 20  # of a POST
ALLOWED_VERBS = frozenset("retry del_task clean drain undrain pause resume".split())
UPLOADS = "~/leoronic-page"  # dropped files and their results, in a directory per job
PAGE = os.path.join(os.path.dirname(os.path.abspath(__file__)), "page")
PAGE_TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript"}
JSON = "application/json"
HEADERS = {
    "Content-Security-Policy": "default-src 'self'; img-src 'self' data:",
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
            os._exit(0)


class Handler(BaseHTTPRequestHandler):
    """One connection."""

    server: Server
    protocol_version = "HTTP/1.1"
    timeout = 20.0  # for a client that neither sends nor reads

    def do_GET(self) -> None:
        """Answer a request of any method."""
        self.server.asked_at = time.monotonic()
        try:
            self._send(200, *self._respond())
            return
        except Refused as error:
            status, text = error.status, str(error)
        except ConnectionError:
            status, text = 503, "this node has stopped; run leoronic_web on another one"
        except OSError as error:
            status, text = 503, str(error)
        except (LookupError, TypeError, ValueError) as error:
            status, text = 400, str(error)
        self.close_connection = True  # The request's body may be unread.
        with contextlib.suppress(OSError):  # The browser may have gone.
            self._send(status, *_text(text, "text/plain; charset=utf-8"))

    do_POST = do_PUT = do_GET

    def _respond(self) -> Response:
        url = urlsplit(self.path)
        query = dict(parse_qsl(url.query))
        request = Request(
            route=[unquote(part) for part in url.path.split("/")[1:]],
            is_change=self.command != "GET",
            host=self.headers.get("Host", ""),
            header_key=self.headers.get("X-Leoronic-Key", ""),
            query_key=query.pop("key", ""),
            bearer=self.headers.get("Authorization", "").rpartition(" ")[2],
            ports=(self.client_address[1], self.server.server_port),
        )
        self.server.access.check(request)
        if request.is_change:
            self._change(request.route)
            return _text("{}", JSON)
        return self._show(request.route, query)

    def _send(self, status: int, body: BinaryIO, media_type: str) -> None:
        with body:
            self.send_response(status)
            self.send_header("Content-Type", media_type)
            self.send_header("Content-Length", str(body.seek(0, os.SEEK_END)))
            self.send_header("Cache-Control", "no-store")
            for name, value in HEADERS.items():
                self.send_header(name, value)
            self.end_headers()
            body.seek(0)
            shutil.copyfileobj(body, self.wfile, CHUNK_BYTES)

    def _show(self, route: list[str], query: dict[str, str]) -> Response:
        if route == [""] or route[0] == "page":
            return _page_file("/".join(route[1:]) or "index.html")
        if route == ["metrics"]:
            now = json.loads(ask("view", "now"))
            figures = metrics.render(now["counts"], now["nodes"])
            return _text(figures, metrics.CONTENT_TYPE)
        if route[0] != "api" or len(route) < 2:
            raise Refused(404, "there is no such page")
        view, *words = route[1:]
        results = self.server.results
        if view == "files":
            return _text(json.dumps(list(results.sizes(words[0]).items())), JSON)
        if view in ("file", "image"):
            file = results.open(words[0], "/".join(words[1:]))
            is_image = view == "image"
            return file, image_type(file) if is_image else "application/octet-stream"
        options = [f"{name}={value}" for name, value in query.items()]
        return _text(ask("view", "--", view, *words, *options), JSON)

    def _change(self, route: list[str]) -> None:
        length = int(self.headers.get("Content-Length") or 0)
        if route[:2] == ["api", "upload"]:
            directory, name = _job_directory(route[2]), os.path.basename(route[3])
            self._receive_file(os.path.join(directory, name), length)
            return
        if not 0 <= length <= JSON_BYTES_MAX:
            raise Refused(413, f"a request may have {JSON_BYTES_MAX} bytes at most")
        body = json.loads(self.rfile.read(length).decode("utf-8"))
        if route == ["api", "add"]:
            _add_job(body["name"], body["command"], body["values"])
        elif route == ["api", "do"] and body[0] in ALLOWED_VERBS:
            ask(*map(str, body))
        else:
            raise Refused(400, "the page cannot do that")

    def _receive_file(self, path: str, length: int) -> None:
        """Store the request's body. The file gets its name only when it is complete."""
        partial = f"{os.path.dirname(path)}/.upload-{os.urandom(8).hex()}"
        try:
            with open(partial, "wb") as file:
                while length > 0:
                    chunk = self.rfile.read(min(length, CHUNK_BYTES))
                    if not chunk:
                        raise Refused(400, "the upload was interrupted")
                    length -= file.write(chunk)
            os.replace(partial, path)
        finally:
            with contextlib.suppress(FileNotFoundError):
                os.unlink(partial)


def _text(text: str, media_type: str) -> Response:
    return io.BytesIO(text.encode("utf-8", "replace")), media_type


def _page_file(name: str) -> Response:
    extension = os.path.splitext(name)[1]
    if name not in os.listdir(PAGE) or extension not in PAGE_TYPES:
        raise Refused(404, "there is no such page")
    media_type = PAGE_TYPES[extension] + "; charset=utf-8"
    return open(os.path.join(PAGE, name), "rb"), media_type


def _job_directory(name: str) -> str:
    """Create and return the directory for a job's uploads and results."""
    if not re.fullmatch(r"\w[\w.-]{0,40}", name):
        raise Refused(400, f"the name cannot be {name}; use letters, digits and dashes")
    directory = os.path.join(os.path.expanduser(UPLOADS), name)
    os.makedirs(directory, exist_ok=True)
    return directory


def _add_job(name: str, command: str, values: Sequence[str]) -> None:
    directory = _job_directory(name)
    if values:
        ask("map", "--no-wait", "--name", name, command, "--", *values, cwd=directory)
    else:
        ask("add", "--name", name, command, cwd=directory)


def main(arguments: Sequence[str]) -> int:
    """Print the page's address, and serve it unless another process already does.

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
        print(note.read())
        return 0
    server = Server(home, int(port), is_lan)
    host = address if is_lan else "127.0.0.1"
    url = f"http://{host}:{server.server_port}/?key={server.access.key}"
    note.truncate(0)
    note.write(url)
    note.flush()
    print(url, flush=True)
    server.serve_forever()
    return 0
