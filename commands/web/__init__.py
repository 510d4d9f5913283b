"""The page in the browser: its server, the views that a node gives it, its files."""
