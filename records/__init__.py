"""A task as data: its record, the encoding, the merge and the hash tree. Pure (D6)."""
