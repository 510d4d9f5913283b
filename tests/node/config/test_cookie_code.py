"""A cookie's code carries all of it, and reveals typing errors."""

import os
import random

import pytest

from node.config.cookie_code import DIGITS, code_of, cookie_from, new_cookie
from node.tls.cookie_keys import RANDOM, key_of

OLDER = b"00112233445566778899aabbccddeeff" * 2
COOKIES = {
    "new": new_cookie(),
    "replaced": new_cookie(7),
    "last serial": new_cookie(999_999_999),
    "older": OLDER,
    "older, replaced": b"12-" + OLDER,
    "zeros": b"0" * 64,
    "upper case": OLDER.upper(),
    "passphrase": b"Correct horse, battery staple",
    "longest": b"~" * 1024,
}


@pytest.mark.parametrize("name", COOKIES)
def test_a_code_gives_the_cookie_however_it_is_written(name):
    code = code_of(COOKIES[name])
    confused = code.replace("0", "O").replace("1", "l")
    for typed in code, code.lower(), code.replace("-", ""), f" {confused}\r\n":
        assert cookie_from(typed) == COOKIES[name]
    assert cookie_from(code.replace("-", " \N{EN DASH} ")) == COOKIES[name]


def test_a_new_cookie_has_the_form_of_every_release_and_a_short_code():
    cookies = {new_cookie() for _ in range(300)}
    assert len(cookies) == 300
    for cookie in cookies:
        assert len(cookie) == 64 and RANDOM.fullmatch(cookie)
        assert len(code_of(cookie).replace("-", "")) == 30
        assert cookie_from(code_of(cookie)) == cookie
    assert key_of(cookie).secret == cookie
    assert len(code_of(new_cookie(31)).replace("-", "")) == 31
    assert len(code_of(b"f" * 64).replace("-", "")) == 56


def test_a_code_stays_valid_in_later_versions():
    cookie = b"3-40ef86f50b11a786af980e5f2f604ba580e66fabe9315f8502b7033b91075ad6"
    assert cookie_from("383QR-DX8B2-6KRDB-WR1SF-JYR2B-MMDCH-E") == cookie


@pytest.mark.parametrize("name", ["new", "replaced", "older", "passphrase"])
def test_every_wrong_swapped_missing_or_extra_character_is_noticed(name, monkeypatch):
    monkeypatch.setattr(os, "urandom", lambda size: bytes(range(size)))
    cookie = {"new": new_cookie(), "replaced": new_cookie(7)}.get(name, COOKIES[name])
    code = code_of(cookie).replace("-", "")
    slips = set()
    for at in range(len(code)):
        head, tail = code[:at], code[at + 1 :]
        slips |= {head + tail, head + tail[:1] + code[at] + tail[1:], head}
        slips |= {head + other + rest for other in DIGITS for rest in (tail, code[at:])}
    assert {slip for slip in slips if cookie_from(slip)} == {code}


def test_any_other_text_is_no_code():
    rng = random.Random(1)
    texts = ["", "0" * 30, "U" * 30, "\x1b[A", "é" * 30, OLDER.decode(), "Z" * 4096]
    texts += ["".join(rng.choices(DIGITS, k=rng.randrange(90))) for _ in range(2000)]
    assert not any(map(cookie_from, texts))
