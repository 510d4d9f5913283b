"""Unpacking the archive of a new version."""

import io
import tarfile

import pytest

from node.update import trial


@pytest.mark.parametrize("sizes", [[2 << 20], [300_000] * 7])
def test_a_small_archive_cannot_fill_the_disk(tmp_path, monkeypatch, sizes):
    monkeypatch.setattr(trial, "EXPANDED_BYTES_MAX", 1 << 20)
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w:gz") as tar:
        for number, size in enumerate(sizes):
            entry = tarfile.TarInfo(str(number))
            entry.size = size
            tar.addfile(entry, io.BytesIO(bytes(size)))
    with pytest.raises(trial.UpdateError, match="it has over 1 MiB"):
        trial.unpack(archive.getvalue(), str(tmp_path))
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) <= 1 << 20
