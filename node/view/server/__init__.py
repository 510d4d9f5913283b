"""Views, in the server's process: a FUSE file system with the caller's files."""
