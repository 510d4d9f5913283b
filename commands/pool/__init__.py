"""The verbs that the Python pool (python/leoronic/) calls."""
