"""What a node reports about the contents in its store."""

from types import SimpleNamespace

from cluster.contents.inventory import Inventory
from cluster.contents.local_contents import LocalContents

DIGEST = "a" * 64


def test_a_file_that_was_assembled_from_chunks_does_not_count_as_the_original():
    """Further copies come from a holder that has a source (D18)."""
    inventory = Inventory()
    owner = SimpleNamespace(now=0.0, turn_by=lambda at: None)
    contents = LocalContents("worker", inventory, owner)
    contents.on_copied(DIGEST, "caller")  # It had no room for the file.
    assert not inventory.holders(DIGEST)
    contents.on_stored(DIGEST, 20 << 20)
    contents.on_copied(DIGEST, "caller")
    contents.on_stored(DIGEST, 20 << 20)
    assert inventory.holders(DIGEST) == ("worker",)
    assert inventory.source_of("worker", DIGEST) == "caller"
