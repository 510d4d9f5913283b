"""Views: a task sees the caller's files and programs, which are fetched when used.

A view is an overlay: what a task writes goes into a layer of its own, and all else
comes from a FUSE server. A network file system would need root on the worker, would let
tasks see each other's writes, and could not tell that a file has changed since the add.
A view knows what a task has read and written, and what it could not be given.

The folders follow the processes that take part:

caller/   in the node that added the job: lists its directory, and serves its files
worker/   in the node that runs a task: its jobs, and its requests to their callers
server/   in a process beside that node: the FUSE file system
writes/   after a task: what it has written, and how that is taken out again
seal/     in a task's parent process: what a sealed copy may do
packs/    programs are sent ahead, as the pages that they touch

The modules at the top are the data that these exchange. node/kernel/ does the mounting,
and node/runs/view_way.py uses all of it for a run.

docs/developers/views-and-programs.md explains how they work together.
"""
