"""The kinds of names that a content or a file's version can have. Pure (D6)."""

from hashlib import blake2b

# A file that is read in place is never hashed. What stands for its digest begins like
# this, and is made from its status; see node/workspace/inputs_in_place.py.
IN_PLACE_PREFIX = "0" * 23 + "1"
SALT_CHARS = 16  # Its end is random, since an equal status may hide an edit.
# A version that only the caller's node can compute, so that it reveals nothing (D26).
KEYED_PREFIX = "0" * 23 + "2"


def keyed(key: bytes, digest: str) -> str:
    """Return what stands for the digest of a file that has not left its machine."""
    code = blake2b(digest.encode(), digest_size=32, key=key).hexdigest()
    return KEYED_PREFIX + code[len(KEYED_PREFIX) :]


def is_in_place(digest: str) -> bool:
    """Return whether a content is an input that its caller has not copied."""
    return digest.startswith(IN_PLACE_PREFIX)


def unsalted(digest: str) -> str:
    """Return the part of a name that follows from a file's path and status."""
    return digest[:-SALT_CHARS] if is_in_place(digest) else digest
