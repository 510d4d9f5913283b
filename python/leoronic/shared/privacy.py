"""The one filter for files that leave the caller's machine. May block on the disk.

Sending, serving and traces all ask `PrivacyFilter.reason_to_withhold`:

1. A file that the user has sent itself leaves, and so does a private file that is a
   value of a map.
2. Any other known credential stays.
3. So does a file of mode 0600 or 0400, unless it is in a folder that the user has sent
   expressly, or the umask makes every file so.
4. So does any file in a *closed folder* below the directory, which only its owner may
   enter. The same exceptions apply, and naming anything in the folder opens it.

Whoever withholds a file must keep its name visible, so that a task which opens it is
noticed and runs on the caller's machine.
"""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple, Sequence

from .credentials import Credentials, is_at_or_below
from .file_choice import Reason
from .tree import directories_above, real_path, view_root

READ_BY_OTHERS = 0o044  # in a mode or a umask
ENTERED_BY_OTHERS = 0o011
OPEN_BY_CUSTOM = ("", "/.config", "/.local", "/.local/share")  # within ~


class Consent(NamedTuple):
    """What the user has let go. The paths are absolute."""

    named: Sequence[str] = ()  # may leave whatever they are, with all that is in them
    # At or below these, modes do not count. One that ends with a slash stands for a
    # closed folder alone, so the modes of the entries in it still count.
    opened: Sequence[str] = ()
    ignores_modes: bool = False  # because of the umask


def is_private_umask(umask: int | None) -> bool:
    """Return whether a umask is known to close every new file to other users."""
    return umask is not None and umask & READ_BY_OTHERS == READ_BY_OTHERS


def is_private(mode: int) -> bool:
    """Return whether a mode marks a file as a secret. A program is none."""
    return stat.S_ISREG(mode) and not mode & (READ_BY_OTHERS | stat.S_IXUSR)


def credentials_around(directory: str, home: str) -> Credentials:
    """Return the credentials of a call in a directory. Its HOME may not be ours."""
    homes = home, os.path.expanduser("~")
    return Credentials(directory, [view_root(directory) + each for each in homes])


class PrivacyFilter:
    """The filter for one call."""

    def __init__(self, credentials: Credentials, consent: Consent) -> None:
        self.credentials = credentials
        self.ignores_modes = consent.ignores_modes
        self._named = set(consent.named)
        self._opened = set(consent.opened)
        self._tops = {credentials.directory.rstrip("/")}
        homes = map(real_path, credentials.homes)
        self._exempt = {home + name for home in homes for name in OPEN_BY_CUSTOM}
        self._ways: dict[str, list[str]] | None = None  # see `remember_folders`

    def remember_folders(self) -> None:
        """Forget the folders' modes, and from now on look at each only once."""
        self._ways = {}

    def guard(self, top: str) -> None:
        """Treat the closed folders below a path like those below the directory."""
        self._tops.add(top)
        self._ways = self._ways and {}

    @property
    def consent(self) -> Consent:
        """All that has been allowed so far."""
        return Consent(sorted(self._named), sorted(self._opened), self.ignores_modes)

    def reason_to_withhold(
        self, path: str, real: str, status: os.stat_result
    ) -> Reason | None:
        """Return why a file, or a directory's names, may not leave; None if they may.

        `path` is the absolute name by which it is reached, `real` the same without
        links, and `status` that of `real`.
        """
        if self.credentials.include(path, real, status):
            reason = Reason.CREDENTIAL
            is_allowed = False
        elif is_private(status.st_mode) or self._is_enclosed(path, real, status):
            is_opened = any(is_at_or_below(p, self._opened) for p in (path, real))
            reason = Reason.PRIVATE
            is_allowed = self.ignores_modes or is_opened
        else:
            return None
        is_allowed = is_allowed or is_at_or_below(real, self._named)
        return None if is_allowed and not _is_withheld_by_view(real, status) else reason

    def _is_enclosed(self, path: str, real: str, status: os.stat_result) -> bool:
        if self.ignores_modes or not stat.S_ISREG(status.st_mode):
            return False
        return any(map(self._closed_above, {path, real}))

    def _closed_above(self, path: str) -> list[str]:
        """Return the folders that are still closed between a path and its top."""
        if path in self._tops:
            return []
        ways = {} if self._ways is None else self._ways
        parent = path.rpartition("/")[0]
        if parent not in ways:
            way = list(
                takewhile(lambda f: f not in self._tops, directories_above(path))
            )
            is_below_top = bool(way and way[-1])
            ways[parent] = list(filter(self._is_closed, way)) if is_below_top else []
        return [folder for folder in ways[parent] if folder + "/" not in self._opened]

    def _is_closed(self, folder: str) -> bool:
        if folder in self._exempt:
            return False
        try:
            return not os.lstat(folder).st_mode & ENTERED_BY_OTHERS
        except OSError:  # A delivery has removed it, and has kept the file's version.
            return False

    def open_way_to(self, *paths: str) -> None:
        """Open the closed folders above some paths."""
        for path in set(map(os.path.normpath, paths)):
            self._opened.update(folder + "/" for folder in self._closed_above(path))

    def reason_despite_name(
        self, path: str, real: str, status: os.stat_result
    ) -> Reason | None:
        """Open the way to a path that the user has named; return why it still stays."""
        self.open_way_to(path, real)
        is_file = stat.S_ISREG(status.st_mode)
        return self.reason_to_withhold(path, real, status) if is_file else None

    def allow_file(self, path: str, real: str) -> None:
        """Let a file leave, whatever it is."""
        folder, name = os.path.split(path)  # A view has to find the link, too.
        self._named.update([real, os.path.join(real_path(folder), name)])

    def allow_if_private(self, path: str) -> None:
        """Let a private file leave, unless it is a credential."""
        with suppress(OSError, ValueError):
            mode, real = os.stat(path).st_mode, real_path(path)
            self.open_way_to(path, real)
            if is_private(mode):
                self._opened.add(real)

    def allow(self, path: str) -> None:
        """Note that the user has sent a path."""
        with suppress(OSError, ValueError):
            status, real = os.stat(path), real_path(path)
            if self.reason_despite_name(path, real, status):
                self.allow_file(path, real)
            if stat.S_ISDIR(status.st_mode):
                self._opened.add(real)
                self._opened.add(os.path.normpath(path))  # for the links in it


def _is_withheld_by_view(real: str, status: os.stat_result) -> bool:
    """A task that adds tasks cannot pass on what its own caller withholds."""
    try:
        if view_root(real) and stat.S_ISDIR(status.st_mode):
            os.listdir(real)
        elif view_root(real):
            with open(real, "rb", 0) as file:
                file.read(1)
    except OSError:
        return True
    return False
