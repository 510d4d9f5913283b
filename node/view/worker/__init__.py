"""Views, in the worker's node: its jobs, their servers, and its requests to callers."""
