"""Receipts: what the tasks of maps have read and left on their caller's machine.

A value is skipped only if its receipt proves that it need not run (D25).

    receipt.py        what a receipt says
    summaries.py      a short form of it, for the common case
    skipping.py       the table that decides what becomes of a value
    receipt_store.py  the database
    disk_looks.py     the present versions of the user's files
    own_inputs.py     which of a task's results are its converted inputs
    task_paths.py     how its receipt spells the paths of its results
    unseen_writes.py  what it has written where no view has seen that
    recording.py      completing a receipt when its task has ended
    fact_finding.py   comparing receipts with the disk, to get the table's facts
    upkeep.py         following a directory that has moved; removing stale receipts

An add writes each receipt's inputs (commands/inputs/promising.py).
"""
