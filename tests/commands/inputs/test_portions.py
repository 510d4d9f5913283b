"""A later portion of a long map counts only if its disks were there throughout."""

import pytest

from commands.inputs import portions
from commands.inputs.input_request import ChosenInputs
from commands.port.remote_work import SiteUnreachable
from records.noted_disks import NEEDED, UNMOUNTED, NotedDisk

DISK = NotedDisk(*["/mnt/usb"] * len(NotedDisk._fields))._replace(use=NEEDED)


class FlakyDisk:
    """A disk that goes away during the first choice, for some looks."""

    def __init__(self, monkeypatch, looks, raises):
        self._looks, self._raises = looks, raises
        self.choices = 0
        monkeypatch.setattr(portions, "fault_of", self._fault)
        monkeypatch.setattr(portions, "LOOK_S", 0)

    def _fault(self, disk):
        self._looks -= bool(self.choices)
        return UNMOUNTED if self.choices and self._looks >= 0 else ""

    def answer(self):
        self.choices += 1
        if self._raises and self.choices == 1:
            raise OSError("Input/output error")
        yield ChosenInputs(*[()] * 10)._replace(size=self.choices)
        yield "a later batch"


@pytest.mark.parametrize("raises", [False, True])
def test_a_portion_is_chosen_again_once_its_disk_is_back(monkeypatch, raises):
    disk = FlakyDisk(monkeypatch, 5, raises)
    chosen, batch = portions.with_disks((DISK,), disk.answer)
    assert (chosen.size, batch) == (2, "a later batch")


def test_the_map_fails_if_the_disk_stays_away(monkeypatch):
    disk = FlakyDisk(monkeypatch, 10**9, False)
    monkeypatch.setattr(portions, "PATIENCE_S", 0)
    with pytest.raises(SiteUnreachable, match=UNMOUNTED):
        next(portions.with_disks((DISK,), disk.answer))
