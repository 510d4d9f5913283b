"""Choosing the files that go with a call."""
