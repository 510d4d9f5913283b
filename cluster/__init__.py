"""What the nodes of a cluster decide together; docs/internals.md explains it."""
