"""Recognising the variables that hold a secret, or a copy of one. Pure.

A secret is known by its name or by the form of its value. Tools and scripts also copy
secrets into other variables, often encoded, so every value is decoded and searched.
"""

from __future__ import annotations

import binascii
import re
import zlib
from contextlib import suppress
from typing import Iterator, Mapping

DECODED_BYTES_MAX = 1 << 20  # of one compressed word
WORDS_MAX = 100  # encoded words that are decoded in one value

_SECRET_NAME = re.compile(
    r"SECRET|PASS(?:WORD|WD|PHRASE|CODE)|CREDENTIAL|AUTHORI[SZ]ATION|WEBHOOK|_DSN$"
    r"|(?:API|ACCESS|PRIV|PRIVATE|AUTH|APP|MASTER|LICEN[CS]E|SIGNING|ENCRYPTION)KEY"
    r"|(?:TOKEN|PASS|PWD|(?:DB|SQL|ROOT|ADMIN|USER|BIND)PW)\d*(?:_|$)"
    r"|(?:_|^)(?:KEYS?|PW|PAT|O?AUTH|BEARER|CREDS|COOKIE|JWT|MNEMONIC)\d*(?:_|$)"
    r"|^(?:BW|OP|FASTLANE)_SESSION",
    re.IGNORECASE,
)
# These parts of a name only resemble the above.
_ORDINARY_WORD = re.compile(
    r"(?<![^_])(?:(?:SORT|GROUP|JOIN|PARTITION|CACHE)_KEYS?"
    r"|(?:BY|COM|OVER|LOW|HIGH|BAND|ONE|TWO|FIRST|SECOND|SINGLE|MULTI|N|RENDER|ASK)PASS"
    r")(?![^_])",
    re.IGNORECASE,
)
# Most sessions are numbered or named. One with a long random value is a login.
_SESSION_NAME = re.compile(r"SESS(?:ION)?_?(?:ID)?$", re.IGNORECASE)
_RANDOM_WORD = re.compile(r"[A-Za-z0-9+]{20}")
_SECRET_VALUE = re.compile(
    # an address with a password, or with a token in place of a short user name
    r"://[^/@\s:]*:[^/\s]*@"
    r"|(?i:https?|wss?|nats|rediss?)://(?![a-z]{1,8}@|\$)[^/@\s?#]+@"
    r"|://(?:token|secret|[A-Za-z0-9]{20,})@"
    r"|(?i:(?:password|passwd|pwd|token|secret|api[_-]?key)="
    r"|[?&;](?:key|auth|sig|(?:x-\w+-)?signature|(?:account|sharedaccess)key)=[^$])"
    # a header, but neither `Basic setup` nor a function's `Bearer $TOKEN`
    r"""|(?i:authorization["']? ?[:=] ?["']?\w+ +\w|(?:api-key|-token): ?\w)"""
    r"""|(?:^|[:="'])\s?(?:(?i:bearer) +[^\s$"']+"""
    r"""|(?i:basic) +(?![A-Z]?[a-z]+\b(?![-=+/]))[\w+/=-]{4,}) ?(?:$|["',;\r\n])"""
    r"|PRIVATE KEY(?: BLOCK)?-----|AGE-SECRET-KEY-"
)
# Names such as KEY_FILE and AUTH_HOST say where a secret is kept or used.
_ABOUT_A_SECRET = re.compile(
    r"_(?:FILE|DIR|PATH|UR[LI]|HOST|DOMAIN|USER|\w*NAME|EMAIL|TYPE|MODE|METHOD)$",
    re.IGNORECASE,
)
# Other variables may contain such a value by chance: a short text, a word or a path.
_COMMONPLACE = re.compile(r".{0,7}|[A-Z]?[a-z]{1,14}|[~.]*(?:/[\w .-]{0,30})+")
_BASE64 = re.compile(r"(?:[\w+/-]{60,76}\n)*[\w+/-]+", re.ASCII)
_BASE64_CHARS_MIN = 11  # for 8 bytes
_ANY_HEADER = 32 + zlib.MAX_WBITS  # zlib's or gzip's
_VARIABLE_NAME = re.compile(r"[A-Z][A-Z0-9_]{6,}")
# Without these no task would work, even if a password happens to be the user's name.
_ESSENTIAL = frozenset(["PATH", "HOME", "USER", "LOGNAME"])
GIT_KEY = re.compile(r"GIT_CONFIG_KEY_\d+")
_GIT_PARAMETER = re.compile(r"'([^'=]+)'?='?([^']*)")  # as `git -c` exports them


def secret_names(exported: Mapping[str, str]) -> set[str]:
    """Return the names of the variables that hold a secret, or a copy of one."""
    secrets = {name: exported[name] for name in exported if _is_secret(name, exported)}
    found_in = Secrets(secrets).found_in
    others = exported.keys() - secrets.keys() - _ESSENTIAL
    return {*secrets, *(name for name in others if found_in(exported[name]))}


def _is_secret(name: str, exported: Mapping[str, str]) -> bool:
    """Return whether an exported variable holds a secret.

    A setting of git is judged by its own name, not by that of its variable.
    """
    value = exported[name]
    key = name.replace("_VALUE_", "_KEY_")
    if GIT_KEY.fullmatch(name):
        return looks_secret("", value)
    if GIT_KEY.fullmatch(key):
        return _is_secret_setting(exported.get(key, ""), value)
    settings = _GIT_PARAMETER.findall(value) if name == "GIT_CONFIG_PARAMETERS" else []
    return looks_secret(name, value) or any(_is_secret_setting(*s) for s in settings)


def _is_secret_setting(key: str, value: str) -> bool:
    name = key.rpartition(".")[2].lower()
    if name == "signingkey":  # It only says which key to use.
        return looks_secret("", value)
    return name == "extraheader" or looks_secret(name, value)


def looks_secret(name: str, value: str) -> bool:
    """Return whether a variable may be a token, a key or a password, or contain one."""
    return bool(
        _SECRET_NAME.search(_ORDINARY_WORD.sub("", name))
        or (_SESSION_NAME.search(name) and _RANDOM_WORD.search(value))
        or _SECRET_VALUE.search(value)
    )


class Secrets:
    """Some variables that are withheld, by name."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = {name: text for name, text in variables.items() if text}

    def found_in(self, value: str) -> str:
        """Return the name of a secret that another variable's value contains, or ''."""
        decoded = list(_decoded(value))
        expanded = list(filter(None, map(_expanded, decoded)))
        texts = [value, *map(_as_text, [*decoded, *expanded])]
        for name, secret in self._variables.items():
            if any(_contains(text, name, secret) for text in texts):
                return name
        # A saved environment also has the secrets that have been unset since.
        names = _VARIABLE_NAME.findall(_as_text(b" ".join(expanded)))
        return next((name for name in names if looks_secret(name, "")), "")


def _contains(text: str, name: str, secret: str) -> bool:
    if secret in text:
        if not (_COMMONPLACE.fullmatch(secret) or _ABOUT_A_SECRET.search(name)):
            return True
    if name not in text:
        return False
    # In a listing of variables, quoting may have changed all but a value's start.
    start = re.split(r"(?a)(?<=.)\W", secret)[0]
    entry = rf"(?a)(?<![\w${{]){re.escape(name)}\W{{1,4}}{re.escape(start)}"
    return re.search(entry, text) is not None


def _decoded(value: str) -> Iterator[bytes]:
    """Yield the meaning of each word that may be base64, in either alphabet."""
    words = [w for w in _BASE64.findall(value) if len(w) >= _BASE64_CHARS_MIN]
    for word in words[:WORDS_MAX]:
        with suppress(binascii.Error):
            yield binascii.a2b_base64(word.replace("-", "+").replace("_", "/") + "==")


def _expanded(data: bytes) -> bytes:
    try:
        return zlib.decompressobj(_ANY_HEADER).decompress(data, DECODED_BYTES_MAX)
    except zlib.error:
        return b""


def _as_text(data: bytes) -> str:
    return data.decode("utf-8", "surrogateescape")
