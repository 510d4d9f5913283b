"""Moving contents between nodes, and freeing them on every node."""
