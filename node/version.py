"""The three version numbers. Once a release has one, a change must raise it."""

VERSION = "2.0"  # of the program; the first two releases both call themselves 1.0
PROTOCOL = 15  # of frames, streams and records; nodes that differ refuse each other
FORMAT = 8  # of the state directory and its records; see legacy/chain.py
