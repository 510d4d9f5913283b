"""`leoronic help`, the man page and the generated pages of the manual."""
