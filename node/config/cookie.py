"""The cluster's cookie: the shared secret that lets a node join.

`find_cookie` and `make_cookie` are separate steps because, between them, a node without
a cookie listens for a cluster that has one (roles/getting_cookie.py). Every error is a
Misuse that names the fix.

Invariants
1. A cookie is overwritten only by its successor (keyring.py), and is not visible until
   it is complete (except on FAT).
2. The cookie in use is private to this user, or the user is told that it is not.
"""

from __future__ import annotations

import contextlib
import os
from typing import Callable, Collection, Iterator, Sequence

from node import text
from node.config.cookie_code import COOKIE, new_cookie
from node.disk import discard, sync
from node.errors import Misuse
from node.program import INSTALLED_MARKER
from records.compat import Protocol

COOKIE_NAME = ".leoronic_cookie"
FILE_BYTES_MAX = 8192
LOOSE = 0o077  # permissions that only the owner may have

Tell = Callable[[str], object]


class CookieSettings(Protocol):
    """The settings that say where the cookie is."""

    @property
    def cookie_file(self) -> str:
        """The path that the user chose, or ''."""

    @property
    def program(self) -> str:
        """The folder of the scripts."""

    @property
    def user_home(self) -> str:
        """The user's home directory, or ''."""


def cookie_places(settings: CookieSettings) -> list[str]:
    """Return the paths where the cookie may be, the first choice first."""
    if settings.cookie_file:
        return [settings.cookie_file]
    folders = [settings.program, settings.user_home]
    marker = os.path.join(settings.program, INSTALLED_MARKER)
    if settings.user_home and os.path.exists(marker):
        folders = [settings.user_home]
    return [os.path.join(folder, COOKIE_NAME) for folder in folders if folder]


def has_cookie(settings: CookieSettings) -> bool:
    """Return whether there is a cookie file, however unusable."""
    return any(map(os.path.lexists, cookie_places(settings)))


def find_cookie(settings: CookieSettings, tell: Tell) -> bytes:
    """Read the cookie from the first place that has one; b'' if none has.

    Loose permissions are tightened. Raises Misuse if the file belongs to another user
    or is not a cookie.
    """
    path = next(filter(os.path.lexists, cookie_places(settings)), "")
    if not path:
        return b""
    why = "is not one line of 16 to 1024 plain characters"
    try:
        with open(path, "rb") as file:
            status, secret = os.fstat(file.fileno()), _parse(file.read(FILE_BYTES_MAX))
        if status.st_uid != os.geteuid():
            why = f"belongs to another user (uid {status.st_uid})"
        elif secret:
            if status.st_mode & LOOSE:
                tell(_tighten(settings, path, secret, status.st_mode & 0o777))
            return secret
    except OSError as problem:
        why = f"can't be read ({problem.strerror})"
    raise Misuse(
        f"the cookie {path} {why}; copy it again from another node, "
        "or set LEORONIC_COOKIE_FILE to a copy of your own"
    )


def _parse(content: bytes) -> bytes:
    """Return the cookie in a file that an editor may have saved, or b''."""
    try:
        secret = text.plain(text.decode(content)).encode()
    except text.TextError:
        return b""
    return secret if COOKIE.fullmatch(secret) else b""


def replace_cookie(
    settings: CookieSettings, former: Collection[bytes], newest: bytes
) -> str:
    """Write the newest cookie wherever a former one is; return what failed, or ""."""
    paths = cookie_places(settings)
    problem = ""
    if settings.user_home:  # where a cookie from a FAT stick was copied to
        paths.append(os.path.join(settings.user_home, COOKIE_NAME))
    for path in paths:
        try:
            with open(path, "rb") as file:
                is_former = _parse(file.read(FILE_BYTES_MAX)) in former
        except OSError:  # There is none, or it is not ours.
            continue
        try:
            if is_former:
                write_private(os.path.realpath(path), newest + b"\n")
        except OSError as error:
            problem = problem or f"{path} can't be written ({error.strerror})"
    return problem


def write_private(path: str, content: bytes) -> None:
    """Create or replace a file that only its owner can read, atomically."""
    with _temporary_copy(path, content) as temporary:
        os.replace(temporary, path)
    sync(os.path.dirname(path))


def _tighten(settings: CookieSettings, path: str, secret: bytes, mode: int) -> str:
    """Make the cookie private, or copy it home if chmod has no effect; say which."""
    with contextlib.suppress(OSError):  # a read-only file system
        os.chmod(path, 0o600)
    if not os.stat(path).st_mode & LOOSE:
        return f"others could read the cookie {path} (mode {mode:o}); not any more"
    what = f"others can read the cookie {path}, and chmod has no effect there; "
    copy = os.path.join(settings.user_home, COOKIE_NAME)
    with contextlib.suppress(OSError):
        if settings.user_home and _write_cookie(copy, secret):
            return f"{what}copied it to {copy}"
    return f"{what}set LEORONIC_COOKIE_FILE to a safer place"


def make_cookie(settings: CookieSettings, tell: Tell) -> bytes:
    """Create a cookie beside the scripts, so that it is copied with them, or at home.

    If another process creates one first, that one is used.
    """
    path = _store(cookie_places(settings), new_cookie(), may_be_loose=True)
    if path:
        tell(
            f"made the cluster's cookie {path}\n  A machine without a copy of it asks "
            "for a code. To see that: leoronic_cookie"
        )
    return find_cookie(settings, tell)


def keep_cookie(settings: CookieSettings, secret: bytes, tell: Tell) -> None:
    """Store the cookie of an existing cluster, if possible where it stays private."""
    path = _store(cookie_places(settings), secret, may_be_loose=False)
    if path:
        tell(f"saved the cluster's cookie as {path}")


def _store(places: Sequence[str], secret: bytes, may_be_loose: bool) -> str:
    """Write a cookie to the first suitable place; return that, or '' if it had one."""
    for path in places:
        with contextlib.suppress(OSError):
            if path == places[-1] or _is_suitable(path, may_be_loose):
                return path if _write_cookie(path, secret) else ""
    raise Misuse(
        f"the cluster's cookie can't be written to {' or '.join(places)}; "
        "set LEORONIC_COOKIE_FILE to a path where it can"
    )


def _is_suitable(path: str, may_be_loose: bool) -> bool:
    """Return whether a new file would be this user's. On FAT, the mount decides."""
    with _temporary_copy(path, b"") as temporary:
        status = os.stat(temporary)
    is_loose = status.st_mode & LOOSE
    return status.st_uid == os.geteuid() and (may_be_loose or not is_loose)


def _write_cookie(path: str, secret: bytes) -> bool:
    """Write a cookie unless one exists; return whether it was written."""
    with _temporary_copy(path, secret + b"\n") as temporary:
        try:
            os.link(temporary, path)
        except FileExistsError:
            return False
        except OSError:  # FAT has no hard links
            os.rename(temporary, path)
    return True


@contextlib.contextmanager
def _temporary_copy(path: str, content: bytes) -> Iterator[str]:
    """Provide a private, synced file beside `path`, and remove it afterwards."""
    temporary = f"{path}.{os.urandom(4).hex()}"  # Other nodes may share this folder.
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL
    try:
        with open(os.open(temporary, flags, 0o600), "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        yield temporary
    finally:
        with contextlib.suppress(OSError):
            discard(temporary)
