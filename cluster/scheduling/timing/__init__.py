"""When tasks would end on each worker, and what moving them costs. Pure (D6)."""
