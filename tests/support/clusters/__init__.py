"""Real nodes and clusters on loopback."""
