"""The former place of shared/task_options.py.

A script that has imported version 1.5 reads this file when it makes its first pool, and
the folder may have been updated by then.
"""

from .shared.task_options import TASK_OPTIONS

__all__ = ["TASK_OPTIONS"]
