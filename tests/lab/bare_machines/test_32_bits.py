"""Sizes beyond 32 bits, where a 32-bit Python is the caller or the worker."""

import tempfile

import pytest

from tests.support.clusters.large_data import MAKE_OVER_4_GIB
from tests.support.machines.bare_lan import BARE_I386, CALLER, Setup, bare_lan

pytestmark = [pytest.mark.long, pytest.mark.timeout(3000)]
NARROW = Setup(BARE_I386)
FILES = """leoronic_run 'cp in out; echo end >>out; uname -m'
echo end | cat in - | cmp - out; echo same"""
STREAMS = """rm out
leoronic_run 'cat in; echo end' | cmp - <(echo end | cat in -)
leoronic_map --pipepart in --block 3G 'tr -d "\\0"'"""


@pytest.mark.parametrize(
    "caller, worker",
    [
        (CALLER, NARROW),
        (NARROW._replace(is_caller=True), NARROW),
        (CALLER, NARROW._replace(has_views=False, is_ghost=True)),
    ],
    ids=["directory view", "full view", "plain workspace"],
)
def test_files_and_streams_of_over_4_gib_arrive_whole(caller, worker, monkeypatch):
    # The copies would fill the RAM disk of a parallel run, and the output would be cut.
    monkeypatch.setattr(tempfile, "tempdir", "/var/tmp")
    with bare_lan(worker, first=caller, rate="", programs="any") as lan:
        home = lan.first.folder("w")
        assert lan.first.check(MAKE_OVER_4_GIB + FILES, home, 1400) == "i686\nsame\n"
        marks = lan.first.check(STREAMS, home / "large", 1400).split()[1::2]
        assert marks == ["0", "2049", "4097", "4099"]
