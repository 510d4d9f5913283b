"""The programs whose builds are not worth a message when they differ. Pure.

Any two systems have different builds of these, and what they do is long settled. `awk`
and `sh` are not among them, since each name stands for several programs. Nor are
compressors and archivers, whose bytes may depend on the version.
"""

_STANDARD = frozenset(
    "[ b2sum base32 base64 basename bash bunzip2 bzcat cat chgrp chmod chown cksum cmp "
    "comm cp csplit cut date dd df diff dirname du echo egrep env expand expr factor "
    "false fgrep find flock fold grep gunzip head hostname id install ionice join kill "
    "ln ls md5sum mkdir mkfifo mktemp mv nice nl nohup nproc od paste printenv printf "
    "pwd readlink realpath rev rm rmdir sed seq setsid sha1sum sha224sum sha256sum "
    "sha384sum sha512sum shuf sleep sort split stat stdbuf sync tac tail taskset tee "
    "test time timeout touch tr true truncate uname unexpand uniq unlink unxz uptime "
    "wc which whoami xargs xzcat yes zcat leoronic".split()
)


def is_standard(program: str) -> bool:
    """Return whether a program, given by its name or its path, is one of them."""
    return program.rpartition("/")[2] in _STANDARD
