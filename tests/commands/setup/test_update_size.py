"""`update` refuses an oversized folder before it reads a file or calls a node."""

import os

import pytest

from commands.port.errors import Refused
from commands.setup import client, update
from node.update.replacing import write_file


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(client, "present_nodes", lambda: pytest.fail("it went on"))
    write_file(f"{tmp_path}/node/update/receiving.py", b"")
    return tmp_path


def fill(path, megabytes):
    write_file(str(path), b"", is_synced=False)
    os.truncate(str(path), megabytes * 10**6)


@pytest.mark.parametrize(
    "sizes",
    [{"docs/film": 40}, {"README.md": 4000}, {"node/a": 20, "roles/b/c": 15}],
    ids=["one", "huge", "together"],
)
def test_the_refusal_names_the_limit_and_the_largest_file(folder, sizes):
    for name, megabytes in sizes.items():
        fill(folder / name, megabytes)
    with pytest.raises(Refused, match=f"limit of 32 MiB.*{next(iter(sizes))}"):
        update.update([str(folder)])


def test_a_file_beside_the_program_counts_only_if_a_link_leads_to_it(folder):
    fill(folder / "film", 40)
    update._check_files(str(folder))
    (folder / "node/link").symlink_to("../film")
    with pytest.raises(Refused, match="limit of 32 MiB"):
        update.update([str(folder)])


def test_a_fifo_is_refused(folder):
    os.mkfifo(str(folder / "node/pipe"))
    with pytest.raises(Refused, match="not a regular file"):
        update.update([str(folder)])
