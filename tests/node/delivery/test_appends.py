"""A pending append counts only if the user's own node has left it."""

import os
from pathlib import Path

import pytest

from node.delivery import appends


def test_another_user_cannot_plant_an_append_in_a_shared_folder(tmp_path, monkeypatch):
    tmp_path.chmod(0o1777)
    log = tmp_path / "log"
    log.write_text("mine")
    plan = appends.PLAN.pack(bytes(32), 0, 4)
    Path(appends._pending_of(str(log))).write_bytes(b"planted" + plan)
    monkeypatch.setattr(os, "geteuid", lambda: log.stat().st_uid + 1)
    with pytest.raises(OSError, match="belongs to another user"):
        appends._complete(None, str(log))
    assert log.read_text() == "mine"
