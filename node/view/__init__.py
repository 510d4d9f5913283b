"""Views: a task sees the caller's files and programs, which are fetched when used.

shared       entries, places, directory_index, view_frames, chunk_cache
the caller   indexing, exposure, file_source, file_service, kept_versions
the server   view_server, mounted_trees, fuse, mirror, tracing, trace_file, mount_plan
the worker   view_keeper, view_process, caller_link, guarded_runs, view_run, entering,
             upper_layers, outside_files, outside_writes, withheld_inputs, trace_maker,
             view_parts, job_outlook
packs/       programs are sent ahead, as the pages that they touch
any node     abilities, view_servers; an idle node loads no more than these need

docs/internals.md explains how they work together.
"""
