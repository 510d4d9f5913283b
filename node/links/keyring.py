"""A node's cookies: the newest, and former ones that are still in their grace period.

leoronic_new_cookie creates a successor, which spreads over the links in COOKIE frames.
Open links stay open, because they have keys of their own. A node that was away joins
with a former cookie during its grace period, and receives the newest at once.

Every node ranks cookies in the same way: by serial number, then by fingerprint. So if
two are created at once, or on two sides of a partition, all nodes settle on the same.
A created cookie reads SERIAL-HEX; any other text has the serial number 0.

The list is saved in the state directory before the cookie file is replaced. If at a
start the file holds any cookie of the list, the list applies, so a crash in between or
a read-only folder loses nothing. Any other cookie was put there by the user, and the
list is dropped: a machine that was moved must not join two clusters.

This does not lock out somebody who has the old cookie; see docs/reference/security.md.
"""

from __future__ import annotations

import os
import re
import time
from typing import Iterable, Sequence

import net
from node import wire
from node.config import cookie
from node.config.cookie_code import new_cookie, serial_of
from node.errors import Quit, words
from node.futures import spawn
from node.loop import Loop
from node.tls import openssl
from node.tls.cookie_keys import CookieKey, key_of
from records.compat import Protocol

LIST_NAME = "cookies"  # in the state directory: lines of SECONDS COOKIE, newest first
LIST_LINE = re.compile(rb"(?m)^([0-9]{1,9}) ([ -~]{16,1024})\n")
SERIAL_LEAD_MAX = 1000  # so that a faulty peer cannot use up the numbers
GRACE_S_MAX = 366 * 86400.0


class KeyringHost(Protocol):
    """The node that has this keyring."""

    def peers(self) -> Iterable[str]:
        """Return all its links, including those to ghosts."""

    def send(self, peer: str, kind: str, fields: net.Fields) -> None: ...
    def tell(self, text: str) -> None: ...


def rank(secret: bytes) -> tuple[int, str]:
    """Return what orders cookies. It does not reveal the secret."""
    return serial_of(secret), key_of(secret).fingerprint.hex()


def prepare(secret: bytes) -> None:
    """Do the slow work for a cookie before any link waits for it, or raise Quit."""
    from node.tls.tls_session import context_of  # The verbs use this module too.

    try:
        context_of(key_of(secret).private_key, True)
    except OSError as error:
        problem = f"this Python cannot encrypt links ({error})"
        raise Quit(f"{problem}; {openssl.REMEDY}") from None


def _read_list(path: str, secret: bytes) -> tuple[list[tuple[bytes, bytes]], float]:
    """Return the lines of a saved list if it has a cookie, and its age. OSError."""
    with open(path, "rb") as file:
        lines = LIST_LINE.findall(file.read())
        age_s = time.time() - os.fstat(file.fileno()).st_mtime
    return lines if secret in (each for _, each in lines) else [], age_s


def newest_saved(home: str, secret: bytes) -> bytes:
    """Return the cookie that a node would use, given the one in its cookie file."""
    try:
        lines, _ = _read_list(os.path.join(home, LIST_NAME), secret)
    except OSError:
        return secret
    return lines[0][1] if lines else secret


class Keyring:
    """The cookies of one node. `secret` is the one that the cookie file holds."""

    def __init__(
        self,
        loop: Loop,
        owner: KeyringHost,
        places: cookie.CookieSettings,
        home: str,
        secret: bytes,
    ) -> None:
        self.newest = secret
        self.problem = ""  # why the newest could not be saved
        self._expiry: dict[bytes, float] = {}  # of former cookies, the latest first
        self._loop = loop
        self._owner = owner
        self._places = places
        self._path = os.path.join(home, LIST_NAME)
        self._writer = loop.thread()
        self._pending_saves = 0
        self._load()
        for each in (self.newest, *self.former()):
            prepare(each)

    def _load(self) -> None:
        try:
            lines, age_s = _read_list(self._path, self.newest)
        except OSError:
            return
        if lines:
            self.newest = lines[0][1]
            for seconds, secret in lines[1:]:
                # The wall clock may be wrong, or the whole cluster may have been off.
                # So a restart takes at most half of what was left.
                left_s = float(seconds)
                spent_s = age_s if 0 <= age_s < left_s / 2 else left_s / 2
                self._expiry[secret] = self._loop.clock() + left_s - spent_s
        self._loop.call_soon(self._save)

    # --- for handshakes and beacons ---------------------------------------------------

    def former(self) -> list[bytes]:
        """Return the former cookies that are still accepted."""
        now = self._loop.clock()
        return [secret for secret, expiry in self._expiry.items() if now < expiry]

    def codec(self, me: net.PeerHello, is_client: bool) -> net.Codec:
        """Return a codec for a new connection."""
        return net.Codec(self.newest, me, is_client, self.former())

    def keys(self) -> Sequence[CookieKey]:
        """Return the keys of the accepted cookies, the newest first."""
        return [key_of(secret) for secret in (self.newest, *self.former())]

    # --- replacing the cookie ---------------------------------------------------------

    def rotate(self, grace_s: float) -> tuple[int, str]:
        """Create a new cookie and send it to all peers; return its rank."""
        self._learn(new_cookie(serial_of(self.newest) + 1), grace_s, source="")
        return rank(self.newest)

    def on_link(self, peer: str) -> None:
        """Send the newest cookie to a new peer, which may have used a former one."""
        if self._expiry:
            self._send_newest(peer)

    def on_frame(self, peer: str, fields: net.Fields) -> None:
        """Handle a COOKIE frame. KeyError, TypeError, ValueError: it is malformed."""
        secret = str(fields["cookie"]).encode("ascii")
        grace_s = float(fields["grace"])
        if not serial_of(secret) or not 0 <= grace_s <= GRACE_S_MAX:
            raise ValueError("not a cookie that a node has created")
        if serial_of(secret) > serial_of(self.newest) + SERIAL_LEAD_MAX:
            raise ValueError("a cookie from too far ahead")
        self._learn(secret, grace_s, peer)
        if secret != self.newest:
            self._send_newest(peer)

    def _learn(self, secret: bytes, grace_s: float, source: str) -> None:
        if secret == self.newest or secret in self._expiry:
            return  # In particular, one that has expired is never accepted again.
        is_newer = rank(secret) > rank(self.newest)
        superseded = secret
        if is_newer:
            superseded = self.newest
            self.newest = secret
        expiry = {superseded: self._loop.clock() + grace_s, **self._expiry}
        self._expiry = dict(list(expiry.items())[: wire.COOKIES_MAX - 1])
        self._save()
        if is_newer:
            self._owner.tell("the cluster has a new cookie")
            for peer in list(self._owner.peers()):
                if peer != source:
                    self._send_newest(peer)

    def _send_newest(self, peer: str) -> None:
        now = self._loop.clock()
        grace_s = max([now, *self._expiry.values()]) - now
        fields = {"cookie": self.newest.decode("ascii"), "grace": round(grace_s, 3)}
        self._owner.send(peer, "COOKIE", fields)

    # --- on disk ----------------------------------------------------------------------

    def _save(self) -> None:
        """Save the list now, and again when the next cookie expires."""
        now = self._loop.clock()
        upcoming = [expiry for expiry in self._expiry.values() if expiry > now]
        if upcoming:
            self._loop.timers[self._save] = min(upcoming)
        left_s = {secret: max(at - now, 0.0) for secret, at in self._expiry.items()}
        spawn(self._save_in_thread(self.newest, left_s))

    async def _save_in_thread(self, newest: bytes, left_s: dict[bytes, float]) -> None:
        self._pending_saves += 1
        try:
            problem = await self._writer.submit(self._write, newest, left_s)
        except OSError as error:
            problem = f"{self._path} can't be written ({words(error)})"
        finally:
            self._pending_saves -= 1
        if problem and problem != self.problem:
            self._owner.tell("the new cookie is not saved everywhere: " + problem)
        self.problem = problem

    def _write(self, newest: bytes, left_s: dict[bytes, float]) -> str:
        entries = {newest: 0.0, **left_s}
        lines = [b"%d %s\n" % (seconds, secret) for secret, seconds in entries.items()]
        cookie.write_private(self._path, b"".join(lines))
        return cookie.replace_cookie(self._places, left_s, newest)

    async def status(self, stream: object) -> net.Fields:
        """Serve Service.COOKIE: return the newest's rank, once that is saved."""
        saved = None if self._pending_saves else list(rank(self.newest))
        return {"rank": saved, "problem": self.problem}

    def problems(self) -> list[tuple[str, str]]:
        """Return what is wrong and how to fix it, for leoronic_doctor."""
        remedy = "Copy the cookie file from another node over it"
        return [("its cookie is outdated: " + self.problem, remedy)] * bool(
            self.problem
        )
