"""The version of the program. The protocol's is in node/wire.py."""

VERSION = "1.3"  # the first two releases both call themselves 1.0
