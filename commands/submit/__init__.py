"""The verbs that run a command as if it ran here: run, map, add and retry."""
