"""In the script: a pool's thread, its link to the node, and where each call runs."""
