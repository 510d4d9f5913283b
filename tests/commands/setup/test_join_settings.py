"""`leoronic join --set`: the checks before any connection, and the kept settings."""

import pytest

from commands.port.errors import Refused, UsageError
from commands.setup import join, join_settings


@pytest.mark.parametrize(
    "words, message",
    [
        (["CORES"], "takes NAME=VALUE"),
        (["TAGS=a\nb"], "on one line"),
        (["CORES=0"], "LEORONIC_CORES is 0; it must be"),
        (["CORS=2"], "choose from .*CORES"),
        (["PORT=1"], "from this cluster"),
        (["HOME=/x"], "export LEORONIC_HOME"),
        (["RESOURCES=gpu=2", "scanner=1"], "scanner=1 is not a machine"),
        (["ADDRESS=127.0.0.2", "127.0.0.3"], "one at a time"),
    ],
)
def test_a_wrong_setting_is_refused_before_ssh_is_needed(words, message, monkeypatch):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(UsageError, match=message):
        join.join(["--g", "--i", "--set", *words, "127.0.0.2"])


def test_the_last_value_counts_in_any_spelling():
    settings = join_settings.parse(["LEORONIC_CORES=2", "cores=3", "TAGS="])
    assert settings == {"LEORONIC_CORES": "3", "LEORONIC_TAGS": ""}


def test_machines_that_share_a_home_keep_their_own_settings(tmp_path, monkeypatch):
    join_settings.save(str(tmp_path), {"LEORONIC_TAGS": "a b"})
    assert join_settings.load(str(tmp_path)) == {"LEORONIC_TAGS": "a b"}
    monkeypatch.setattr(join_settings.homes, "machine_id", lambda: "another")
    assert join_settings.load(str(tmp_path)) == {}


def test_a_damaged_file_is_not_taken_for_an_empty_one(tmp_path):
    join_settings.save(str(tmp_path), {})
    next(tmp_path.iterdir()).write_text("{")
    with pytest.raises(Refused, match="is damaged"):
        join_settings.load(str(tmp_path))
