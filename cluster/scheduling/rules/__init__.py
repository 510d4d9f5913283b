"""Whether a task may run on a worker, and in which way. Pure (D6)."""
