"""What every way of adding a task shares: its options, its fields and the queue.

Wrong arguments change nothing, and the tasks of one call are added all or none.
"""
