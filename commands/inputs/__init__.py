"""Choosing and storing the files that go with a task."""
