"""On a node: what a pool's task runs."""
