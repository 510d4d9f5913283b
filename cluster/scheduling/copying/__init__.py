"""Which large inputs are copied to which node, and when. Pure (D6)."""
