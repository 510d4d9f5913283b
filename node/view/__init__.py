"""Views: a task sees the caller's files and programs, which are fetched when used.

A view is an overlay: what a task writes goes into a layer of its own, and all else
comes from a FUSE server. A network file system would need root on the worker, would let
tasks see each other's writes, and could not tell that a file has changed since the add.
A view knows what a task has read and written, and what it could not be given.

shared       entries, places, directory_index, view_frames, chunk_cache, served_bytes
the caller   indexing, exposure, file_source, file_service, kept_versions,
             added_names, added_inodes, confirming
the server   view_server, mounted_trees, fuse, mirror, tracing, trace_file, mount_plan
the slot     entering, undoing, renaming; seal/ for a sealed copy
the worker   view_keeper, view_process, known_jobs, caller_link, lending, upper_layers,
             outside_files, outside_writes, withheld_inputs, trace_maker, view_parts,
             job_outlook; node/runs/ uses these
packs/       programs are sent ahead, as the pages that they touch
any node     abilities, view_servers; an idle node loads no more than these need

docs/developers/internals.md explains how they work together.
"""
