"""The verbs that add tasks with all seven fields: alone, from lists or as sweeps.

Nothing is expanded here: no globs, no variables, no ~.
"""
