"""A real node's update, killed at many points and on disks of many sizes."""

from itertools import count

import pytest

from tests.support.versions.updates import (
    archive_of,
    kill_an_update,
    newer_version,
    update_with_little_room,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(3600)]


@pytest.fixture(scope="module")
def new(tmp_path_factory):
    folder = newer_version(tmp_path_factory.mktemp("update") / "new")
    return folder, archive_of(folder, folder.parent / "archive")


@pytest.mark.parametrize("call", ["replace", "rmdir", "run", "terminate", "execv"])
def test_a_node_survives_a_kill_before_each_call_of_its_update(new, call):
    step = 10 if call == "rmdir" else 1  # one for each folder of the unpacked version
    versions = []
    for times in count(1, step):
        versions.append(kill_an_update(*new, call + " (", times))
        if versions[-1] is None:
            break
    assert len(versions) > 1


@pytest.mark.parametrize(
    "names, unit", [(["home", "program"], 512 << 10), (["program"], 16 << 10)]
)
def test_a_node_survives_its_update_with_any_amount_of_free_space(new, names, unit):
    *failures, last = update_with_little_room(*new, names, range(0, 80 * unit, unit))
    assert last == "" and failures
    unclear = [t for t in failures if "No space left" not in t and "full" not in t]
    assert not unclear, "\n".join(unclear)
