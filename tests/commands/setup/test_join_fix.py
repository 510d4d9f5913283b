"""How `join --fix` becomes root. vm/ has the real sudo and su."""

import pytest

from commands.setup import join_fix, join_remote
from commands.setup.join_remote import JoinReport


@pytest.mark.parametrize(
    "answer, start",
    [
        ("exit 0", "sudo "),
        ("echo sudo: a password is required >&2; exit 1", "sudo "),
        ("echo Sorry, user bob may not run sudo on old2. >&2; exit 1", "su -l root "),
        (None, "su -l root "),
    ],
)
def test_sudo_is_used_only_by_an_account_that_may(tmp_path, monkeypatch, answer, start):
    if answer:
        (tmp_path / "sudo").write_text(f"#!/bin/sh\n{answer}\n")
        (tmp_path / "sudo").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    report = JoinReport([], "", {"user": "bob"}, has_sudo=join_remote._may_use_sudo())
    assert join_fix._as_root(["modprobe fuse"], report).startswith(start)
