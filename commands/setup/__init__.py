"""Setting up machines: join, leave, update, starting at boot, and the demo.

Each runs as a program of its own, outside any node.
"""
