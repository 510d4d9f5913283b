"""Views, after a task: reading what it has written, and taking that out again."""
