"""Packs: the pages that a job's programs touch, sent ahead as one content.

A program uses a small part of its libraries, scattered over hundreds of files, and each
miss in a view costs a round trip. So the caller remembers which pages and folders each
set of programs has used, and stores those pages as ordinary contents.

A wrong guess only costs time. Pages are filed under their file's version, and no pack
has a listing: a view learns which version is current from the caller, as without packs.

the caller   sampling, guessing, footprint, library, pack_service
the worker   node/view/worker/pack_fetch.py; in its view's server, pack_file
both         usages; node/contents/cached_packs.py bounds what is stored
"""
