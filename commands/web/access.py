"""Who may ask the page's server for what.

- By default the server listens on 127.0.0.1 and answers only its own user's programs.
- With --lan it listens on all addresses, shows things only to holders of the key in its
  address, and changes nothing.
- A change needs the key in a header, which a page from another site cannot set.
- A browser runs as its user but acts for any site that it shows. Another site may link
  to the page, and gets nothing else.
- A host name that is not ours is refused, since a foreign page could point its own name
  at this machine (DNS rebinding).
- Every user can read a browser's arguments, so it is started with a ticket instead of
  the key. /api/key exchanges a ticket once, and only for the server's own user.
- The metrics token opens /metrics, and nothing else, to any user or machine that can
  reach the server. It outlasts restarts, so that Prometheus can keep it.
"""

from __future__ import annotations

import hmac
import os
import re
import threading
import time
from email.message import Message
from urllib.parse import urlsplit

from commands.web import socket_owner
from records.compat import NamedTuple

KEY_ROUTE = ["api", "key"]
TICKET_S = 300.0  # A browser may take minutes to start on an old machine.


class HttpRefusal(Exception):
    """A request is refused with an HTTP status and an explanation."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class HttpRequest(NamedTuple):
    """What access depends on."""

    route: list[str]  # the parts of the path
    query: dict[str, str]
    is_change: bool
    headers: Message
    client: socket_owner.Address
    server: socket_owner.Address

    def header(self, name: str) -> str:
        """Return a header's value, or "" if it is absent."""
        return str(self.headers.get(name, ""))

    @property
    def is_for_page(self) -> bool:
        """Whether it asks for one of the page's own files, which hold no secrets."""
        return not self.is_change and (self.route == [""] or self.route[:1] == ["page"])


class Access:
    """The access rules of one server."""

    def __init__(self, is_lan: bool, token_path: str) -> None:
        self.key = os.urandom(12).hex()
        self.is_lan = is_lan
        self._token_path = token_path
        self._used_tickets: set[str] = set()
        self._lock = threading.Lock()

    def check(self, request: HttpRequest) -> None:
        """Raise HttpRefusal unless the request is allowed."""
        is_link = request.header("Sec-Fetch-Dest") in ("", "document")
        if _is_from_another_site(request) and not (request.is_for_page and is_link):
            raise HttpRefusal(
                403, "other sites may link to this page, but cannot use it"
            )
        if request.route == ["metrics"] and self._has_token(request):
            return
        name = re.sub(r":\d+$", "", request.header("Host"))
        is_address = self.is_lan and re.fullmatch(r"[0-9.]+", name)
        if name not in ("127.0.0.1", "localhost") and not is_address:
            raise HttpRefusal(
                403, "open this page at the address that leoronic web prints"
            )
        if self.is_lan and request.is_change:
            raise HttpRefusal(403, "the page is read-only with --lan")
        is_private = not self.is_lan or request.route == KEY_ROUTE
        if (
            is_private
            and socket_owner.user_of(request.client, request.server) != os.geteuid()
        ):
            raise HttpRefusal(
                403, "this page belongs to another user; run leoronic web"
            )
        if request.route == KEY_ROUTE:
            self._use_ticket(request.query.get("ticket", ""))
        elif request.is_change or (self.is_lan and not request.is_for_page):
            self._check_key(request)

    def _check_key(self, request: HttpRequest) -> None:
        keys = [request.header("X-Leoronic-Key")]
        if not request.is_change:
            keys.append(request.query.get("key", ""))
        if not any(_is_same(key, self.key) for key in keys):
            raise HttpRefusal(
                403, "the key is missing or wrong; run leoronic web again"
            )

    def _use_ticket(self, ticket: str) -> None:
        issued = ticket.partition("-")[0]
        with self._lock:
            is_valid = (
                _is_same(ticket, _signed(issued, self.key))
                and time.monotonic() < int(issued) / 1e9 + TICKET_S
                and ticket not in self._used_tickets
            )
            if not is_valid:
                raise HttpRefusal(
                    403, "this address has expired; run leoronic web again"
                )
            self._used_tickets.add(ticket)

    def _has_token(self, request: HttpRequest) -> bool:
        try:
            with open(self._token_path, encoding="ascii") as file:
                token = file.read().strip()
        except OSError:
            return False
        bearer = request.header("Authorization").rpartition(" ")[2]
        return bool(token) and _is_same(bearer, token)


def new_ticket(key: str) -> str:
    """Return a ticket for the server that has this key. It does not reveal the key."""
    return _signed(str(time.monotonic_ns()), key)  # All processes share this clock.


def _signed(text: str, key: str) -> str:
    signature = hmac.digest(key.encode(), text.encode("utf-8", "replace"), "sha256")
    return f"{text}-{signature[:16].hex()}"


def _is_same(given: str, secret: str) -> bool:
    first, second = (text.encode("utf-8", "replace") for text in (given, secret))
    return hmac.compare_digest(first, second)


def _is_from_another_site(request: HttpRequest) -> bool:
    """Say whether a browser asks for a page of another origin, even on another port."""
    site = request.header("Sec-Fetch-Site")
    if site:
        return site not in ("same-origin", "none")  # none: the user typed the address
    # Old browsers omit that header, and all do for a LAN address. If a page hides its
    # own address too, the response's Cross-Origin-Resource-Policy stops it.
    source = request.header("Origin") or request.header("Referer")
    if source == "null" and request.is_change:
        return False  # Old browsers say this of our page; the key's header decides.
    return bool(source) and urlsplit(source).netloc != request.header("Host")
