"""The two kinds of names that a content can have. Pure (D6)."""

# A file that is read in place is never hashed. What stands for its digest begins like
# this, and is made from its status; see node/workspace/inputs_in_place.py.
IN_PLACE_PREFIX = "0" * 23 + "1"
SALT_CHARS = 16  # Its end is random, since an equal status may hide an edit.


def is_in_place(digest: str) -> bool:
    """Return whether a content is an input that its caller has not copied."""
    return digest.startswith(IN_PLACE_PREFIX)


def unsalted(digest: str) -> str:
    """Return the part of a name that follows from a file's path and status."""
    return digest[:-SALT_CHARS] if is_in_place(digest) else digest
