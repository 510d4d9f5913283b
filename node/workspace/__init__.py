"""A run's files: the snapshot of its inputs, its directory, and what it changed."""
