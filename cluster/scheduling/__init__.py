"""A leader's decisions: which task runs where, and which inputs go there. Pure (D6)."""
