"""Unpacking the archive of a new version, and the port of its trial."""

import io
import socket
import tarfile

import pytest

from node.links.beacons import bound
from node.update import trial
from tests.support.helpers import is_free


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


@pytest.mark.parametrize("address", ["127.0.0.1", "127.0.0.9"])
def test_only_the_trial_node_can_take_its_port(address):
    with trial.isolation("state", address, "cookie") as settings:
        port = int(settings["LEORONIC_PORT"])
        assert not is_free(address, port)
        with bound(socket.SOCK_STREAM, address, port) as listener:
            listener.listen()
            socket.create_connection((address, port)).close()
