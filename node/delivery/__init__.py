"""Placing files in a user's directory without losing any of the user's own (D17)."""
