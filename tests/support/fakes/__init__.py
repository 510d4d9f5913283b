"""Parts of a node that run inside the test's process, without sockets."""
