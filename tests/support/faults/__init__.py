"""Ways to kill, slow down or cut off a node, and disks that misbehave."""
