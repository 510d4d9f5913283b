"""What the nodes of a cluster decide together; internals.md explains it."""
