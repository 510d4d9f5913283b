"""The verbs for tasks that are in the queue: list, explain, wait, fetch, delete."""
