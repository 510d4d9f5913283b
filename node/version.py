"""The three version numbers. Once a release has one, a change must raise it."""

VERSION = "1.6"  # of the program; the first two releases both call themselves 1.0
PROTOCOL = 14  # of frames, streams and records; nodes that differ refuse each other
FORMAT = 7  # of the state directory and its records; see migrations.py
