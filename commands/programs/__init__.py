"""Commands that run as programs of their own, and their bash parts."""
