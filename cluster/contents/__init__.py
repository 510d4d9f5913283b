"""Who has and who needs which bytes, and which results are due at home. Pure (D6)."""
