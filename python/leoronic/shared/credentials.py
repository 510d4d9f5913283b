"""Recognising the files in which well-known programs keep keys, tokens and passwords.

A credential is known by its name, wherever it lies. Dotfile managers put a link under
that name and the file elsewhere, so the usual places are also searched for where their
links lead. Everything here may block on the disk.

Settings that many ordinary jobs read, such as .gitconfig, .condarc and .Renviron, are
not listed: those jobs could then run only on the caller's machine.
"""

from __future__ import annotations

import glob
import os
import time
from collections import deque
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Container, Iterable, Iterator

from .tree import as_task_sees, directories_above, real_path

# Each of these is a credential, with all that is in it.
NAMES = frozenset(
    """
    .ssh id_rsa id_dsa id_ecdsa id_ed25519 .gnupg .pki .password-store .Xauthority
    .netrc .authinfo .git-credentials .npmrc .pypirc .vault-token .leoronic_cookie
    .aws .azure .kube .oci .boto .s3cfg .passwd-s3fs .databrickscfg .kaggle .cdsapirc
    .pgpass .pg_service.conf .my.cnf .mylogin.cnf .smbcredentials .dockercfg
    .terraformrc .rclone.conf .msmtprc .fetchmailrc .mbsyncrc .thunderbird
    """.split()
)
# Of these folders, only what matches one of the patterns is.
PARTS = {
    ".cache": "huggingface/token huggingface/stored_tokens",
    ".cargo": "credentials*",
    ".composer": "auth.json",
    ".config": """gcloud gh hub glab-cli github-copilot git/credentials rclone doctl
        hcloud openstack op sops/age pip/pip.conf pypoetry/auth.toml composer/auth.json
        containers/auth.json helm/registry helm/repositories.yaml kaggle""",
    ".docker": "config.json",
    ".fly": "config.yml",
    ".gem": "credentials*",
    ".gnome2": "keyrings",
    ".gradle": "gradle.properties",
    ".huggingface": "token",
    ".leoronic": "*/cookies */control */view.key */notify",
    ".local": """share/keyrings share/kwalletd share/python_keyring
        share/gem/credentials share/uv/credentials""",
    ".m2": "settings*.xml",
    ".mozilla": "firefox",
    ".pip": "pip.conf",
    ".pulumi": "credentials.json",
    ".subversion": "auth",
    ".terraform.d": "credentials*",
}
LOOKS_MAX = 200  # entries of a credential folder after which no subfolder is searched
SEARCH_S = 1.0  # for which a search is trusted; requests come in bursts
_INSTALLED = ("/usr/", "/bin/", "/lib/", "/dev/")  # A link to these holds no secret.


def has_known_name(path: str) -> bool:
    """Return whether a path is spelled like a credential, or like a file in one."""
    names = path.split("/")
    return not NAMES.isdisjoint(names) or any(
        fnmatchcase("/".join([*names[after:], ""]), pattern + "/*")
        for after, name in enumerate(names, 1)
        if name in PARTS
        for pattern in PARTS[name].split()
    )


def is_at_or_below(path: str, tops: Container[str]) -> bool:
    """Return whether a path, or a directory above it, is one of some paths."""
    return path in tops or any(each in tops for each in directories_above(path))


class Credentials:
    """Those of one machine. A call's directory and the homes are searched for links."""

    def __init__(self, directory: str, homes: Iterable[str]) -> None:
        self.directory = directory
        self.homes = set(homes)
        self._folders = {directory, *self.homes}
        self._targets: set[str] = set()  # where links with such names lead
        self._inodes: set[tuple[int, int]] = set()  # for hard links; with the device
        self._trusted_until = 0.0

    def include(self, path: str, real: str, status: os.stat_result) -> bool:
        """Return whether a path is one. `real` is the same path without links."""
        if has_known_name(path) or (real != path and has_known_name(real)):
            return True
        if time.monotonic() >= self._trusted_until:
            usual = (each for folder in self._folders for each in _found_in(folder))
            self._inodes = {inode for each in usual for inode in self._search(each)}
            self._trusted_until = time.monotonic() + SEARCH_S
        if status.st_nlink > 1 and (status.st_dev, status.st_ino) in self._inodes:
            return True
        return bool(self._targets) and is_at_or_below(real, self._targets)

    def share_targets(self, targets: set[str]) -> None:
        """Note where links lead in a set that others may have filled."""
        targets.update(self._targets)
        self._targets = targets

    def note_links(self, links: Iterable[str]) -> None:
        """Learn where those of some links lead that have a credential's name."""
        for link in filter(has_known_name, links):
            self.note(link)

    def note_usual(self, folder: str) -> None:
        """Like `note_links` for the usual names, in a folder that is not listed."""
        self.note_links(_found_in(folder))

    def note(self, path: str) -> bool:
        """Learn where a credential really is; return whether that can be one."""
        real = real_path(path)
        inside = os.path.join(real, "")
        is_wide = (real_path(os.path.dirname(path)) + "/").startswith(inside)
        if is_wide or as_task_sees(inside).startswith(_INSTALLED):
            return False
        if not has_known_name(real):
            self._targets.add(real)
        return True

    def _search(self, credential: str) -> Iterator[tuple[int, int]]:
        """Learn where it and the links in it lead, and yield its inodes."""
        pending = deque(filter(self.note, [credential]))
        looks = 0
        while pending and looks < LOOKS_MAX:
            with suppress(OSError):  # It is a file, or has gone.
                path = pending.popleft()
                status = os.stat(path)
                yield status.st_dev, status.st_ino
                for entry in list(os.scandir(path)):
                    looks += 1
                    if entry.is_file(follow_symlinks=False):
                        yield status.st_dev, entry.inode()
                    elif not entry.is_symlink() or self.note(entry.path):
                        pending.append(entry.path)


def _found_in(folder: str) -> Iterator[str]:
    """Yield the credentials that lie at their usual places in a folder."""
    for name in (*NAMES, *PARTS):
        path = os.path.join(folder, name)
        if not os.access(path, os.F_OK):
            continue
        if name in NAMES:
            yield path
        for pattern in PARTS.get(name, "").split():
            yield from glob.glob(f"{glob.escape(path)}/{pattern}")
