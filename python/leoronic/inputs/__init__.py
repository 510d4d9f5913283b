"""Choosing the files that go with a call, or with a command of the shell.

call_files, named_paths                the pool's own rules
small_files, file_choice, tree,        also imported by the node, so they import
ignore, decoding, privacy,             only each other and the standard library
credentials, file_status
"""
