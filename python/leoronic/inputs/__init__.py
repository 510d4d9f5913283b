"""The files and packages that go with a call, and whether they are still the same."""
