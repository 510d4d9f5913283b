"""Who may ask the page's server for what.

- By default the server listens on 127.0.0.1 and answers only its own user's programs.
- With --lan it listens on all addresses, shows things only to holders of the key in its
  address, and changes nothing.
- A change needs the key in a header, which a page from another site cannot set.
- A host name that is not ours is refused, since a foreign page could point its own name
  at this machine (DNS rebinding).
- The metrics token opens /metrics, and nothing else, to any user or machine that can
  reach the server. It outlasts restarts, so that Prometheus can keep it.
"""

from __future__ import annotations

import hmac
import os
import re
from typing import NamedTuple


class Refused(Exception):
    """A request is refused with an HTTP status and an explanation."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class Request(NamedTuple):
    """What access depends on."""

    route: list[str]  # the parts of the path
    is_change: bool
    host: str  # the Host header
    header_key: str
    query_key: str
    bearer: str  # the token of an Authorization header
    ports: tuple[int, int]  # the client's and the server's


class Access:
    """The access rules of one server."""

    def __init__(self, is_lan: bool, token_path: str) -> None:
        self.key = os.urandom(12).hex()
        self._is_lan, self._token_path = is_lan, token_path

    def check(self, request: Request) -> None:
        """Raise Refused unless the request is allowed."""
        if request.route == ["metrics"] and self._has_token(request):
            return
        name = re.sub(r":\d+$", "", request.host)
        is_address = self._is_lan and re.fullmatch(r"[0-9.]+", name)
        if name not in ("127.0.0.1", "localhost") and not is_address:
            raise Refused(403, "open this page at the address that leoronic_web prints")
        if self._is_lan and request.is_change:
            raise Refused(403, "the page is read-only with --lan")
        if not self._is_lan and not _is_own_connection(*request.ports):
            raise Refused(403, "this page belongs to another user; run leoronic_web")
        if request.is_change:
            keys = [request.header_key]
        elif self._is_lan and request.route[0] not in ("", "page"):
            keys = [request.header_key, request.query_key]
        else:
            return  # The page's own files hold no secrets.
        if not any(_is_same(key, self.key) for key in keys):
            raise Refused(403, "the key is missing or wrong; run leoronic_web again")

    def _has_token(self, request: Request) -> bool:
        try:
            with open(self._token_path, encoding="ascii") as file:
                token = file.read().strip()
        except OSError:
            return False
        return bool(token) and _is_same(request.bearer, token)


def _is_same(given: str, secret: str) -> bool:
    return hmac.compare_digest(given.encode("utf-8", "replace"), secret.encode())


def _is_own_connection(client_port: int, server_port: int) -> bool:
    """Ask the kernel whether the client's socket belongs to this user."""
    with open("/proc/net/tcp", encoding="ascii") as table:
        for row in table:
            _, local, remote, _, _, _, _, uid, *_ = row.split()
            is_client = local.endswith(f":{client_port:04X}")
            if is_client and remote.endswith(f":{server_port:04X}"):
                if uid == str(os.getuid()):
                    return True
    return False
