"""Who may use a delivered file: never more people than after a local command.

Only a mode travels with a file, but its meaning depends on the file's group and access
control list (ACL), which stay at home. Together these are the file's *audience*.

1. A result that replaces a file takes over its owner, audience, extended attributes and
   mode. Only the bits that the task changed are changed.
2. A new file gets the task's mode, within the default ACL of its directory.
3. An input's mode may be safe only with its audience, as 0640 with a private group is.
   A result with that mode may be a copy of it. If the result ends up with another
   audience, it keeps only the rights that everyone had.

If the user may not set a replaced file's group, that group's extra rights are dropped.

Everything here may block, so it runs in a thread.
"""

from __future__ import annotations

import os
import stat
import struct
from contextlib import suppress
from hashlib import sha256
from typing import Iterable

from node.contents.filesystem import set_mode
from node.contents.manifest import UNKNOWN_MODE, Entry, Kind

ACCESS_ACL, DEFAULT_ACL = "system.posix_acl_access", "system.posix_acl_default"
ACL_HEADER_BYTES = 4
ACL_ENTRY = struct.Struct("<HHI")  # tag, rights, user or group
OWNER, OWNING_GROUP, MASK, OTHERS = 0x01, 0x04, 0x10, 0x20  # tags
READ_WRITE = 0o066  # the rights of the group and of others that protect contents
SEVERAL = "several"  # the audience of what resembles inputs with different ones
# These vouch for the contents, or are ACLs, which `inherit` treats separately.
NOT_INHERITED = ("security.capability", "security.ima", "security.evm", "system.")
PROGRAM_MAGICS = (b"\x7fELF", b"#!")


# --- where the task is added ----------------------------------------------------------


def with_audience(entry: Entry, full: str, status: os.stat_result) -> Entry:
    """Describe the audience of an input, if its mode depends on that."""
    group = status.st_mode >> 3 & 0o7
    others = status.st_mode & 0o7
    acl = _named_rights(full)
    public = group & others
    for _, rights, _ in acl:
        public &= rights
    if not entry.mode & READ_WRITE & ~(public * 0o11):
        return entry
    return entry._replace(audience=_audience(status, acl), public=public)


def _audience(status: os.stat_result, acl: list[tuple[int, int, int]]) -> str:
    return sha256(repr((status.st_gid, acl)).encode()).hexdigest()[:12]


def _named_rights(full: str) -> list[tuple[int, int, int]]:
    """Return the entries of an ACL that the mode does not show."""
    return [e for e in _acl(full, ACCESS_ACL) if e[0] not in (OWNER, MASK, OTHERS)]


def _acl(full: str, name: str) -> list[tuple[int, int, int]]:
    try:
        return list(ACL_ENTRY.iter_unpack(os.getxattr(full, name)[ACL_HEADER_BYTES:]))
    except (OSError, struct.error):  # It has none, or the file system has no ACLs.
        return []


# --- where it runs --------------------------------------------------------------------


class Audiences:
    """The inputs of one run whose modes depend on their audiences."""

    def __init__(self, inputs: Iterable[Entry]) -> None:
        self._by_look: dict[tuple[int, ...], tuple[str, int]] = {}
        for entry in (entry for entry in inputs if entry.audience):
            # Where only the right to write is at stake, a copy has the same size too.
            is_secret = entry.mode & 0o044 and not entry.public & 0o4
            look = _looks(entry)[0 if is_secret else 1]
            audience, public = self._by_look.get(look, (entry.audience, 0o7))
            audience = audience if audience == entry.audience else SEVERAL
            self._by_look[look] = audience, public & entry.public

    def mark(self, result: Entry, given: Entry | None) -> Entry:
        """Give a result the audience of the inputs that it is, or may be a copy of."""
        if given is None or result.is_recreated:
            for look in _looks(result):
                if look in self._by_look:
                    audience, public = self._by_look[look]
                    return result._replace(audience=audience, public=public)
        if given is None:
            return result
        return result._replace(audience=given.audience, public=given.public)


def _looks(entry: Entry) -> list[tuple[int, ...]]:
    look = entry.kind is Kind.FILE, entry.mode & READ_WRITE
    return [look, (*look, entry.size)]


def plain_mode(full: str, status: os.stat_result, usual_group: int) -> int:
    """Return a result's mode, without what needs a group or ACL that the task set."""
    entry = Entry("", Kind.FILE, status.st_mode & 0o777)
    if status.st_gid != usual_group or _named_rights(full):
        entry = with_audience(entry, full, status)
    return entry.mode & (0o700 | entry.public * 0o11) if entry.audience else entry.mode


def make_private(directory: str) -> bool:
    """Close a new directory to others. Return whether its disk can store modes."""
    with suppress(OSError):  # It would override the task's umask.
        os.removexattr(directory, DEFAULT_ACL)
    for mode in (0o710, 0o700):
        set_mode(directory, mode)
        if os.stat(directory).st_mode & 0o777 != mode:
            return False
    return True


def safest_mode(full: str, kind: Kind) -> int:
    """Return a mode for what a task made on a disk that does not store modes."""
    if kind is Kind.FILE:
        with open(full, "rb") as file:
            return 0o700 if file.read(4).startswith(PROGRAM_MAGICS) else 0o600
    return 0o700


# --- at home --------------------------------------------------------------------------


def changed_mode(entry: Entry, present: int, umask: int) -> int:
    """Return the mode `present` after the changes that the task made to an entry."""
    present &= 0o777
    before = entry.base_mode
    if not entry.base:
        before = (0o777 if entry.kind is Kind.DIRECTORY else 0o666) & ~umask
    elif before == UNKNOWN_MODE:
        return entry.mode
    gained = entry.mode & ~before
    lost = before & ~entry.mode
    if entry.base:
        return (present | gained) & ~lost
    # The task did not see this file, and a local `>` would have kept its mode.
    return no_wider((present | gained) & ~lost, present & ~lost)


def no_wider(mode: int, limit: int) -> int:
    """Return a mode that lets no one else read or write who cannot under `limit`."""
    may_execute = (limit & 0o044) >> 2
    return mode & (0o700 | limit | may_execute)


def creation_limit(directory: str) -> int:
    """Return the widest mode that a directory's default ACL gives to new files."""
    rights = {tag: bits for tag, bits, _ in _acl(directory, DEFAULT_ACL)}
    if not rights:
        return 0o777
    return 0o700 | rights.get(MASK, rights[OWNING_GROUP]) << 3 | rights[OTHERS]


def inherit(full: str, replaced: str, status: os.stat_result) -> int:
    """Give a private file the owner, audience and attributes of another.

    Return the widest mode that is safe for it, since this may not be allowed.
    """
    _copy_attributes(replaced, full)
    with suppress(OSError):
        os.chown(full, -1, status.st_gid)
    with suppress(OSError):
        os.chown(full, status.st_uid, -1)
    acl = _named_rights(replaced)
    with suppress(OSError):
        if acl:
            os.setxattr(full, ACCESS_ACL, os.getxattr(replaced, ACCESS_ACL))
        else:
            os.removexattr(full, ACCESS_ACL)  # It came from the directory.
    original = Entry("", Kind.FILE, status.st_mode & 0o777)
    return audience_limit(with_audience(original, replaced, status), full)


def _copy_attributes(source: str, full: str) -> None:
    with suppress(OSError):  # The file system has none.
        for name in os.listxattr(source):
            if not name.startswith(NOT_INHERITED):
                with suppress(OSError):
                    os.setxattr(full, name, os.getxattr(source, name))


def audience_limit(entry: Entry, full: str) -> int:
    """Return the widest mode that is safe for an entry with the audience of a path."""
    if entry.audience:
        if _audience(os.stat(full), _named_rights(full)) != entry.audience:
            public = entry.public | entry.public >> 2  # Readers may also execute.
            return 0o700 | public * 0o11
    return 0o777


def set_directory_mode(full: str, mode: int) -> None:
    """Set a directory's rights, and keep its set-group-id and sticky bits."""
    present = stat.S_IMODE(os.stat(full).st_mode)
    if present & 0o777 != mode:
        set_mode(full, mode | present & 0o7000)
