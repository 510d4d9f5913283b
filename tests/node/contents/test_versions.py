"""The hints about earlier versions survive damage, and stay small."""

import pytest

from node.contents import versions
from node.contents.content_store import ContentStore
from node.contents.versions import Version, note_version, versions_of

OLD, NEW, EVICTED = (Version(digit * 64, "0" * 16) for digit in "123")


@pytest.fixture
def contents(tmp_path):
    contents = ContentStore(str(tmp_path))
    contents.held.update({OLD.digest: 1, NEW.digest: 1})
    return contents


def test_the_stored_versions_of_a_name_come_newest_first(contents):
    for version in (NEW, OLD, EVICTED, NEW):
        note_version(contents, "caf\udce9\n", version)
    assert versions_of(contents, "caf\udce9\n") == [NEW, OLD]
    assert versions_of(contents, "other") == []


@pytest.mark.parametrize(
    "damage",
    [
        lambda text: text[:-5],
        lambda text: text.replace(b"\n", b"\r\n"),
        lambda text: text.decode().encode("utf-16"),
        lambda text: bytes(len(text)),
        lambda text: b"",
    ],
)
def test_damage_loses_only_the_damaged_lines(contents, tmp_path, damage):
    note_version(contents, "data", OLD)
    path = tmp_path / versions.FILE_NAME
    path.write_bytes(damage(path.read_bytes()))
    note_version(contents, "data", NEW)
    assert versions_of(contents, "data") == [NEW]


def test_a_long_file_keeps_its_newer_half(contents, tmp_path, monkeypatch):
    monkeypatch.setattr(versions, "FILE_BYTES_MAX", 1000)
    for number in range(100):
        note_version(contents, str(number), NEW)
    assert (tmp_path / versions.FILE_NAME).stat().st_size <= 1000
    assert versions_of(contents, "99") == [NEW] and not versions_of(contents, "0")
