"""A task's files: stored by content, moved between nodes, and delivered home."""
