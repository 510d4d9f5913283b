"""Who is present, and how their copies of the queue are kept equal. Pure (D6)."""
