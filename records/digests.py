"""The two kinds of names that a content can have. Pure (D6)."""

# A file that is read in place is never hashed. What stands for its digest begins like
# this, and is made from its status; see node/workspace/inputs_in_place.py.
IN_PLACE_PREFIX = "0" * 23 + "1"


def is_in_place(digest: str) -> bool:
    """Return whether a content is an input that its caller has not copied."""
    return digest.startswith(IN_PLACE_PREFIX)
