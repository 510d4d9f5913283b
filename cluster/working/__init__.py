"""A worker's decisions: what it offers, what it runs, and when it pauses. Pure (D6)."""
