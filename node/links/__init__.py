"""Finding other nodes, and the streams of bytes between any two of them."""
