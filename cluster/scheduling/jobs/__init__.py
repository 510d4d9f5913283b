"""What a leader knows about each job: counts, lengths, failures, start. Pure (D6)."""
